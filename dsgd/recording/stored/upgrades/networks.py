"""Upgrade the folders whose network or churn files dsgd 0.3 or 0.4 has misread. See `legacy` of a network."""

from __future__ import annotations

import warnings
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.gossip.links import Table
from dsgd.storage.input_hashes import INPUT_HASHES, input_copies
from dsgd.training.provenance.corrections import misread_by_0_4, numbers_on, reads_differently
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_decides, read_network
from dsgd.training.settings.named_topology import read_topology
from dsgd.training.settings.problems import REFUSALS
from topologies import Schedule
from topologies.networks import AS_IN_0_4, Custom


def upgrade_settings(folder: Path, config: Mapping[str, Any]) -> dict[str, Any]:
    """Warn of misread files, and set `legacy` where the run needs it."""

    def upgraded(stored: Any, setting: str) -> Any:
        if isinstance(stored, dict) and stored.get("name") == "together" and isinstance(stored.get("parts"), list):
            return stored | {"parts": [upgraded(part, setting) for part in stored["parts"]]}
        if not (_is_of_0_3(stored) or _is_of_0_4(folder, stored)):
            return stored
        try:
            part = read_network(stored) if setting == "network" else Table(stored["absent_in"], stored["present_in"])
            graph = read_topology(config["topology"], "topology")
        except (*REFUSALS, KeyError):  # the caller reports it, if it needs them
            return stored
        legacy = _kept_reading(folder, stored, part, graph, network_decides(config))
        return stored | {"legacy": legacy} if legacy else stored

    return {**config} | {name: upgraded(config[name], name) for name in ("network", "links") if name in config}


def upgrade_run(folder: Path, stored: Any, run: Run) -> Run:
    """Do the same for a program's run, given the stored network. Only the program knows a networkx graph's names."""
    network = run.network
    if not (isinstance(network, Custom) and network.reads_nodes):
        return run
    legacy = _kept_reading(folder, stored, network, run.topology, run.network_decides)
    return replace(run, network=replace(network, legacy=legacy)) if legacy else run


def is_unrecorded(name: str, values: tuple[Any, Any], written: Collection[str]) -> bool:
    """Return True for a flat setting that a folder cannot have: a networkx graph's names, or its reading of files."""
    if name not in written:
        return name.endswith((".annotations", ".legacy"))
    return (name, *values) == ("network.legacy", False, AS_IN_0_4)


def _is_of_0_3(stored: Any) -> bool:
    return isinstance(stored, dict) and "legacy" not in stored and ("time_unit" in stored or "absent_in" in stored)


def _is_of_0_4(folder: Path, stored: Any) -> bool:
    """Return True for a network of dsgd 0.4, the last release that copied files without recording their hashes."""
    if not isinstance(stored, dict) or "time_unit" not in stored or stored.get("legacy") is not False:
        return False
    return not (folder / INPUT_HASHES).exists() and bool(input_copies(folder))


def _kept_reading(folder: Path, stored: Any, part: Any, graph: Schedule, decides: bool) -> Any:
    """Warn of misread files. Return a value for `legacy` if they have decided the training, or are now refused."""
    if _is_of_0_4(folder, stored) and misread_by_0_4(part, graph):
        fault = "dsgd 0.4, which ignored a unit or kept unmeasured zeros in its network's files"
        legacy: Any = decides and AS_IN_0_4
    elif _is_of_0_3(stored) and _misread_by_0_3(part, graph):
        is_refused = numbers_on(part, graph) is None
        fault = f"dsgd 0.3, which read {', '.join(file.name for file in part.files())} without matching node names"
        if is_refused:
            fault += " or checking for thousands separators"
        legacy = decides or is_refused
    else:
        return False
    outcome = "its simulated seconds were wrong; dsgd clock (in Python dsgd.clock) or a resume gives the corrected ones"
    if legacy:
        outcome = "its numbers can be wrong. The folder keeps that reading; for corrected numbers, start a new run"
    warnings.warn(f"{folder} was trained by {fault}, so {outcome}", stacklevel=1)
    return legacy


def _misread_by_0_3(part: Any, graph: Schedule) -> bool:
    if not (reads_differently(part, graph) and part.files()):
        return False
    return numbers_on(replace(part, legacy=True), graph) is not None
