"""Upgrade the folders whose named clients went by position: always until dsgd 0.5, and in 0.6 if any name differed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

from dsgd.recording.identity import LEGACY, Parts
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.upgrades.from_0_4 import Rule
from dsgd.storage.files import read_if_intact
from dsgd.storage.node_file import read_node_data
from dsgd.storage.run_folder import jsonable
from dsgd.storage.run_record import flat
from dsgd.training.node_names import clients_of, data_orders, is_by_position, matches_all_or_none, may_name_clients
from dsgd.training.provenance.corrections import PAIRED_NAMES, numbers_on
from dsgd.training.provenance.fingerprint import digest_of
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_files
from dsgd.training.task import marked
from topologies import NetworkProfile, Schedule
from topologies.explicit import LABELLED, Explicit
from topologies.formats.files import is_file_name
from topologies.networks import Custom
from topologies.node_names import names_of, pairing

UNKNOWN_CLIENTS = (
    "is from dsgd 0.5 or earlier, which placed clients on nodes by their position. If your clients have names, a node "
    "may have another client's data or speed; to check this, load the folder with its data"
)


def _depends_on_matching(run: Run) -> bool:
    """Return True if matching by name gives a node other data or speeds than dsgd 0.5 did."""
    if is_by_position(run.task):
        return False
    if any(data_orders(_with_pairing(run, old=True))):
        return True
    if not (isinstance(run.network, Custom) and run.network.files()):
        return False
    by_position = numbers_on(run.network, run.topology, ())
    return by_position not in (None, numbers_on(run.network, run.topology, clients_of(run)))


def doubt_of_clients(evidence: Evidence, graph: Schedule | None, network: NetworkProfile | None) -> str:
    """Return the warning for an old folder whose clients are not at hand, if a graph or files may name them."""
    if NODES.is_new(evidence.identity):
        order = pairing(evidence.identity.clients, evidence.identity.node_names)
        return "" if PAIRING.is_new(evidence.identity) or order == sorted(order) else PAIRING.warning
    try:
        has_clients = evidence.config["task"]["partition"]["name"] in ("iid", "by_column", "index_lists")
        if not (has_clients and (names_of(graph) or network_files(network))):
            return ""
    except KeyError, TypeError, OSError, ValueError:  # a damaged configuration, or a lost graph file
        return ""
    nodes = read_if_intact(read_node_data, evidence.path)
    return UNKNOWN_CLIENTS if nodes is None or len(nodes.shards) > 1 else ""


def _with_assignment(run: Run, old: bool) -> Run:
    changes = _depends_on_matching(run) if old else is_by_position(run.task)
    return replace(run, task=marked(run.task, _by_position=old)) if changes else run


def _has_labels(run: Run) -> bool:
    return isinstance(run.topology, Explicit) and bool(run.topology.annotation(LABELLED))


def _with_pairing(run: Run, old: bool) -> Run:
    if matches_all_or_none(run.task) == old:
        return run
    changed = replace(run, task=marked(run.task, _all_or_none=old))
    if old and _has_labels(run):  # dsgd 0.6 ignored them
        return replace(changed, topology=replace(cast("Explicit", run.topology), annotations=""))
    return run if old and clients_of(changed) == clients_of(run) else changed


def _name_sources(config: Mapping[str, Any], parts: Parts) -> str:
    """Name a run's data, graph and files of speeds. Others in an old sweep have no runs to agree with."""
    task = config["task"]
    while isinstance(task.get("source"), Mapping):
        task = task["source"]
    files = sorted(filter(is_file_name, (config.get("network") or {}).values()))
    graph = {key: value for key, value in flat(config["topology"]).items() if key != "schedule.annotations"}
    return digest_of(jsonable([task.get("name"), task.get("sha256"), graph, files]))


NODES = Rule(
    concerns=lambda run: may_name_clients(run.task),
    apply=_with_assignment,
    is_new=lambda identity: identity.assignment not in ("", LEGACY),
    subject=_name_sources,
    warning="keeps the assignment of dsgd 0.5 and earlier, which ignored the clients' names, so a node has another "
    "client's data, test set or speed. To match them by name, train in a new folder",
)
PAIRING = replace(
    NODES,
    concerns=lambda run: _has_labels(run) or (may_name_clients(run.task) and bool(names_of(run.topology))),
    apply=_with_pairing,
    is_new=lambda identity: PAIRED_NAMES in identity.corrections,
    warning="keeps the assignment of dsgd 0.6 and earlier, which placed all clients by position if one name was not "
    "the graph's, and ignored a DataFrame's labels. To match the names that agree, train in a new folder",
)
