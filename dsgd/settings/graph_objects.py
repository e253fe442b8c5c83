"""Decide how a run holds a networkx graph, and how its configuration stores it.

With the default weights and schedule it is the schedule `explicit`, which is how folders and digests store it.
Otherwise it is a `CustomGraph` in the place of a graph's name.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

import networkx as nx

from dsgd.errors import InputError, KnobError
from topologies import Explicit, Schedule, Static, Topology
from topologies.custom_graph import CustomGraph
from topologies.explicit import MOST_CHARACTERS
from topologies.schedules import gossips, topology_of

GRAPH_OBJECTS = (nx.Graph, CustomGraph)
NAME = "networkx"
OTHER_SETTINGS = 2**16  # bytes that a configuration keeps free for them


def node_count(graph: nx.Graph[Any] | CustomGraph) -> int:
    """Return the number of nodes of a graph object."""
    return graph.nodes if isinstance(graph, CustomGraph) else len(graph)


def default_schedule(graph: nx.Graph[Any] | CustomGraph) -> Schedule:
    """Return the static schedule with the weights `auto`. Raise InputError for a graph that cannot mix."""
    if isinstance(graph, nx.Graph) or len(graph.annotations) <= MOST_CHARACTERS:
        with suppress(InputError):  # a Topology holds a larger graph, and names the nodes of a disconnected one
            return Explicit.of(graph)
    topology = Topology(graph, node_count(graph))
    topology.graph_object()
    return Static(topology)


def stored_graph(graph: CustomGraph) -> dict[str, Any]:
    """Return `topology.graph` of a configuration."""
    return {"name": NAME, **asdict(graph)}


def is_stored_graph(given: Any) -> bool:
    """Return True for a result of `stored_graph`. A registered graph of that name has only numbers as parameters."""
    return isinstance(given, Mapping) and given.get("name") == NAME and isinstance(given.get("edge_list"), str)


def check_stored_size(schedule: Schedule) -> None:
    """Raise KnobError for a graph with which a run's configuration could not be read again."""
    inner = gossips(schedule, 0)[1]
    topology = topology_of(inner)
    if isinstance(inner, Explicit) and len(inner.annotations) > MOST_CHARACTERS:
        stored = {"schedule": asdict(inner)}
    elif isinstance(topology, Topology) and isinstance(topology.graph, CustomGraph):
        stored = {"graph": stored_graph(topology.graph)}
    else:
        return

    from dsgd.storage.safe_yaml import MAX_BYTES, to_text  # it loads yaml, which other runs do not need

    most = MAX_BYTES - OTHER_SETTINGS
    if (size := len(to_text({"topology": stored}))) > most:
        wanted = f"at most {most:,}: save it with networkx.write_graphml, and give the file's path"
        raise KnobError("topology", f"got a graph that takes {size:,} bytes in a configuration; expected {wanted}")
