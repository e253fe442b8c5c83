"""Hold a networkx graph by value, so that it can be hashed, stored in a configuration and sent to a worker."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass
from functools import cached_property
from typing import Any

import networkx as nx

from topologies.arguments import KnobError, bad_value, whole_number
from topologies.formats.named_edges import WEIGHT, NamedEdges, WeightedEdge
from topologies.sizes import MAX_NODES, wrong_node_count

EDGE = re.compile(r"[0-9]{1,7}-[0-9]{1,7}")


@dataclass(frozen=True, repr=False)
class CustomGraph:
    """A graph that does not depend on the order in which its nodes and edges were inserted.

    Args:
        nodes: The number of nodes. They are numbered in the order of their names.
        edge_list: The edges as text, such as "0-1 1-2". A configuration has room for far fewer numbers in a list.
        directed: The first node of an edge sends to the second only.
        annotations: The node names and the table of edge attributes, as JSON.
    """

    nodes: int
    edge_list: str
    directed: bool = False
    annotations: str = ""

    def __post_init__(self) -> None:
        if not 1 <= whole_number("nodes", self.nodes) <= MAX_NODES:
            raise wrong_node_count(self.nodes)
        is_readable = all(map(EDGE.fullmatch, self.edge_list.split()))
        if not is_readable or any(i == j or max(i, j) >= self.nodes for i, j in self.pairs()):
            raise bad_value("edge_list", self.edge_list, f"pairs of nodes below {self.nodes}, such as '0-1 1-2'")
        read_annotations(self.annotations, self.nodes)

    @classmethod
    def of(cls, graph: nx.Graph[Any]) -> CustomGraph:
        """Copy a networkx graph with its node names, its edge weights, and the edge attributes that hold numbers."""
        edges = NamedEdges.of(graph)
        numbered, names = edges.numbered(full=True)
        return cls.from_parts(numbered.edges, graph.is_directed(), names, edges.attributes(also=WEIGHT))

    @classmethod
    def from_parts(
        cls, pairs: Iterable[tuple[int, int]], directed: bool, names: Sequence[str], table: list[list[str]]
    ) -> CustomGraph:
        """Create the graph from numbered edges, node names and a table of edge attributes in any order."""
        if len({*names}) < len(names):
            raise KnobError("", "got two nodes with one name, such as 1 and '1'; expected different names")
        ends = {(i, j) if directed or i < j else (j, i) for i, j in pairs if i != j}
        edges = " ".join(f"{i}-{j}" for i, j in sorted(ends))
        return cls(len(names), edges, directed, write_annotations(names, _sorted_table(table, directed)))

    def pairs(self) -> list[tuple[int, int]]:
        """Return the two nodes of each edge."""
        ends = [*map(int, self.edge_list.replace("-", " ").split())]
        return [*zip(ends[::2], ends[1::2], strict=True)]

    def names(self) -> tuple[str, ...]:
        """Return the name of each node."""
        return read_annotations(self.annotations, self.nodes)[0]

    def attributes(self) -> list[list[str]]:
        """Return the edge attributes as a table with a header; empty if there are none."""
        return read_annotations(self.annotations, self.nodes)[1]

    def numbered(self) -> nx.Graph[int]:
        """Return the networkx graph with nodes 0..n-1, without attributes."""
        graph: nx.Graph[int] = nx.empty_graph(self.nodes, nx.DiGraph if self.directed else nx.Graph)
        graph.add_edges_from(self.pairs())
        return graph

    @cached_property
    def edge_count(self) -> int:
        return self.edge_list.count("-")

    def __str__(self) -> str:
        return f"graph of {self.edge_count} edges"

    def __repr__(self) -> str:
        return f"<{self} {hashlib.sha256(repr(astuple(self)).encode()).hexdigest()[:12]}>"


def write_annotations(names: Sequence[str], table: list[list[str]]) -> str:
    """Return node names and edge attributes as JSON; empty for a graph that has only indices."""
    content: dict[str, Any] = {}
    if any(name != str(node) for node, name in enumerate(names)):
        content["names"] = names
    if table:
        content["edges"] = table
    return json.dumps(content, separators=(",", ":")) if content else ""


def read_annotations(annotations: str, n: int) -> tuple[tuple[str, ...], list[list[str]]]:
    """Return the names of the n nodes and the table of edge attributes. Raise KnobError for damaged text."""
    try:
        content = json.loads(annotations or "{}")
        names = tuple(map(str, content.get("names", range(n))))
        table = [[*map(str, row)] for row in content.get("edges", [])]
        ends = {row[0] for row in table[1:]} | {row[1] for row in table[1:]}
        if len(names) == n and ends <= {*names} and len({*map(len, table)}) <= 1:
            return names, table
    except ValueError, TypeError, AttributeError, IndexError, RecursionError:
        pass
    raise bad_value("annotations", annotations, f"the names of {n} nodes and their edges' attributes, as dsgd wrote")


def annotated_weights(annotations: str, n: int) -> list[WeightedEdge]:
    """Return the edges with their weights; none if the annotations have no weights."""
    names, table = read_annotations(annotations, n)
    if not table or WEIGHT not in table[0]:
        return []
    column = table[0].index(WEIGHT)
    node = {name: index for index, name in enumerate(names)}
    return [(node[row[0]], node[row[1]], row[column] or None) for row in table[1:]]


def _sorted_table(table: list[list[str]], directed: bool) -> list[list[str]]:
    if not table:
        return []
    columns = sorted(range(2, len(table[0])), key=table[0].__getitem__)
    rows = []
    for row in table:
        ends = row[:2] if directed else sorted(row[:2])
        rows.append([*ends, *(row[column] for column in columns)])
    return [rows[0], *sorted(rows[1:])]
