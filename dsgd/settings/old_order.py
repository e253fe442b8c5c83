"""Spell out the nodes of a run that dsgd 0.7 or earlier has stored or pickled.

These releases sorted names as text, kept names apart that differ in letter case, and paired the names that two sources
did not share by their order.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dsgd.learning_task.task import Task
from dsgd.settings.node_names import NameSources, client_names, may_name_clients, placed_clients, standing_in
from topologies.formats.files import edges_from_file, is_file_name
from topologies.formats.named_edges import case_variants, in_order, normalized, spelled_alike
from topologies.node_names import indices, names_of, reordering


def pairing(wanted: Sequence[str], known: Sequence[str]) -> list[int]:
    """Return a position among equally many known names for each wanted one: its own, or else the next that is left."""
    free = {normalized(name): place for place, name in enumerate(known)}
    places = [free.pop(normalized(name), None) for name in wanted]
    others = (place for place in range(len(known)) if place not in places)
    return [next(others) if place is None else place for place in places]


def with_old_graph(topology: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a topology with the parameters by which its graph's file is read as it was then."""
    graph = topology.get("graph")
    if not (isinstance(graph, dict) and is_file_name(graph.get("name"))):
        return topology
    names = edges_from_file(graph["name"], letter_case="keep").names
    knobs = {}
    if case_variants(names) or spelled_alike(names):
        knobs["letter_case"] = "keep"
    if in_order(names) != in_order(names, as_text=True):
        knobs["order"] = "text"
    return topology | {"graph": graph | knobs} if knobs else topology


def with_old_clients(run: NameSources) -> Task:
    """Return a run's task with each client on the node that it had then."""
    clients = client_names(run.task) if may_name_clients(run.task) else ()
    if len(clients) != run.topology.n:
        return run.task
    names = names_of(run.topology)
    order = reordering(names or indices(len(clients)), clients)
    if not order and names and clients != indices(len(clients)):
        order = pairing(names, clients)
    placed = tuple(clients[client] for client in order) or clients
    return run.task if placed == placed_clients(run) else standing_in(run.task, placed)
