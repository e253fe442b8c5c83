"""Read graphs in the formats of other programs: GraphML, GML, Matrix Market, NumPy arrays and JSON.

An edge a -> b means that a sends to b.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import networkx as nx
import numpy as np
from scipy.sparse import csr_array

from topologies.arguments import InputError
from topologies.connectivity import entry_rows
from topologies.formats.matrix_files import read_array, read_matrix_market, square
from topologies.formats.named_edges import WEIGHT, NamedEdges, shown
from topologies.formats.texts import first_line, read_json, read_text
from topologies.sizes import MAX_EDGES, MAX_NODES, wrong_node_count

if TYPE_CHECKING:
    from collections.abc import Hashable
    from pathlib import Path


def read_graphml(file: Path) -> NamedEdges:
    """Read GraphML with networkx, as UTF-8 whatever it declares; nodes are in the order of their ids."""
    text = read_text(file)
    try:
        return NamedEdges.of(nx.parse_graphml(text))
    except Exception as error:  # an XML parser and networkx raise half a dozen kinds on a broken file
        raise InputError(f"got text that is not GraphML ({first_line(error)}); expected GraphML") from None


def read_gml(file: Path) -> NamedEdges:
    """Read GML with networkx; nodes are in the order of their ids and named by their labels."""
    text = read_text(file).encode("ascii", "xmlcharrefreplace").decode()
    # Many published files repeat an edge, which networkx accepts only in multigraphs.
    repeated = re.sub(r"(?m)^(\s*graph\s*\[)", r"\1 multigraph 1 ", text, count=1)
    try:
        return NamedEdges.of(nx.parse_gml(repeated.splitlines(), label="id"), labeled=True)
    except Exception as error:  # of half a dozen kinds, as for GraphML
        raise InputError(f"got text that is not GML ({first_line(error)}); expected GML") from None


def read_adjacency_array(file: Path) -> NamedEdges:
    """Read an adjacency matrix of 0 and 1 from a .npy file."""
    entries = square(read_array(file))
    adjacency = entries != 0
    if (entries != adjacency).any():
        i, j = np.argwhere(entries != adjacency)[0]
        raise InputError(
            f"got {entries[i, j]:g} at [{i}, {j}]; expected only 0 and 1 in a graph's adjacency matrix: a mixing "
            "matrix goes to weights"
        )
    return _adjacent(csr_array(adjacency))


def read_adjacency_market(file: Path) -> NamedEdges:
    """Read an adjacency matrix from a Matrix Market file; its entries are the edge weights."""
    entries = csr_array(square(read_matrix_market(file)))
    entries.eliminate_zeros()
    if (entries.data != 1).any() and np.allclose(entries.sum(axis=1), 1):
        raise InputError(
            "got rows that sum to 1, as those of a mixing matrix; expected an adjacency matrix: a mixing matrix goes "
            "to weights"
        )
    return replace(_adjacent(entries), weights=entries.data)


def read_json_graph(file: Path) -> NamedEdges:
    """Read {"n": 3, "edges": [[0, 1], [1, 2]]}, or the result of networkx's node_link_data or adjacency_data."""
    data = read_json(file)
    if isinstance(data, dict) and "nodes" not in data and isinstance(n := data.get("n"), int) and n > MAX_NODES:
        raise wrong_node_count(n)
    edges = []
    try:
        if "nodes" not in data:
            names: list[Hashable] = list(range(_node_count(data.get("n", 0))))
            ends = [(head, tail) for head, tail in data["edges"]]
        else:
            names = list(dict.fromkeys(_name(node["id"]) for node in data["nodes"]))
            if "adjacency" in data:
                rows = zip(data["nodes"], data["adjacency"], strict=True)
                ends = [(node["id"], neighbour["id"]) for node, row in rows for neighbour in row]
                edges = [{WEIGHT: neighbour.get(WEIGHT)} for row in data["adjacency"] for neighbour in row]
            else:
                edges = data["edges" if "edges" in data else "links"]
                ends = [(edge["source"], edge["target"]) for edge in edges]
        index = {name: i for i, name in enumerate(names)}
        pairs = [index.setdefault(_name(end), len(index)) for edge in ends for end in edge]
        directed = bool(data.get("directed", False))
    except AttributeError, IndexError, KeyError, TypeError, ValueError:
        raise InputError(
            'got JSON without a graph; expected {"n": 3, "edges": [[0, 1], [1, 2]]} or networkx node-link data, with '
            "nodes named by text, whole numbers or lists of them: a mixing matrix goes to weights"
        ) from None
    if names and len(index) != len(names):
        unknown = [shown(name) for name in index][len(names)]
        raise InputError(f"got an edge to {unknown!r}; expected one of the {len(names)} nodes")
    return NamedEdges(list(index), np.array(pairs, dtype=np.int64).reshape(-1, 2), directed, data=edges)


def _adjacent(entries: csr_array) -> NamedEdges:
    """Return the edges at the entries of an adjacency matrix; the graph is undirected if the matrix is symmetric."""
    if entries.nnz > 2 * MAX_EDGES + entries.shape[0]:
        raise InputError(f"got {entries.nnz:,} edges; expected at most {MAX_EDGES:,}")
    pattern = csr_array((np.ones(entries.nnz), entries.indices, entries.indptr), shape=entries.shape)
    pairs = np.column_stack([entry_rows(entries), entries.indices])
    return NamedEdges(range(entries.shape[0]), pairs.astype(np.int64), bool(abs(pattern - pattern.T).max()))


def _node_count(n: object) -> int:
    if isinstance(n, bool) or not isinstance(n, int) or n < 0:
        raise ValueError
    return n


def _name(node: Any) -> Hashable:
    if isinstance(node, list):
        return tuple(map(_name, node))
    if isinstance(node, bool) or not isinstance(node, str | int):
        raise TypeError
    return node
