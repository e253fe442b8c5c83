"""Gossip strategies: mix once, partially, several times, or until the replicas are close enough."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING, Protocol

from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.state import When
from dsgd.errors import bad_value, check_least

if TYPE_CHECKING:
    from torch import Tensor


class Mix(Protocol):
    """The mixing function: `mix(p)` is W_t p, and `mix(p, u)` is W_t p + u.

    `mix(p)` returns a new object, except that it may return `p` itself if W_t is the identity.
    """

    def __call__(self, p: Params, plus: Scaled | None = None) -> Params: ...


@dataclass(frozen=True)
class Plan:
    """The gossip of one step: the replicas p become (1 - share) p + share W_t^k p, with k rounds.

    k is `rounds`. With `trace_xi` it is at most that: the last round is the first after which Tr Xi <= trace_xi, or the
    first that does not reduce Tr Xi.
    """

    rounds: int = 1
    share: float = 1.0
    trace_xi: float | None = None

    def __post_init__(self) -> None:
        check_least(self, rounds=1)
        if not 0 <= self.share <= 1:
            raise bad_value("share", self.share, "a number in [0, 1]")
        if self.trace_xi is not None and not 0 < self.trace_xi < float("inf"):
            raise bad_value("trace_xi", self.trace_xi, "a number greater than 0 and finite, or None")


class Gossip(Protocol):
    def plan(self, at: When) -> Plan: ...


@dataclass(frozen=True)
class GossipTraits:
    """The optional attributes of a gossip strategy, with their defaults.

    Args:
        lr_by_row: Its plan reads no learning rate, so runs that differ in theirs may train together.
    """

    lr_by_row: bool = False


@dataclass(frozen=True)
class Once:
    """w_i <- sum_j W_ij w_j."""

    lr_by_row = True

    def plan(self, at: When) -> Plan:
        return ONCE


@dataclass(frozen=True)
class Adaptive:
    """w_i <- (1 - gamma) w_i + gamma sum_j W_ij w_j, gamma = (1 - least) (lr / lr_max)^power + least.

    DSGD-AC: Wang & Johansson 2026, arXiv 2602.02899. As the learning rate falls, replicas stay apart for longer.
    Every round counts as sent, however small gamma is.

    - `power`: the exponent by which gamma follows the learning rate
    - `start`: the step before which gamma is 1; in the paper the end of the warm-up
    - `least`: the smallest gamma
    """

    power: float = 3.0
    start: int = 0
    least: float = 0.0

    def __post_init__(self) -> None:
        if not 0 <= self.power < float("inf"):
            raise bad_value("power", self.power, "at least 0 and finite")
        if self.start < 0:
            raise bad_value("start", self.start, "at least 0 steps")
        if not 0 <= self.least <= 1:
            raise bad_value("least", self.least, "a number in [0, 1], a fraction")

    def plan(self, at: When) -> Plan:
        if at.step < self.start or not at.lr_max:
            return ONCE
        return Plan(share=1 - (1 - self.least) * (1 - (at.lr / at.lr_max) ** self.power))


@dataclass(frozen=True)
class Partial:
    """w_i <- (1 - share) w_i + share sum_j W_ij w_j.

    The consensus step size of Koloskova et al. 2019, arXiv 1902.00340.

    - `share`: the fraction of the way to the weighted mean that a replica moves
    """

    share: float

    lr_by_row = True

    def __post_init__(self) -> None:
        if not 0 < self.share <= 1:
            raise bad_value("share", self.share, "a number in (0, 1]")

    def plan(self, at: When) -> Plan:
        return Plan(share=self.share)


@dataclass(frozen=True)
class Repeated:
    """W_t applied `times` times: the multiple gossip of DFedSAM-MGS, Shi et al. 2023, arXiv 2302.04083.

    All rounds count as sent, even for a matching, whose second round changes nothing.

    - `times`: the number of communication rounds in a gossip step
    """

    times: int

    lr_by_row = True

    def __post_init__(self) -> None:
        check_least(self, times=1)

    def plan(self, at: When) -> Plan:
        return Plan(self.times)


@dataclass(frozen=True)
class Until:
    """W_t applied once, and again until Tr Xi <= `trace_xi`, at most `most` times: Kong et al. 2021, arXiv 2102.04828.

    Tr Xi is that of the mixed replicas. In `adapt_then_combine`, Kong's order, that is the end of the step. In the
    order `consensus` the update follows, and increases it again. The rounds also end if one does not reduce Tr Xi, such
    as the second of a matching: if W_t commutes with its transpose, further ones would not either. If W_t is the
    identity, Tr Xi is not computed. `bytes_sent` counts the rounds, not the averaging by which a real network would
    compute Tr Xi.

    - `trace_xi`: the target for Tr Xi, the squared consensus distance
    - `most`: the most communication rounds in a gossip step
    """

    trace_xi: float
    most: int = 100

    lr_by_row = True

    def __post_init__(self) -> None:
        if not 0 < self.trace_xi < float("inf"):
            raise bad_value("trace_xi", self.trace_xi, "a number greater than 0 and finite")
        check_least(self, most=1)

    def plan(self, at: When) -> Plan:
        return Plan(self.most, trace_xi=self.trace_xi)


@dataclass(frozen=True)
class Phases:
    """Several strategies in sequence: the first until step `starts[0]`, the second until `starts[1]`, and so on.

    - `gossips`: the strategies, in their order
    - `starts`: the rising steps at which the strategies after the first one begin
    """

    gossips: tuple[Gossip, ...]
    starts: tuple[int, ...]

    def __post_init__(self) -> None:
        if len(self.starts) != len(self.gossips) - 1:
            raise bad_value(
                "starts",
                list(self.starts),
                f"{len(self.gossips) - 1} steps: one for each gossip but the first, which starts at 0",
            )
        if any(later <= earlier for earlier, later in pairwise((0, *self.starts))):
            raise bad_value("starts", list(self.starts), "steps that rise, the first above 0")

    def plan(self, at: When) -> Plan:
        return self.gossips[bisect_right(self.starts, at.step)].plan(at)


ONCE = Plan()
LEAST_GAIN = 1e-6  # the relative reduction of Tr Xi that a round needs for another one to follow

GOSSIPS: dict[str, type[Gossip]] = {
    "once": Once,
    "adaptive": Adaptive,
    "partial": Partial,
    "repeated": Repeated,
    "until": Until,
    "phases": Phases,
}


def is_planned(gossip: Gossip) -> bool:
    """True if the rounds of no step depend on what is mixed."""
    return all(map(is_planned, gossip.gossips)) if isinstance(gossip, Phases) else not isinstance(gossip, Until)


def strategies_in(gossip: Gossip) -> list[Gossip]:
    """Return the strategies of all phases."""
    if type(gossip) is not Phases:
        return [gossip]
    return [strategy for phase in gossip.gossips for strategy in strategies_in(phase)]


def gossiped(
    p: Params, plan: Plan, mix: Mix, trace_xi: Callable[[Params], Tensor], plus: Scaled | None = None
) -> tuple[Params, list[int]]:
    """Apply a plan to p, add `plus`, and return the result with the number of rounds for each row.

    `trace_xi(p)` is Tr Xi of each row's ensemble (rows,). Several ensembles may be stacked, each with its own number of
    rounds. The first round mixes `p` itself.
    """
    if plan.trace_xi is None and plan.share == 1:
        mixed = p
        for _ in range(plan.rounds - 1):
            mixed = mix(mixed)
        return mix(mixed, plus), [plan.rounds] * p.rows  # in one pass over memory
    mixed, rounds = _rounds(p, plan, mix, trace_xi)
    if mixed is not p and plan.share != 1:
        mixed = _between(p, mixed, plan.share)
    return mixed if plus is None else mixed + plus, rounds


def _rounds(p: Params, plan: Plan, mix: Mix, trace_xi: Callable[[Params], Tensor]) -> tuple[Params, list[int]]:
    """Return W_t^k p, and k for each row: as many rounds as its ensemble needs."""
    mixed = mix(p)
    if mixed is p:
        return p, [1] * p.rows
    if plan.trace_xi is None:  # the host knows k, and need not wait for a GPU
        for _ in range(plan.rounds - 1):
            mixed = mix(mixed)
        return mixed, [plan.rounds] * p.rows
    rounds = p.matrix.new_ones(p.rows)
    far, before = rounds.bool(), rounds * float("inf")
    for _ in range(plan.rounds - 1):
        now = trace_xi(mixed)
        far &= (now > plan.trace_xi) & (now < (1 - LEAST_GAIN) * before)
        before = now
        if not far.any():
            break
        again = mix(mixed)
        mixed = again if far.all() else p.like(again.matrix.where(far[:, None], mixed.matrix))
        rounds += far
    return mixed, [int(k) for k in rounds.tolist()]


def _between(p: Params, mixed: Params, share: float) -> Params:
    """Return (1 - share) p + share mixed, written into the memory of `mixed`."""
    import torch

    return p.like(torch.lerp(p.matrix, mixed.matrix, share, out=mixed.matrix))
