"""The Base-(k+1) graph: the exact mean of any number of replicas after finitely many steps with few neighbours.

Takezawa, Sato, Bao, Niwa and Yamada 2023, "Beyond exponential graph", arXiv 2305.11420. A step is planned as a few
moves of some numbers each, so the period is known without a matrix, and a matrix costs only its entries.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate, cycle, pairwise

import numpy as np
from scipy.sparse import csr_array

from topologies.arguments import whole_number
from topologies.matrices import Identity, Mean, MixingMatrix, Sparse
from topologies.sizes import check_edges, check_size
from topologies.weights import fill_diagonal

Edges = tuple[np.ndarray, np.ndarray, float]  # the two ends of each edge, and the weight of all


@dataclass(frozen=True)
class BaseK:
    """Reach the exact mean of any n replicas in one period, with at most `k` neighbours per step: Base-(k+1).

    Every W_t is symmetric, and the period has at most 2 log_(k+1) n + 2 steps. If n is a product of factors up to
    k + 1, each step averages groups of one factor's size. Takezawa et al. 2023, arXiv 2305.11420.

    - `k`: the most neighbours of a replica in one step

    >>> schedule, x = BaseK(5, k=2), np.arange(5.0)
    >>> for step in range(schedule.period):
    ...     x = schedule(step).sparse() @ x
    >>> schedule.period, x.round(12).tolist()
    (3, [2.0, 2.0, 2.0, 2.0, 2.0])
    """

    n: int
    k: int = 1

    def __post_init__(self) -> None:
        check_size("base_k", self.n)
        object.__setattr__(self, "n", whole_number("n", self.n))
        object.__setattr__(self, "k", whole_number("k", self.k, least=1))
        if self.k < self.n - 1:
            check_edges("base_k", self.n, self.n * self.k / 2, "n or k")

    @property
    def period(self) -> int:
        return 1 if self.k >= self.n - 1 else len(_plan(self.n, self.k + 1))

    def __call__(self, step: int) -> MixingMatrix:
        if self.k >= self.n - 1:
            return Mean(self.n) if self.n > 1 else Identity(1)
        return _matrix(self.n, self.k + 1, step % self.period)


@dataclass(frozen=True)
class _Average:
    """The replicas of a `block` average in groups of `size`, whose members are `stride` apart."""

    block: range
    size: int
    stride: int

    def edges(self) -> list[Edges]:
        groups = _numbers(self.block).reshape(-1, self.size, self.stride)
        return [_within(groups.swapaxes(1, 2).reshape(-1, self.size))]


@dataclass(frozen=True)
class _Exchange:
    """Each replica of the `later` blocks pairs with one in every `part` of a `block`.

    The weight gives each part the mean of this and the later blocks. The replicas of a later block stay equal. Those
    without a partner average in groups of `base`.
    """

    block: range
    part: int
    later: list[range]
    base: int

    def edges(self) -> list[Edges]:
        parts = _numbers(self.block).reshape(-1, self.part)
        later = np.concatenate([_numbers(block) for block in reversed(self.later)])
        partners, free = parts[:, ::-1][:, : len(later)].ravel(), parts[:, : -len(later)].ravel()
        pairs = partners, np.tile(later, len(parts)), self.part / (len(self.block) + len(later))
        groups, rest = np.split(free, [len(free) - len(free) % self.base])
        return [pairs, _within(groups.reshape(-1, self.base)), *([_within(rest[None])] if len(rest) else [])]


@dataclass(frozen=True)
class _Step:
    """Moves on separate replicas among the first `width`. Every further `width` replicas make the same ones."""

    width: int
    moves: list[_Average | _Exchange]


@lru_cache(maxsize=64)
def _plan(n: int, base: int) -> list[_Step]:
    """Return the shorter of two periods: that of n without its small factors, and then these; or the simple one."""
    factors, rest = list[int](), n
    for factor in range(base, 1, -1):
        while rest % factor == 0:
            factors.insert(0, factor)
            rest //= factor
    by_factors = [_Step(n, [move]) for move in _by_digits(range(n), factors, stride=rest)]
    if rest == 1:
        return by_factors
    return min(_simple(rest, base) + by_factors, _simple(n, base), key=len)


def _simple(n: int, base: int) -> list[_Step]:
    """Return the paper's Simple Base-(k+1) graph, for an n that has a prime factor above the base.

    Each digit of n stands for a block of `digit` parts of base^power replicas. All blocks average within. Then, largest
    first, each exchanges with the later ones, and its parts average within again. A block that has its mean goes on
    averaging: that changes nothing in gossip alone, but mixes the gradients that come meanwhile.
    """
    digits = [(power, n // base**power % base) for power in range(n.bit_length(), -1, -1)]
    digits = [(power, digit) for power, digit in digits if digit]
    starts = [0, *accumulate(digit * base**power for power, digit in digits)]
    blocks = [range(*ends) for ends in pairwise(starts)]
    alone = digits[0][0] + (digits[0][1] > 1)  # the steps after which every block has its own mean

    steps = [_Step(n, []) for _ in range(alone + 1 + digits[0][0])]
    for turn, (block, (power, digit)) in enumerate(zip(blocks, digits, strict=True)):
        whole = _by_digits(block, [digit] * (digit > 1) + [base] * power)
        parts = _by_digits(block, [base] * power) or whole
        later = blocks[turn + 1 :]
        if later:
            steps[alone + turn].moves.append(_Exchange(block, base**power, later, base))
        after = steps[alone + turn + bool(later) :]
        for step, move in [*zip(steps[:alone], cycle(whole)), *zip(after, cycle(parts))]:
            step.moves.append(move)
    return steps


def _by_digits(block: range, sizes: list[int], stride: int = 1) -> list[_Average]:
    """Number the replicas in the mixed radix `sizes`, and average over one digit after another."""
    moves = []
    for size in sizes:
        moves.append(_Average(block, size, stride))
        stride *= size
    return moves


@lru_cache(maxsize=64)  # more than any period: mixers know a prepared matrix by its identity
def _matrix(n: int, base: int, phase: int) -> Sparse:
    step = _plan(n, base)[phase]
    copies = np.arange(0, n, step.width)[:, None]
    edges = [one for move in step.moves for one in move.edges()]
    i, j = ((copies + np.concatenate([one[end] for one in edges])).ravel() for end in (0, 1))
    weights = np.tile(np.concatenate([np.full(len(ends), weight) for ends, _, weight in edges]), 2 * len(copies))
    between = csr_array((weights, (np.concatenate([i, j]), np.concatenate([j, i]))), shape=(n, n))
    return Sparse(fill_diagonal(between, between.data))


def _within(groups: np.ndarray) -> Edges:
    """Return the edges by which each row of `groups` (groups, size) takes its mean."""
    first, second = np.triu_indices(groups.shape[1], 1)
    return groups[:, first].ravel(), groups[:, second].ravel(), 1 / groups.shape[1]


def _numbers(block: range) -> np.ndarray:
    return np.arange(block.start, block.stop)
