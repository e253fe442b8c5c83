"""Upgrade the folders of dsgd 0.5 and before, whose named clients met graphs and files by their position."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dsgd.recording.identity import LEGACY, Parts
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.upgrades.from_0_4 import Rule
from dsgd.storage.files import read_if_intact
from dsgd.storage.node_file import read_node_data
from dsgd.storage.run_folder import jsonable
from dsgd.training.node_names import clients_of, data_orders, is_by_position, may_name_clients, with_position_rule
from dsgd.training.provenance.corrections import numbers_on
from dsgd.training.provenance.fingerprint import digest_of
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_files
from topologies import NetworkProfile, Schedule
from topologies.formats.files import is_file_name
from topologies.networks import Custom
from topologies.node_names import names_of

UNKNOWN_CLIENTS = (
    "is from dsgd 0.5 or earlier, which placed clients on nodes by their position. If your clients have names, a node "
    "may have another client's data or speed; to check this, load the folder with its data"
)


def _depends_on_matching(run: Run) -> bool:
    """Return True if matching by name gives a node other data or speeds than dsgd 0.5 did."""
    if is_by_position(run.task):
        return False
    if any(data_orders(run)):
        return True
    if not (isinstance(run.network, Custom) and run.network.files()):
        return False
    by_position = numbers_on(run.network, run.topology, ())
    return by_position not in (None, numbers_on(run.network, run.topology, clients_of(run)))


def may_be_misplaced(evidence: Evidence, graph: Schedule | None, network: NetworkProfile | None) -> bool:
    """Return True for an old folder whose clients are not at hand, beside a graph or files that may name them."""
    if NODES.is_new(evidence.identity):
        return False
    try:
        has_clients = evidence.config["task"]["partition"]["name"] in ("iid", "by_column", "index_lists")
        if not (has_clients and (names_of(graph) or network_files(network))):
            return False
    except (KeyError, TypeError, OSError, ValueError):  # a damaged configuration, or a lost graph file
        return False
    nodes = read_if_intact(read_node_data, evidence.path)
    return nodes is None or len(nodes.shards) > 1


def _with_assignment(run: Run, old: bool) -> Run:
    changes = _depends_on_matching(run) if old else is_by_position(run.task)
    return replace(run, task=with_position_rule(run.task, old)) if changes else run


def _name_sources(config: Mapping[str, Any], parts: Parts) -> str:
    """Name a run's data, graph and files of speeds. Others in an old sweep have no runs to agree with."""
    task = config["task"]
    while isinstance(task.get("source"), Mapping):
        task = task["source"]
    files = sorted(filter(is_file_name, (config.get("network") or {}).values()))
    return digest_of(jsonable([task.get("name"), task.get("sha256"), config["topology"], files]))


NODES = Rule(
    concerns=lambda run: may_name_clients(run.task),
    apply=_with_assignment,
    is_new=lambda identity: identity.assignment not in ("", LEGACY),
    subject=_name_sources,
    warning="keeps the assignment of dsgd 0.5 and earlier, which ignored the clients' names, so a node has another "
    "client's data, test set or speed. To match them by name, train in a new folder",
)
