"""Find the connected components of a graph, from the sparse pattern of its mixing matrix."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import networkx as nx
import numpy as np
from scipy.sparse import csr_array

from topologies.formats.named_edges import in_order
from topologies.sizes import wrong_node_count

if TYPE_CHECKING:
    from collections.abc import Sequence


def sorted_nodes(graph: nx.Graph[Any]) -> list[Any]:
    """Return a graph's nodes in the order of the replicas."""
    if set(graph) == set(range(len(graph))):
        return [*range(len(graph))]
    nodes = list(graph)
    return [nodes[index] for index in in_order(nodes)]


def hearing_pattern(graph: nx.Graph[Any]) -> csr_array:
    """Return the pattern (n, n) of a graph, float64: 1 at [i, j] if i receives from j, and 0 on the diagonal.

    It is the transposed adjacency matrix. The nodes are in the order of their names.
    """
    n = graph.number_of_nodes()
    if n == 0:
        raise wrong_node_count(n)
    nodes = sorted_nodes(graph)
    sends = nx.to_scipy_sparse_array(graph, nodelist=nodes, weight=None, dtype=np.dtype(np.float64), format="coo")
    rows, columns = sends.coords
    between = rows != columns
    pattern = csr_array((np.ones(between.sum()), (columns[between], rows[between])), shape=(n, n))
    pattern.sum_duplicates()  # scipy 1.13 stores parallel edges separately
    pattern.data[:] = 1
    return pattern


def entry_rows(matrix: csr_array) -> np.ndarray:
    """Return the row of each stored entry of a CSR matrix, in the order of `matrix.data`."""
    return np.repeat(np.arange(matrix.shape[0]), np.diff(matrix.indptr))


def components(pattern: csr_array) -> list[np.ndarray]:
    """Return the nodes of each (strongly) connected component, the one with the lowest node first."""
    from scipy.sparse.csgraph import connected_components  # it imports scipy.sparse.linalg, which is slow

    number, labels = connected_components(pattern, directed=True, connection="strong")
    if number == 1:
        return [np.arange(len(labels))]
    parts = np.split(np.argsort(labels, kind="stable"), np.cumsum(np.bincount(labels))[:-1])
    return sorted(parts, key=lambda part: int(part[0]))


def component_names(parts: list[np.ndarray], called: Sequence[str] = (), most: int = 4) -> str:
    """Format components, with long ones shortened: `{0, 1}, {2, 3, 4, 5, ...}`. `called` has the nodes' names."""
    names = [
        "{" + ", ".join([*(called[i] if called else str(i) for i in part[:most]), *["..."] * (len(part) > most)]) + "}"
        for part in parts[:most]
    ]
    return ", ".join(names) + (f" and {len(parts) - most} more" if len(parts) > most else "")
