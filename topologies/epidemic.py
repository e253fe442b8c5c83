"""Epidemic Learning and random pulls: in every step each replica sends to, or receives from, a few random others.

De Vos, Farhadkhani, Guerraoui, Kermarrec, Pires and Sharma 2023, "Epidemic Learning", arXiv 2310.01972. All forms
treat all replicas alike, so that every spread shrinks by the same expected factor, which has a closed form.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, isqrt
from typing import Literal

import numpy as np
from scipy.sparse import csr_array

from topologies.arguments import bad_value, finite_number, whole_number
from topologies.matrices import Identity, Mean, MixingMatrix, Sparse
from topologies.randomness import generator
from topologies.sizes import check_edges, check_size


@dataclass(frozen=True)
class EpidemicOracle:
    """Average with `neighbours` others, on a regular graph that is drawn anew each step: EL-Oracle.

    All weights are 1 / (s + 1), s the neighbours, so W_t is symmetric; n * s must be even. The replicas take random
    places on a ring whose nodes are joined to their s nearest (for an odd s, one is the opposite node). Every other
    regular graph would keep the same expected share of the spread in a step, (1 - s / (n - 1)) / (s + 1). De Vos et al.
    2023, arXiv 2310.01972.

    - `neighbours`: s, the degree of each step's graph
    - `seed`: the seed of the draws
    """

    n: int
    neighbours: int = 4
    seed: int = 0

    def __post_init__(self) -> None:
        object.__setattr__(self, "neighbours", whole_number("neighbours", self.neighbours, least=1))
        _check("epidemic_oracle", self, edges_a_neighbour=0.5)
        if self.n > 1 and self.n * self.neighbours % 2:
            near = " or ".join(str(s) for s in (self.neighbours - 1, self.neighbours + 1) if s)
            raise bad_value("neighbours", self.neighbours, f"an even number with the odd n = {self.n}: try {near}")

    @property
    def period(self) -> int | None:
        return 1 if _hears_all(self) else None

    def __call__(self, step: int) -> MixingMatrix:
        if _hears_all(self):
            return _mean(self.n)
        n, s = self.n, self.neighbours
        replica_at = generator(self.seed, "epidemic oracle", step).permutation(n)
        offsets = np.array([*range(-(s // 2), s // 2 + 1), *[n // 2] * (s % 2)])
        heard = np.sort(replica_at[(np.argsort(replica_at)[:, None] + offsets) % n], axis=1)
        return _equal_weights(heard.ravel(), np.full(n, s + 1))

    def spread_kept(self) -> float:
        """Return the expected share of any spread that a step keeps."""
        return 0.0 if _hears_all(self) else (1 - self.neighbours / (self.n - 1)) / (self.neighbours + 1)


@dataclass(frozen=True)
class EpidemicLocal:
    """Send to `neighbours` others at random, and average what arrives with one's own model: EL-Local.

    The replicas need not agree on a graph, and some hear more than others. So only the rows of W_t sum to 1: the mean
    of the replicas stays on average, but moves in each step. Algorithms that need the mean kept, such as
    `gradient_tracking`, are refused. De Vos et al. 2023, arXiv 2310.01972.

    - `neighbours`: the number of replicas to which each replica sends in a step
    - `seed`: the seed of the draws
    """

    n: int
    neighbours: int = 4
    seed: int = 0

    def __post_init__(self) -> None:
        object.__setattr__(self, "neighbours", whole_number("neighbours", self.neighbours, least=1))
        _check("epidemic_local", self, edges_a_neighbour=1)

    @property
    def period(self) -> int | None:
        return 1 if _hears_all(self) else None

    @property
    def sums(self) -> Literal["both", "rows"]:
        return "both" if _hears_all(self) else "rows"

    def __call__(self, step: int) -> MixingMatrix:
        if _hears_all(self):
            return _mean(self.n)
        n = self.n
        distances = _distances(n, self.neighbours, generator(self.seed, "epidemic local", step))
        senders = np.arange(n)
        receivers = (senders + distances) % n
        heard = np.sort(receivers * n + senders, axis=None) % n
        return _equal_weights(heard, np.bincount(receivers.ravel()))

    def spread_kept(self) -> float:
        """Return the expected share of any spread that a step keeps.

        The paper's factor is that of the squared distance from the old mean, which includes the move of the mean.
        """
        if _hears_all(self):
            return 0.0
        n, s = self.n, self.neighbours
        return (1 - (1 - s / (n - 1)) ** n) / s - 1 / (n - 1) - self.mean_moves()

    def mean_moves(self) -> float:
        """Return the expected squared move of the replicas' mean in a step, divided by their spread before it.

        It is (E c^2 - 1) / (n - 1), where the column sum c adds 1 / (models heard) over a sender and its s receivers.
        For two counts a and b, E 1 / (a b) is the integral of E u^(a - 1) v^(b - 1) over the unit square.
        """
        if _hears_all(self):
            return 0.0
        n, s = self.n, self.neighbours
        points, weights = np.polynomial.legendre.leggauss(32 + 6 * isqrt(s))  # enough for the last digits
        u, v = np.meshgrid((points + 1) / 2, (points + 1) / 2)

        # The generating functions of one sender's messages to one given replica, and to two.
        def one(z: np.ndarray) -> np.ndarray:
            return 1 - s / (n - 1) * (1 - z)

        two = one(u) + one(v) - 1 + s * (s - 1) / ((n - 1) * (n - 2)) * (1 - u) * (1 - v)
        squares = one(u * v) ** (n - 1) + s * u * v * one(u * v) ** (n - 2)
        products = 2 * s * v * one(u) * two ** (n - 2) + s * (s - 1) * u * v * one(u) * one(v) * two ** (n - 3)
        return float(weights @ (squares + products) @ weights / 4 - 1) / (n - 1)


@dataclass(frozen=True)
class RandomPull:
    """Average one's own model with those of `neighbours` distinct others, drawn at random each step.

    A fractional part is the probability of one more: at 0.2 a replica pulls one model in a fifth of the steps. This
    fixes the in-degree, and `epidemic_local` the out-degree. In both, only the rows of W_t sum to 1, so algorithms that
    need the mean kept, such as `gradient_tracking`, are not supported.

    - `neighbours`: the mean number of models that a replica pulls in a step
    - `seed`: the seed of the draws
    """

    n: int
    neighbours: float = 4.0
    seed: int = 0

    def __post_init__(self) -> None:
        if finite_number("neighbours", self.neighbours) <= 0:
            raise bad_value("neighbours", self.neighbours, "a positive number")
        object.__setattr__(self, "neighbours", float(self.neighbours))
        _check("random_pull", self, edges_a_neighbour=1)

    @property
    def period(self) -> int | None:
        return 1 if _hears_all(self) else None

    @property
    def sums(self) -> Literal["both", "rows"]:
        return "both" if _hears_all(self) else "rows"

    def __call__(self, step: int) -> MixingMatrix:
        if _hears_all(self):
            return _mean(self.n)
        n = self.n
        distances = _distances(n, self.neighbours, generator(self.seed, "random pull", step))
        receivers = np.arange(n)
        senders = (receivers + distances) % n
        entries = np.unique(receivers * n + senders)
        return _equal_weights(entries % n, np.bincount(entries // n))

    def spread_kept(self) -> float:
        """Return the expected fraction of the squared consensus distance that a step keeps."""
        return self._contraction() - self.mean_moves()

    def mean_moves(self) -> float:
        """Return the expected squared move of the replicas' mean in a step, over the squared consensus distance."""
        contraction = self._contraction()
        return contraction * (1 - contraction) / self.n  # the replicas draw independently, so their variances add

    def _contraction(self) -> float:
        """Return the expected factor on a replica's deviation from the old mean, and also on the mean square of all."""
        if _hears_all(self):
            return 0.0
        whole, fraction = divmod(self.neighbours, 1)
        own_weight = (1 - fraction) / (whole + 1) + fraction / (whole + 2)
        return (self.n * own_weight - 1) / (self.n - 1)


