"""Tune runs that measure `optimum`: by their error, on all examples, and without a margin unless they have noise."""

from __future__ import annotations

from dataclasses import fields, is_dataclass

from dsgd.algorithms import Sparta
from dsgd.algorithms.traits import is_built_in
from dsgd.gossip.compression import Qsgd, RandomK
from dsgd.gossip.links import Reliable
from dsgd.gradients import Plain, Sam, Usam
from dsgd.metrics.optimum import Optimum
from dsgd.result_columns import ERRORS
from dsgd.sweeps.criteria import Compared
from dsgd.training.run import FULL, Run
from topologies.rates import pauses


def names_optimum(score: Compared | None) -> bool:
    """Return True if a score is a column of `optimum`, or the cost of a target on one."""
    return isinstance(score, str) and any(name in score for name in ERRORS)


def measures_optimum(run: object) -> bool:
    """Return True for a run with dsgd's metric `optimum`. A plug-in's metric may have that name, or such columns."""
    return isinstance(run, Run) and any(isinstance(metric, Optimum) for metric in run.metrics)


def has_random_steps(run: Run) -> bool:
    """Return False if the run's settings leave nothing to chance, once its problem, graph and start are drawn."""
    if run.batch_size != FULL or run.gradient_noise or type(run.gradient) not in (Plain, Sam, Usam):
        return True
    if not isinstance(run.links, Reliable) or run.attackers or run.steps_by_events:
        return True
    return pauses(run.topology)[1].period is None or _sends_at_random(run.scheme)


def _sends_at_random(part: object) -> bool:
    """Return True for an algorithm or a compressor that draws its messages, as a custom compressor may."""
    is_custom_compressor = hasattr(part, "compress") and not is_built_in(type(part))
    if is_custom_compressor or isinstance(part, Sparta | RandomK | Qsgd):
        return True
    return is_dataclass(part) and any(_sends_at_random(getattr(part, field.name)) for field in fields(part))
