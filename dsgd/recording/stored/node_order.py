"""Give a folder of dsgd 0.7 or earlier the nodes that it was trained with, in their order."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from dsgd.ensemble.process_state import filtered_warnings
from dsgd.introspection.versions import release_numbers
from dsgd.recording.stored.evidence import Evidence
from dsgd.settings.changed_topology import topology_mapping
from dsgd.settings.named_network import network_files, read_network
from dsgd.settings.named_topology import read_topology
from dsgd.settings.old_order import with_old_clients, with_old_graph
from dsgd.settings.problems import REFUSALS
from dsgd.training.run import Run
from topologies import Explicit, Schedule
from topologies.custom_graph import CustomGraph
from topologies.networks import Custom
from topologies.node_names import names_of
from topologies.schedules import gossips, topology_of


def _is_old(evidence: Evidence) -> bool:
    """Return True for a folder that such a release has begun. Its settings stay, even if its training starts again."""
    return (0, 0) < release_numbers(evidence.version_of("dsgd"))[:2] < (0, 8)


def settings_as_read(evidence: Evidence, settings: dict[str, Any]) -> dict[str, Any]:
    """Return a folder's settings with those by which the files of its graph and network are read as they were."""
    if not _is_old(evidence) or not isinstance(settings.get("topology"), dict):
        return settings
    with suppress(OSError, *REFUSALS), filtered_warnings("ignore"):  # wrong files are reported where they are needed
        settings = settings | {"topology": with_old_graph(settings["topology"])}
        if isinstance(stored := settings.get("network"), dict) and network_files(network := read_network(stored)):
            graph = read_topology(settings["topology"], "topology")
            settings = settings | {"network": stored | _network_changes(evidence, network, graph)}
    return settings


def run_as_placed(evidence: Evidence, run: Run) -> Run:
    """Return a run with the folder's order of nodes and clients; the run itself if that is today's order."""
    if not _is_old(evidence):
        return run
    with suppress(OSError, *REFUSALS), filtered_warnings("ignore"):  # wrong files are reported where they are needed
        if (topology := _old_topology(evidence, run.topology)) is not run.topology:
            run = replace(run, topology=topology)
        if (task := with_old_clients(run)) is not run.task:
            run = replace(run, task=task)
        if isinstance(run.network, Custom) and (changes := _network_changes(evidence, run.network, run.topology)):
            run = replace(run, network=replace(run.network, **changes))
    return run


def _network_changes(evidence: Evidence, network: Any, graph: Schedule) -> dict[str, Any]:
    if not (isinstance(network, Custom) and network.files()):
        return {}
    nodes = replace(network, letter_case="keep").on(graph, evidence.identity.clients)._matched(graph.n)
    changes: dict[str, Any] = {}
    if nodes.has_case_variants and network.letter_case != "keep":
        changes["letter_case"] = "keep"
    if nodes.resorted:
        changes["names"] = [*nodes.resorted]
    return changes


def _old_topology(evidence: Evidence, schedule: Schedule) -> Schedule:
    """Return a program's topology in the folder's order. A networkx graph gives way only to the same graph."""
    if (graph := _graph_object(schedule)) is None:
        if not topology_of(gossips(schedule, 0)[1]):
            return schedule
        given = topology_mapping(schedule)
        old = with_old_graph(given)
        if old == given:
            return schedule
        return read_topology({key: value for key, value in old.items() if key != "n"}, "topology")

    written = evidence.config.get("topology", {})
    stored = read_topology(written, "topology")
    if names_of(stored) == names_of(schedule) or (stored_graph := _graph_object(stored)) is None:
        return schedule
    is_same = _named_edges(stored_graph) == _named_edges(graph) and _beside_graph(stored) == _beside_graph(schedule)
    return stored if is_same else schedule


def _graph_object(schedule: Schedule) -> CustomGraph | None:
    inner = gossips(schedule, 0)[1]
    if isinstance(inner, Explicit):
        return inner.graph() if names_of(inner) else None
    graph = getattr(topology_of(inner), "graph", None)
    return graph if isinstance(graph, CustomGraph) else None


def _named_edges(graph: CustomGraph) -> tuple[object, ...]:
    """Return a graph's nodes, edges and their attributes, whatever the order of the nodes."""
    names = graph.names()
    edges = {(names[i], names[j]) for i, j in graph.pairs()}
    if not graph.directed:
        edges |= {(tail, head) for head, tail in edges}
    return {*names}, edges, graph.attributes()


def _beside_graph(schedule: Schedule) -> object:
    def without_entries(settings: Mapping[str, Any]) -> dict[str, Any]:
        if settings.get("name") == "explicit":
            return {}
        nested = {key: without_entries(settings[key]) for key in ("schedule", "inner") if key in settings}
        return {**settings, **nested, "graph": None}

    return without_entries(topology_mapping(schedule))