def _distances(n: int, neighbours: float, stream: np.random.Generator) -> np.ndarray:
    """Draw distinct distances from 1 to n - 1 for each replica, shape (ceil(neighbours) + 1, n).

    The distance 0 is the replica itself. It fills the last row, and the first where a fractional draw is left out.
    """
    # Floyd's sampling without replacement, for all replicas at once: a distance that is taken gives way to the
    # largest one of its draw, which no earlier draw could reach.
    draws = ceil(neighbours)
    largest = np.arange(n - draws, n)
    distances = np.zeros((draws + 1, n), dtype=np.int64)
    distances[:draws] = stream.integers(1, largest[:, None] + 1, size=(draws, n))
    if fraction := neighbours % 1:
        distances[0, stream.random(n) >= fraction] = 0
    for draw in range(1, draws):
        distances[draw, (distances[:draw] == distances[draw]).any(axis=0)] = largest[draw]
    return distances


def _check(name: str, schedule: EpidemicOracle | EpidemicLocal | RandomPull, edges_a_neighbour: float) -> None:
    check_size(name, schedule.n)
    for knob in ("n", "seed"):  # every format can write Python's integers
        object.__setattr__(schedule, knob, whole_number(knob, getattr(schedule, knob)))
    n, s = schedule.n, schedule.neighbours
    if n > 1 and s > n - 1:
        raise bad_value("neighbours", s, f"at most {n - 1}, the other replicas of n = {n}")
    if not _hears_all(schedule):
        check_edges(name, n, n * s * edges_a_neighbour, "n or number of neighbours")


def _hears_all(schedule: EpidemicOracle | EpidemicLocal | RandomPull) -> bool:
    return schedule.neighbours >= schedule.n - 1


def _mean(n: int) -> MixingMatrix:
    return Mean(n) if n > 1 else Identity(1)


def _equal_weights(heard: np.ndarray, counts: np.ndarray) -> Sparse:
    """Return the W whose row i averages the next `counts[i]` replicas of `heard`."""
    n, starts = len(counts), np.concatenate([[0], np.cumsum(counts)])
    return Sparse(csr_array((np.repeat(1 / counts, counts), heard, starts), shape=(n, n)))
