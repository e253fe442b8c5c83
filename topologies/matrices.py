"""Mixing matrices W_t in compact form: sparse, a permutation, or the mean, which is never stored as n x n numbers.

W[i, j] is the weight that replica i gives to replica j's model: w_i <- sum_j W[i, j] w_j. Every kind has `n` (its
columns), `shape`, `sparse()` (CSR), `toarray()`, and `messages`, the number of models that a real network would send in
the step.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np
from scipy.sparse import csr_array, diags_array, eye_array

from topologies.arguments import KnobError, bad_value

if TYPE_CHECKING:
    from scipy.sparse import coo_array, csc_array


@dataclass(frozen=True)
class Identity:
    """No communication: w_i <- w_i."""

    n: int

    @property
    def shape(self) -> tuple[int, int]:
        return self.n, self.n

    @property
    def messages(self) -> int:
        return 0

    def sparse(self) -> csr_array:
        return eye_array(self.n, format="csr")

    def toarray(self) -> np.ndarray:
        return np.eye(self.n)


@dataclass(frozen=True)
class Mean:
    """Exact averaging over all n replicas: w_i <- (1/n) sum_j w_j, so W = J."""

    n: int

    @property
    def shape(self) -> tuple[int, int]:
        return self.n, self.n

    @property
    def messages(self) -> int:
        return self.n * (self.n - 1)

    def sparse(self) -> csr_array:
        return csr_array(self.toarray())

    def toarray(self) -> np.ndarray:
        return np.full(self.shape, 1 / self.n)


@dataclass(frozen=True, eq=False)
class Permutation:
    """Each replica averages with one other: w_i <- a w_i + (1 - a) w_partner[i].

    `partner` (n,) contains each of 0..n-1 once, so that W is doubly stochastic; partner[i] = i leaves replica i
    unchanged. `self_weight` is a, in [0, 1].
    """

    partner: np.ndarray
    self_weight: float = 0.5

    def __post_init__(self) -> None:
        object.__setattr__(self, "partner", np.asarray(self.partner, dtype=np.int64))
        ordered = np.sort(self.partner)
        if self.partner.ndim != 1 or not np.array_equal(ordered, np.arange(len(ordered))):
            raise KnobError("partner", "got other numbers; expected each of 0..n-1 exactly once, in any order")
        if not 0 <= self.self_weight <= 1:
            raise bad_value("self_weight", self.self_weight, "a number in [0, 1]")

    @property
    def n(self) -> int:
        return len(self.partner)

    @property
    def shape(self) -> tuple[int, int]:
        return self.n, self.n

    @property
    def messages(self) -> int:
        return int(np.sum(self.partner != np.arange(self.n))) if self.self_weight < 1 else 0

    def sparse(self) -> csr_array:
        swap = csr_array((np.ones(self.n), self.partner, np.arange(self.n + 1)), shape=self.shape)
        return csr_array(self.self_weight * eye_array(self.n) + (1 - self.self_weight) * swap)

    def toarray(self) -> np.ndarray:
        return self.sparse().toarray()


@dataclass(frozen=True, eq=False)
class Sparse:
    """Any mixing matrix, stored as `csr` (n, n) in float64. The array is shared, not copied: do not write to it."""

    csr: csr_array

    @property
    def n(self) -> int:
        return int(self.csr.shape[1])

    @property
    def shape(self) -> tuple[int, int]:
        return int(self.csr.shape[0]), self.n

    @cached_property
    def messages(self) -> int:
        return int(self.csr.count_nonzero() - np.count_nonzero(self.csr.diagonal()))

    def sparse(self) -> csr_array:
        return self.csr

    def toarray(self) -> np.ndarray:
        return self.csr.toarray()


@dataclass(frozen=True, eq=False)
class Dense:
    """Any linear map from the n replicas to K rows: `array` (K, n), such as the samples Z (I - J) / sqrt(n)."""

    array: np.ndarray

    @property
    def n(self) -> int:
        return int(self.array.shape[1])

    @property
    def shape(self) -> tuple[int, int]:
        return int(self.array.shape[0]), self.n

    @property
    def messages(self) -> int:
        return int(np.count_nonzero(self.array) - np.count_nonzero(np.diagonal(self.array)))

    def sparse(self) -> csr_array:
        return csr_array(self.array)

    def toarray(self) -> np.ndarray:
        return self.array


MixingMatrix = Identity | Mean | Permutation | Sparse | Dense
type AnyMatrix = np.ndarray | csr_array | csc_array | coo_array | MixingMatrix


def as_csr(W: AnyMatrix) -> csr_array:
    """Return any matrix as CSR in float64."""
    if isinstance(W, MixingMatrix):
        return W.sparse()
    array: Any = W  # the overloads of csr_array do not cover the union
    return csr_array(array, dtype=np.float64)


def isolated(w: MixingMatrix, nodes: Sequence[int]) -> Sparse:
    """Return W without the given nodes: whoever heard one of them hears itself instead, and they keep their own models.

    Rows still sum to one, and a symmetric W stays symmetric. Therefore the mean of the others does not change.
    """
    keep = np.ones(w.n)
    keep[list(nodes)] = 0
    among_others = diags_array(keep) @ w.sparse() @ diags_array(keep)
    rest = 1 - np.asarray(among_others.sum(axis=1)).ravel()
    return Sparse(csr_array(among_others + diags_array(rest)))
