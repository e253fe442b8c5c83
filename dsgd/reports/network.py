"""The network section of a run's report: graph, replica distances, and the spectrum of W."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from typing import TYPE_CHECKING, Any

from dsgd.errors import one_line
from dsgd.reports.figures import NARROW
from dsgd.reports.graphs import MOST_NODES, REAL, draw_graph, draw_spectrum
from dsgd.reports.pages import Table

if TYPE_CHECKING:
    import networkx as nx

    from dsgd.reports.figures import Figure
    from topologies import Schedule
    from topologies.matrices import AnyMatrix

MOST_EDGES = 3000  # the largest graph that a page draws
FACTS = {
    "n": "replicas",
    "edges": "edges",
    "weights": "weights",
    "spectral_gap": "spectral gap",
    "slem": "second largest eigenvalue modulus",
    "mixing_time": "mixing time, steps",
    "effective_neighbours": "effective neighbours",
}


OverTime = Mapping[str, Sequence[float]]  # a number for each replica, at each named time


@dataclass(frozen=True)
class Network:
    """Drawings and tables of a run's network.

    `gap` is the spectral gap of W or of a period; `notes` name missing parts.
    """

    figures: list[Figure] = field(default_factory=list)
    tables: list[Table] = field(default_factory=list)
    gap: float | None = None
    notes: list[str] = field(default_factory=list)


def network(schedule: Schedule, of_replicas: Mapping[str, OverTime]) -> Network:
    """Describe a schedule for a page. The graph is drawn once for each quantity in `of_replicas`, or once without any.

    Raise ValueError if the graph or its weights are invalid, for example because their file has changed.
    """
    from topologies import Periodic, PostLocal

    inner = schedule.inner if isinstance(schedule, Periodic | PostLocal) else schedule
    if inner.n > MOST_NODES:
        return Network(notes=[f"The network of {inner.n} replicas is not drawn: at most {MOST_NODES} can be."])
    fitting = {name: over for name, over in of_replicas.items() if all(len(one) == inner.n for one in over.values())}
    drawn, undrawn = _graphs(inner, {name: over for name, over in fitting.items() if over})
    spectrum, gap, unsaid = _spectrum(inner)
    return Network([*drawn, *spectrum], _facts(inner), gap, [*undrawn, *unsaid])


def _graphs(schedule: Any, of_replicas: Mapping[str, OverTime]) -> tuple[list[Figure], list[str]]:
    from topologies.schedules import topology_of

    topology = topology_of(schedule)
    edges = topology.edge_count() if topology else schedule.n * (schedule.period or 1)
    if edges > MOST_EDGES:
        return [], [f"The graph's {edges} edges are not drawn: at most {MOST_EDGES} are told apart."]
    graph = topology.graph_object() if topology else _heard_in_a_period(schedule)
    name = one_line(topology.graph if topology else type(schedule).__name__)
    title, kind = f"Graph: {name}, n = {schedule.n}", topology.graph if topology else "circle"
    if not of_replicas:
        return [draw_graph(graph, title, kind=kind, width=NARROW)], []
    return [
        draw_graph(
            graph,
            f"{title}: {quantity}",
            f"Colours: each replica's {quantity} at {[*over][-1]}.",
            kind=kind,
            values=over,
            meaning=quantity,
            width=NARROW,
        )
        for quantity, over in of_replicas.items()
    ], []


def _heard_in_a_period(schedule: Schedule) -> nx.Graph[int]:
    """Return the graph of all steps in a period: an edge j -> i if W_t[i, j] > 0 for some t."""
    import networkx as nx

    graph: nx.Graph[int] = nx.DiGraph()
    graph.add_nodes_from(range(schedule.n))
    for step in range(schedule.period or 1):
        rows, columns = schedule(step).sparse().nonzero()
        graph.add_edges_from((int(j), int(i)) for i, j in zip(rows, columns, strict=True) if i != j)
    return graph


def _spectrum(schedule: Any) -> tuple[list[Figure], float | None, list[str]]:
    from topologies.spectral import spectrum

    found = _fixed(schedule)
    if found is None:
        return [], None, ["W is drawn anew at every step, so that there is no one spectrum to show."]
    W, of = found
    values = [complex(value) for value in spectrum(W)]
    slem = abs(values[1]) if len(values) > 1 else 0.0
    shown = "the distance between the circles" if any(abs(value.imag) > REAL for value in values) else "the shaded band"
    said = f"Spectral gap {1 - slem:.4g}: {shown}."
    return [draw_spectrum(values, slem, f"Spectrum of {of}", said)], 1 - slem, []


def _fixed(schedule: Any) -> tuple[AnyMatrix, str] | None:
    """Return W if its spectrum is that of every step, else the product over a period, if there is one."""
    from topologies import Permuted, Static

    if isinstance(schedule, Static | Permuted):
        return schedule.topology.matrix(), "W"
    if schedule.period is None:
        return None
    steps = [schedule(step).sparse() for step in range(schedule.period)]
    return reduce(lambda before, W: W @ before, steps), f"the product of {len(steps)} steps' W"


def _facts(schedule: Any) -> list[Table]:
    from topologies import facts
    from topologies.schedules import topology_of

    topology = topology_of(schedule)
    if topology is None:
        return []
    known = facts(topology)
    rows = [(words, known[name]) for name, words in FACTS.items()]
    rows += [(f"stationary Tr Xi / (lr^2 sigma^2), {order}", S) for order, S in known["stationary_consensus"].items()]
    said = "" if type(schedule).__name__ == "Static" else "Of the graph with its weights, whatever the schedule takes."
    return [Table("Network", ("quantity", "value"), rows, said)]
