"""A mixing matrix given by its entries, such as that of a networkx graph or an array."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import networkx as nx
import numpy as np
from scipy.sparse import csr_array, issparse

from topologies.arguments import InputError, KnobError
from topologies.column_stochastic import sums_in, with_exact_columns, with_exact_rows
from topologies.custom_graph import CustomGraph, annotated_weights, read_annotations, write_annotations
from topologies.formats.files import warn
from topologies.formats.named_edges import NamedEdges
from topologies.matrices import MixingMatrix, Sparse
from topologies.rounding import with_exact_sums
from topologies.sizes import check_size
from topologies.stochasticity import Sums, check_mixing_matrix, square
from topologies.topology import smallest_kind
from topologies.weights import are_unequal, auto

if TYPE_CHECKING:
    import numpy.typing as npt

MOST_ENTRIES = 16_000  # nonzero weights that fit into a configuration
MOST_CHARACTERS = 200_000  # of the annotations with edge attributes that fit beside them
LABELLED = "labelled"  # an annotation: the names are the labels of a DataFrame


@dataclass(frozen=True)
class Explicit:
    """Use the same given W at every step.

    `Explicit.of` creates it from a networkx graph or an array. Raise ValueError unless W is connected, and its rows or,
    for push-sum, its columns sum to 1.

    - `rows`, `columns`, `weights`: the entries W[rows[k], columns[k]] = weights[k]; all others are 0
    - `annotations`: the node names and edge attributes of a networkx graph, as JSON

    >>> import networkx
    >>> Explicit.of(networkx.cycle_graph(4)).n
    4
    """

    n: int
    rows: tuple[int, ...]
    columns: tuple[int, ...]
    weights: tuple[float, ...]
    annotations: str = field(default="", repr=False, compare=False)

    def __post_init__(self) -> None:
        check_size("explicit", self.n)
        if not len(self.rows) == len(self.columns) == len(self.weights):
            lengths = f"{len(self.rows)} rows, {len(self.columns)} columns and {len(self.weights)} weights"
            raise KnobError("weights", f"got {lengths}; expected as many of each")
        if not all(0 <= place < self.n for place in (*self.rows, *self.columns)):
            raise KnobError("rows", f"got places outside of W; expected rows and columns from 0 to {self.n - 1}")
        _matrix(self)

    @classmethod
    def of(cls, given: nx.Graph[Any] | CustomGraph | npt.ArrayLike) -> Explicit:
        """Create the schedule of a networkx graph, or of a mixing matrix W.

        Args:
            given: A graph, which gets the weights `auto`; or W as an array or sparse matrix (n, n).

        Replicas are numbered in the order of the nodes' names: as text, but with numbers by value.
        The rows of a DataFrame keep their order, and their labels name the nodes.
        """
        annotations, drops_attributes = "", False
        if isinstance(given, CustomGraph):
            csr, annotations = auto(given.numbered()), given.annotations
        elif isinstance(given, nx.Graph):
            edges = NamedEdges.of(given)
            graph, names = edges.numbered(full=True)
            table = edges.attributes()
            annotations = write_annotations(names, table)
            if table and len(annotations) > MOST_CHARACTERS:
                annotations, drops_attributes = write_annotations(names, []), True
            elif not annotated_weights(annotations, len(names)):  # the table lacks a column without a plain number
                drops_attributes = are_unequal(edges.weighted())
            csr = auto(graph)
        else:
            given, annotations = _without_labels(given)
            matrix: Any = given if issparse(given) else np.asarray(given)
            csr = square(matrix)
            csr = with_exact_rows(with_exact_columns(with_exact_sums(csr.astype(np.float64), csr.dtype)))
        entries = csr_array(csr).tocoo()
        if entries.nnz > MOST_ENTRIES:
            raise InputError(
                f"got {entries.nnz:,} entries of W; expected at most {MOST_ENTRIES:,}: save the graph to a file, and "
                "give its path"
            )
        rows, columns, weights = (tuple(part.tolist()) for part in (*entries.coords, entries.data))
        schedule = cls(entries.shape[0], rows, columns, weights, annotations)
        if drops_attributes:
            warn(
                "topology: the graph's edge weights or attributes are too many or no positive numbers, and are "
                "dropped; to keep them, give topology.weights together with the graph"
            )
        return schedule

    def graph(self) -> CustomGraph | None:
        """Return the graph whose weights `auto` are this W; None for any other matrix."""
        names, table = read_annotations(self.annotations, self.n)
        # A regular graph may have the same W as the directed one with both directions. Only that one lists both.
        listed = {(row[0], row[1]) for row in table[1:] if row[0] != row[1]}
        lists_both = any((tail, head) in listed for head, tail in listed)
        for directed in (lists_both, not lists_both):
            graph = CustomGraph.from_parts(zip(self.columns, self.rows, strict=True), directed, names, table)
            if (auto(graph.numbered()) - _entries(self)).count_nonzero() == 0:
                return graph
        return None

    def annotation(self, key: str) -> list[Any]:
        """Return the nodes' "names", or the table of the attributes of the "edges"; empty if the graph had none."""
        return json.loads(self.annotations or "{}").get(key, [])

    @property
    def period(self) -> int:
        return 1

    @property
    def sums(self) -> Sums:
        return sums_in(_matrix(self).sparse())

    def __call__(self, step: int) -> MixingMatrix:
        return _matrix(self)


def _without_labels(matrix: Any) -> tuple[Any, str]:
    """Return a matrix, and the annotations that name its nodes by the rows of a DataFrame. Its columns follow these."""
    pandas = sys.modules.get("pandas")
    if not (pandas and isinstance(matrix, pandas.DataFrame)):
        return matrix, ""
    names = [*map(str, matrix.index)]
    if names == [*map(str, range(len(names)))] or len({*names}) < len(names):
        return matrix, ""
    matrix = matrix.rename(columns=str)  # read_csv makes numbers of the rows' labels, and text of the columns'
    if {*matrix.columns} == {*names}:
        matrix = matrix[names]
    return matrix, json.dumps({"names": names, LABELLED: True})


def _entries(spec: Explicit) -> csr_array:
    return csr_array((np.array(spec.weights, np.float64), (spec.rows, spec.columns)), shape=(spec.n, spec.n))


@lru_cache(maxsize=16)
def _matrix(spec: Explicit) -> MixingMatrix:
    csr = _entries(spec)
    check_mixing_matrix(csr, sums=sums_in(csr))
    return smallest_kind(Sparse(csr))
