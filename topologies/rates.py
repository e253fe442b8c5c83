"""The rate at which a schedule brings replicas together, and the messages that it takes.

The spread is the replicas' mean squared distance from their mean. The rate is the largest expected share of it that
gossip alone keeps over a period of T steps, to the power 1 / T; for random matrices T is 1. That share is the 1 - p of
Koloskova et al. 2020, arXiv 2003.10422. For a fixed symmetric W the rate is the square of the SLEM.

The starts have the mean 0, which matters only if the rows of W do not sum to 1: push-sum's error, the sums less the
masses times the mean, is such a vector.
"""

from __future__ import annotations

import math
from typing import Any, Protocol, runtime_checkable

import numpy as np
from scipy.sparse import csr_array, vstack

from topologies.eigenvalues import DENSE, is_normal, second_largest_modulus
from topologies.matrices import Mean, MixingMatrix
from topologies.randomness import generator
from topologies.schedules import Periodic, PostLocal, Schedule, check_schedule
from topologies.spectral import mixing_time
from topologies.sums import sums_of

MOST_DRAWS, MOST_ENTRIES = 1024, 2**22  # in the sample of a random schedule
BATCHES, STUDENT = 8, 2.365  # of the sample, and the factor of a 95 % interval from so many
VANISHED = 1e-8  # if one step leaves less of the distance, the rest is rounding


@runtime_checkable
class KnowsRate(Protocol):
    """A schedule with a closed form of its rate; None where it has none."""

    def spread_kept(self) -> float | None: ...


@runtime_checkable
class KnowsMove(Protocol):
    """A schedule that moves the replicas' mean, with a closed form of the expected squared move over the spread."""

    def mean_moves(self) -> float: ...


def schedule_facts(schedule: Schedule) -> dict[str, Any]:
    """Return the properties of a time-varying topology that `dsgd topology show` prints, by name.

    A schedule without a period is treated as independent draws. For the schedule `post_local`, the values describe the
    steps from its parameter `start` on.

    Args:
        schedule: The schedule of mixing matrices, such as a run's `topology`.

    Returns:
        `n`, `period`, `sums` (those of W that are 1) and `messages_a_step`; `most_heard`, the largest in-degree,
        averaged over gossip steps; `spread_kept`, the fraction of the squared consensus distance that a step keeps;
        `mixing_time`, the number of steps in which the consensus distance shrinks to a quarter, rounded up to whole
        periods; `exact_mean_after`, the steps after which all replicas equal their average; and `mean_moves`, the
        expected squared drift of the average per gossip step, divided by the squared consensus distance. A name that
        ends in `_error` is the half-width of an estimate's 95 % confidence interval, and 0 for an exact value. Values
        are None if they are infinite, unavailable or too expensive.

    >>> from topologies import BaseK, OdEquiDyn, schedule_facts
    >>> schedule_facts(BaseK(25, k=2))["exact_mean_after"], round(schedule_facts(OdEquiDyn(25))["spread_kept"], 12)
    (6, 0.48)
    """
    check_schedule(schedule)
    every, inner = pauses(schedule)
    sums, matrices = sums_of(inner), sample(inner)
    messages = np.array([w.messages for w in matrices])
    exact = _exact_after(matrices) if inner.period and sums == "both" else None
    kept, error = (0.0, 0.0) if exact else _rate(inner, matrices)
    rounds = inner.period or 1
    periods = None if kept is None else mixing_time(kept ** (rounds / 2))
    if kept is not None and error is not None:
        kept, error = kept ** (1 / every), (kept + error) ** (1 / every) - kept ** (1 / every)
    return {
        "n": schedule.n,
        "period": schedule.period,
        "sums": sums,
        "messages_a_step": float(messages.mean()) / every,
        "messages_a_step_error": 0.0 if inner.period else _error(messages.reshape(-1, BATCHES).mean(axis=0)) / every,
        "most_heard": float(np.mean([_most_heard(w) for w in matrices])),
        "spread_kept": kept,
        "spread_kept_error": error,
        "mixing_time": None if periods is None else 0 if schedule.n == 1 else periods * rounds * every,
        "exact_mean_after": exact and exact * every,
        "mean_moves": inner.mean_moves() if isinstance(inner, KnowsMove) else None if sums == "rows" else 0.0,
    }


