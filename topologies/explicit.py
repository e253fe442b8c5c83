"""A mixing matrix given by its entries, such as that of a networkx graph or an array."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import networkx as nx
import numpy as np
from scipy.sparse import csr_array, issparse

from topologies.arguments import InputError, KnobError
from topologies.column_stochastic import sums_in, with_exact_columns
from topologies.formats.named_edges import NamedEdges
from topologies.matrices import MixingMatrix, Sparse
from topologies.rounding import with_exact_sums
from topologies.sizes import check_size
from topologies.stochasticity import Sums, check_mixing_matrix, square
from topologies.topology import smallest_kind
from topologies.weights import auto

if TYPE_CHECKING:
    import numpy.typing as npt

MOST_ENTRIES = 16_000  # nonzero weights that fit into a configuration
MOST_CHARACTERS = 200_000  # of the annotations that fit beside them


@dataclass(frozen=True)
class Explicit:
    """Use the same given W at every step.

    The entries are W[rows[k], columns[k]] = weights[k], all others 0. `Explicit.of` creates it from a networkx graph or
    an array. Raise ValueError unless W is connected, and doubly stochastic or, for push-sum, column-stochastic.
    `annotations` keeps the node names and edge attributes of a networkx graph, as JSON.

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
    def of(cls, given: nx.Graph[Any] | npt.ArrayLike) -> Explicit:
        """Create the schedule of a networkx graph, or of a mixing matrix W.

        Args:
            given: A graph, which gets the weights `auto`; or W as an array or sparse matrix (n, n).

        Replicas are numbered in the order of the nodes' names: as numbers if all are whole numbers, else as text.
        """
        annotations = ""
        if isinstance(given, nx.Graph):
            edges = NamedEdges.of(given)
            graph, names = edges.numbered(full=True)
            named = {} if names == tuple(map(str, range(len(names)))) else {"names": names}
            whole = {**named, "edges": table} if (table := edges.attributes()) else named
            texts = (json.dumps(kept, separators=(",", ":")) for kept in (whole, named) if kept)
            annotations = next((text for text in texts if len(text) <= MOST_CHARACTERS), "")
            csr = auto(graph)
        else:
            matrix: Any = given if issparse(given) else np.asarray(given)
            csr = square(matrix)
            csr = with_exact_columns(with_exact_sums(csr.astype(np.float64), csr.dtype))
        entries = csr_array(csr).tocoo()
        if entries.nnz > MOST_ENTRIES:
            raise InputError(
                f"got {entries.nnz:,} entries of W; expected at most {MOST_ENTRIES:,}: save the graph to a file, and "
                "give its path"
            )
        rows, columns, weights = (tuple(part.tolist()) for part in (*entries.coords, entries.data))
        return cls(entries.shape[0], rows, columns, weights, annotations)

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


@lru_cache(maxsize=16)
def _matrix(spec: Explicit) -> MixingMatrix:
    csr = csr_array((np.array(spec.weights, np.float64), (spec.rows, spec.columns)), shape=(spec.n, spec.n))
    check_mixing_matrix(csr, sums=sums_in(csr))
    return smallest_kind(Sparse(csr))
