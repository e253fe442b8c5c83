"""Check that the parts of an asynchronous run do not need all replicas to take their steps together."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator

from scipy.sparse import csr_array

from dsgd.algorithms import AdPsgd, DecentLam, Noloco, QgDsgdm, Streaming
from dsgd.errors import KnobError
from dsgd.gossip.strategies import Adaptive, Once, Partial
from dsgd.gradients import WeightDiversity
from dsgd.settings.registry import name_of
from dsgd.settings.rounds import has_pauses
from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers.modifier import Keeps, needs_synchrony
from topologies import Mean
from topologies.schedules import STEPS_CHECKED, gossips

ROUNDING = 1e-12


def _first_matrices(run: RunSpec) -> Iterator[csr_array]:
    """Yield the run's first mixing matrices, except for the exact mean."""
    schedule = gossips(run.topology, 0)[1]
    matrices = (schedule(step) for step in range(min(schedule.period or STEPS_CHECKED, STEPS_CHECKED)))
    return (w.sparse() for w in matrices if not isinstance(w, Mean))


def _is_directed(run: RunSpec) -> bool:
    edges = (w.astype(bool) for w in _first_matrices(run))
    return any((one.astype(int) - one.T).count_nonzero() for one in edges)


# A setting that is no modifier, whether the run has it, what it is, why it cannot work, and what can.
Refusal = tuple[str, Callable[[RunSpec], object], str, str, str]

REFUSED: tuple[Refusal, ...] = (
    ("twins", lambda run: run.twins, "twins", "whose replicas take no common step", "a second run in their place"),
    (
        "gradient",
        lambda run: isinstance(run.gradient, WeightDiversity),
        "weight_diversity",
        "in which no replica sees all others at once",
        "another method",
    ),
)
WITH_PAIRS: tuple[Refusal, ...] = (
    ("topology", _is_directed, "a directed graph", "whose pairs send both ways", "an undirected one"),
    ("all_reduce", lambda run: run.all_reduce, "true", "which averages in pairs on every graph", "false"),
)
WITH_STALENESS: tuple[Refusal, ...] = (
    ("all_reduce", lambda run: run.all_reduce, "true", "whose replicas wait for no all-reduce", "false"),
    (
        "gossip",
        lambda run: type(run.gossip) not in (Once, Partial, Adaptive),
        "one that may take several rounds",
        "which sends one message per turn",
        "once, partial or adaptive",
    ),
    (
        "topology",
        lambda run: has_pauses(run.topology),
        "a schedule with pauses",
        "whose replicas count their own steps",
        "local_steps",
    ),
    (
        "topology",
        lambda run: any(w.min() < -ROUNDING for w in _first_matrices(run)),
        "negative weights",
        "whose delays can make them diverge at any learning rate",
        "other weights, such as metropolis_hastings",
    ),
)


def _why_synchronous(run: RunSpec) -> str:
    """Return the reason why the run's algorithm cannot use stale messages; empty if it can."""
    traits = run.algorithm_traits
    needs = traits.needs
    if not traits.uses_graph or traits.all_reduces or needs.matrix == "complete":
        return "for whose all-reduce all replicas would have to wait"
    if traits.by_edges:
        return "whose messages along single edges must meet their counterparts"
    if needs.every_message or needs.any_links is False or needs.matrix != "any" or needs.sums in ("columns", "both"):
        return "which is correct only if every message counts exactly once"
    if traits.streaming != Streaming():
        return "which delays its messages itself"
    return ""


def check_asynchrony(run: RunSpec) -> None:
    """Raise KnobError for the first setting with which an asynchronous run cannot work."""
    if not run.steps_by_events:
        return
    if isinstance(run.scheme, AdPsgd):
        _check_pairs(run)
    else:
        _check_staleness(run)
    for knob, has, got, why, expected in (*REFUSED, *(WITH_PAIRS if run.max_staleness is None else WITH_STALENESS)):
        if has(run):
            raise KnobError(knob, needs_synchrony(got, why, expected)(run))


def _check_staleness(run: RunSpec) -> None:
    if why := _why_synchronous(run):
        wanted = "no max_staleness, or an algorithm that only mixes, such as consensus or adapt_then_combine"
        raise KnobError("max_staleness", f"got a limit with {name_of(run.scheme)}, {why}; expected {wanted}")
    modifiers.require(run, Keeps.STALENESS, "max_staleness")
    if run.network and isinstance(run.scheme, DecentLam | QgDsgdm | Noloco):
        warnings.warn(
            f"max_staleness: the momentum of {name_of(run.scheme)} includes its gossip, so late messages can drive the "
            "replicas apart at any learning rate; watch consensus_distance, and lower that momentum if it grows",
            stacklevel=1,
        )


def _check_pairs(run: RunSpec) -> None:
    if type(run.scheme) is not AdPsgd:
        got = f"got {type(run.scheme).__name__}, a subclass of ad_psgd, whose events carry no other memory or message"
        raise KnobError("algorithm", f"{got}; expected ad_psgd itself, with a custom gradient method or optimizer")
    modifiers.require(run, Keeps.ASYNCHRONY, "ad_psgd")