def pauses(schedule: Schedule) -> tuple[int, Schedule]:
    """Return the steps from one gossip to the next in the long run, and the schedule of these gossips alone."""
    every = 1
    while isinstance(schedule, Periodic | PostLocal):
        every, schedule = every * schedule.every, schedule.inner
    return every, schedule


def sample(schedule: Schedule) -> list[MixingMatrix]:
    """Return the matrices of a period, or the first ones of a schedule without one: the larger, the fewer."""
    draws = min(MOST_DRAWS, MOST_ENTRIES // (schedule.n + schedule(0).messages))
    return [schedule(step) for step in range(schedule.period or BATCHES * max(1, draws // BATCHES))]


def _rate(schedule: Schedule, matrices: list[MixingMatrix]) -> tuple[float, float] | tuple[None, None]:
    """Return the rate of a schedule without pauses, and its error."""
    if isinstance(schedule, KnowsRate) and (kept := schedule.spread_kept()) is not None:
        return kept, 0.0
    small, doubly = schedule.n <= DENSE, sums_of(schedule) == "both"
    if schedule.period and small:
        return _of_period(matrices), 0.0
    if schedule.period == 1 and doubly:
        w = matrices[0].sparse()
        normal = is_normal(w)  # W^T W may be far denser than W
        second = second_largest_modulus(w if normal else csr_array(w.T @ w))
        return (None, None) if second is None else (second**2 if normal else second, 0.0)
    return _estimate(matrices, doubly) if not schedule.period and (small or doubly) else (None, None)


def _of_period(matrices: list[MixingMatrix]) -> float:
    """Return ||(I - J) W_T ... W_1 (I - J)||_2^(2 / T). Scaling in each step keeps a small product above rounding."""
    x, logarithm = _centring(matrices[0].n), 0.0
    for w in matrices:
        x = _deviations(w, x)
        if (length := float(np.linalg.norm(x))) < VANISHED:
            return 0.0
        x, logarithm = x / length, logarithm + math.log(length)
    kept = math.exp(2 * (logarithm + math.log(np.linalg.norm(x, 2))) / len(matrices))
    return 1.0 if abs(kept - 1) < 1e-13 else kept


def _estimate(matrices: list[MixingMatrix], doubly: bool) -> tuple[float, float]:
    """Return the largest eigenvalue of the sample's mean of W^T (I - J) W, and its error.

    The largest eigenvalue of a mean is too large, and more so for a batch than for the whole sample. So the error is
    that difference, and the interval from the batches' scatter.
    """

    def largest(some: list[MixingMatrix]) -> float:
        n, stacked = some[0].n, csr_array(vstack([w.sparse() for w in some]))
        squares = csr_array(stacked.T @ stacked / len(some))
        if doubly:  # then `squares` is a symmetric mixing matrix, and may be large
            return second_largest_modulus(squares) or 0.0
        columns = np.array([w.sparse().sum(axis=0) for w in some])
        spreads = squares.toarray() - columns.T @ columns / (n * len(some))
        return float(np.linalg.eigvalsh(_centring(n) @ spreads @ _centring(n))[-1])

    kept, batches = largest(matrices), np.array([largest(matrices[k::BATCHES]) for k in range(BATCHES)])
    return kept, abs(float(batches.mean()) - kept) + _error(batches)


def _exact_after(matrices: list[MixingMatrix]) -> int | None:
    """Return the number of these steps after which random replicas are equal; None if they are not."""
    x = generator(0, "exact mean").standard_normal((matrices[0].n, 4))
    for steps, w in enumerate(matrices, 1):
        x = _deviations(w, x / np.linalg.norm(x))
        if np.linalg.norm(x) < VANISHED:
            return steps
    return None


def _deviations(w: MixingMatrix, x: np.ndarray) -> np.ndarray:
    """Return (I - J) W x."""
    mixed = np.zeros_like(x) if isinstance(w, Mean) else w.sparse() @ x
    return np.asarray(mixed - mixed.mean(axis=0))


def _centring(n: int) -> np.ndarray:
    return np.eye(n) - 1 / n


def _most_heard(w: MixingMatrix) -> int:
    if isinstance(w, Mean):
        return w.n - 1
    receivers, senders = w.sparse().nonzero()
    return int(np.bincount(receivers[receivers != senders]).max(initial=0))


def _error(batches: np.ndarray) -> float:
    return STUDENT * float(batches.std(ddof=1)) / math.sqrt(BATCHES)
