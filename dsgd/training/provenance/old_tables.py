"""Keep folders usable whose network files dsgd 0.3 or 0.4 read in another way. See `legacy` of a network."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.ensemble.process_state import filtered_warnings
from dsgd.gossip.links import Table, Together
from dsgd.storage.input_hashes import INPUT_HASHES, input_copies
from dsgd.storage.inputs import OF_A_RUN, placed
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_decides, on_graph, read_network
from dsgd.training.settings.named_topology import read_topology
from dsgd.training.settings.problems import REFUSALS
from topologies import Schedule
from topologies.networks import AS_IN_0_4, Custom


def reads_differently(part: object, graph: Schedule) -> bool:
    """Return True for a network or links whose files dsgd 0.3 has read in another way, or could not read."""
    if isinstance(part, Together):
        return any(reads_differently(one, graph) for one in part.parts)
    if not isinstance(part, Custom | Table) or not part.reads_nodes:
        return False
    return _numbers(part, graph) != _numbers(replace(part, legacy=True), graph)


def misread_by_0_4(part: object, graph: Schedule) -> bool:
    """Return True for a network in whose files dsgd 0.4 has found other numbers."""
    if not isinstance(part, Custom) or not part.reads_nodes or part.legacy:
        return False
    return _numbers(replace(part, legacy=AS_IN_0_4), graph) not in (None, _numbers(part, graph))


def _keeps_0_4(folder: Path, part: object, graph: Schedule, decides: bool) -> bool:
    """Warn of files that dsgd 0.4 has misread. Return True if they have decided the training."""
    if not misread_by_0_4(part, graph):
        return False
    outcome = "dsgd clock gives the corrected seconds, and so does a run that continues"
    if decides:
        outcome = "the folder keeps that reading; for corrected numbers, start a new run"
    fault = "ignored a unit or kept unmeasured zeros in its network's files"
    warnings.warn(f"{folder} was trained by dsgd 0.4, which {fault}; {outcome}", stacklevel=1)
    return decides


def _is_of_0_4(folder: Path, stored: Any) -> bool:
    """Return True for a network of dsgd 0.4, the last release that copied files without recording their hashes."""
    if not isinstance(stored, dict) or "time_unit" not in stored or stored.get("legacy") is not False:
        return False
    return not (folder / INPUT_HASHES).exists() and bool(input_copies(folder))


def _numbers(part: Custom | Table, graph: Schedule) -> bytes | None:
    """Return the numbers that a network or a churn table has on a graph; None if it refuses its files."""
    try:
        with filtered_warnings("ignore"):
            if isinstance(part, Table):
                return on_graph(part, graph).rows().tobytes()
            speeds = replace(on_graph(part, graph).speeds(graph.n), gaps=())
            return b"".join(np.asarray(one).tobytes() for one in vars(speeds).values())
    except REFUSALS:
        return None


def recorded_config(path: Path, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return `placed(path, config)`. For a folder with misread files, warn, and set `legacy` where the run needs it."""
    found = placed(path, config)
    if path.name != OF_A_RUN[0] or not path.with_name(OF_A_RUN[1]).is_file():
        return found

    def marked(stored: Any, setting: str) -> Any:
        if isinstance(stored, dict) and stored.get("name") == "together" and isinstance(stored.get("parts"), list):
            return stored | {"parts": [marked(one, setting) for one in stored["parts"]]}
        if not (_is_old(stored) or _is_of_0_4(path.parent, stored)):
            return stored
        try:
            part = read_network(stored) if setting == "network" else Table(stored["absent_in"], stored["present_in"])
            graph = read_topology(found["topology"], "topology")
        except (*REFUSALS, KeyError):  # the caller reports it, if it needs them
            return stored
        if not _is_old(stored):
            keeps = _keeps_0_4(path.parent, part, graph, network_decides(found))
            return stored | {"legacy": AS_IN_0_4} if keeps else stored
        return stored | {"legacy": True} if _needs_legacy(path.parent, part, graph, network_decides(found)) else stored

    return found | {name: marked(found[name], name) for name in ("network", "links") if name in found}


def recorded_run(folder: Path, run: Run) -> Run:
    """Do the same for a program's run and its folder. Only the program knows a networkx graph's names."""
    from dsgd.storage.safe_yaml import read_file  # training needs no YAML

    network = run.network
    if not (isinstance(network, Custom) and network.reads_nodes):
        return run
    stored = read_file(folder / OF_A_RUN[0]).get("network")
    if _is_of_0_4(folder, stored) and _keeps_0_4(folder, network, run.topology, run.network_decides):
        return replace(run, network=replace(network, legacy=AS_IN_0_4))
    if not (network.files() and _is_old(stored)):
        return run
    needed = _needs_legacy(folder, network, run.topology, run.network_decides)
    return replace(run, network=replace(network, legacy=True)) if needed else run


def _is_old(stored: Any) -> bool:
    return isinstance(stored, dict) and "legacy" not in stored and ("time_unit" in stored or "absent_in" in stored)


def _needs_legacy(folder: Path, part: Any, graph: Schedule, decides: bool) -> bool:
    """Warn of misread files. Return True if they have decided the training, or have no correct reading."""
    if not reads_differently(part, graph) or _numbers(replace(part, legacy=True), graph) is None:
        return False
    refused, files = _numbers(part, graph) is None, ", ".join(file.name for file in part.files())
    fault = "without matching node names" + " or checking for thousands separators" * refused
    outcome = "its simulated seconds were wrong; dsgd clock gives the corrected ones, and so does a run that continues"
    if refused or decides:
        outcome = "its numbers can be wrong. The folder keeps that reading; for corrected numbers, start a new run"
    warnings.warn(f"{folder} was trained by dsgd 0.3, which read {files} {fault}, so {outcome}", stacklevel=1)
    return refused or decides
