"""Messages that differ from edge to edge: in groups of edges on any graph, or up and down a tree."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Any

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import breadth_first_order

from dsgd.ensemble.params import Params
from dsgd.errors import KnobError
from topologies import MixingMatrix, Sparse, edge_groups

if TYPE_CHECKING:
    from torch import Tensor

KEPT = 8  # graphs in the caches


@dataclass(frozen=True)
class Tree:
    """A tree with the root 0. Row i of `parents` has a 1 at i's parent, and `children` is its transpose."""

    parents: Sparse
    children: Sparse
    largest_degree: int


@lru_cache(KEPT)
def tree_of(w: MixingMatrix) -> Tree | None:
    """Return the graph of W as a tree; None if it is none."""
    pattern = w.sparse()
    reached, parent = breadth_first_order(pattern, 0)
    entries = pattern.tocoo()
    i, j = entries.row[entries.row != entries.col], entries.col[entries.row != entries.col]
    if len(reached) < w.n or len(i) != 2 * (w.n - 1) or not ((parent[i] == j) | (parent[j] == i)).all():
        return None
    parents = csr_array((np.ones(w.n - 1), (np.arange(1, w.n), parent[1:])), shape=(w.n, w.n))
    return Tree(Sparse(parents), Sparse(csr_array(parents.T)), int(np.bincount(i).max(initial=0)))


class Groups(Sequence[Sparse]):
    """The `edge_groups` of W, made when they are first used: those of a star are n matrices of n rows."""

    def __init__(self, w: MixingMatrix) -> None:
        self.w = w

    @cached_property
    def _groups(self) -> tuple[Sparse, ...]:
        return edge_groups(self.w)

    def __len__(self) -> int:
        return tree.largest_degree if (tree := tree_of(self.w)) else len(self._groups)

    def __getitem__(self, index: Any) -> Any:
        return self._groups[index]


groups_of = lru_cache(KEPT)(Groups)


@dataclass(frozen=True)
class Edges:
    """A step's `exchange`: send the k-th vector (rows, ...) to the partner in group k, and return what arrives.

    Args:
        w: The step's mixing matrix.
        groups: The groups of its edges; None if the algorithm has not asked for them.
        send: From vectors (rows, ...) and a matrix of zeros and ones to their product, a new tensor. It is counted.
        fetch: The same for what a replica of a real network would have kept, so it is not counted.
    """

    w: MixingMatrix
    groups: Sequence[Sparse] | None
    send: Callable[[Tensor, Sparse], Tensor]
    fetch: Callable[[Tensor, Sparse], Tensor]

    def __call__(self, vectors: Sequence[Tensor | Params]) -> list[Any]:
        if isinstance(vectors, Params):
            raise KnobError("algorithm", "got one vector in step.exchange; expected a list of step.groups vectors")
        return [self._exchange(vector, group) for vector, group in zip(vectors, self.each_group(), strict=True)]

    def _exchange(self, vector: Tensor | Params, group: Sparse) -> Tensor | Params:
        if isinstance(vector, Params):
            return vector.like(self.send(vector.matrix, group))
        return self.send(vector, group)

    def each_group(self) -> Iterator[Sparse]:
        if self.groups is None:
            raise TypeError("exchange is for algorithms with by_edges = True")
        return iter(self.groups)
