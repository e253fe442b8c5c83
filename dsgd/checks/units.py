"""Check that a run's numbers of steps and its scheduler fit its communication rounds or epochs."""

from __future__ import annotations

import warnings
from collections.abc import Iterable

from dsgd.errors import KnobError
from dsgd.gossip.strategies import Adaptive
from dsgd.metrics import Accuracy, Merging, Metric, TokenLoss
from dsgd.optim.learning_rates import without_warmup
from dsgd.optim.torch_scheduler import OwnScheduler, lacks_interval
from dsgd.result_columns import ALIKE_LENGTHS
from dsgd.settings.length import LENGTHS, round_length
from dsgd.settings.optimizer_state import RESET
from dsgd.settings.rounds import has_pauses
from dsgd.settings.spec import RunSpec


def check_units(run: RunSpec) -> None:
    """Refuse a scheduler whose unit is unknown, and warn of given steps that do not fit the run."""
    _require_interval(run)
    if run.rounds is None:
        _warn_of_drift(run)
    else:
        _warn_of_evaluations(run)
    if isinstance(run.gossip, Adaptive) and run.gossip.start >= run.steps:
        effect = f"adaptive gossip has no effect, since the run has only {run.steps} steps"
        warnings.warn(f"gossip.start: got {run.gossip.start}; {effect}", stacklevel=2)
    if run.optimizer_state == RESET and run.local_steps == 1:
        warnings.warn(
            "optimizer_state: got reset with rounds of one step, so the optimizer remembers nothing, such as momentum; "
            "raise local_steps or local_epochs",
            stacklevel=2,
        )


def warn_of_unequal_lengths(runs: Iterable[RunSpec]) -> None:
    """Warn if whole communication rounds make some runs of a budget much longer than the others."""
    longest: dict[str, float] = {}
    shortest: dict[str, float] = {}
    for run in runs:
        if run.epochs is None and run.tokens is None:
            continue
        budget = f"tokens={run.tokens:g}" if run.epochs is None else f"epochs={run.epochs:g}"
        factor = run.steps / max(1, run._budget_steps)
        longest[budget] = max(factor, longest.get(budget, factor))
        shortest[budget] = min(factor, shortest.get(budget, factor))
    for budget, factor in longest.items():
        if factor > ALIKE_LENGTHS * shortest[budget]:
            warnings.warn(
                f"{budget}: whole communication rounds make some runs {factor / shortest[budget]:.2g} times as long "
                "as others; for equal lengths, give steps that all rounds divide, or set whole_rounds=false",
                stacklevel=1,
            )


def _require_interval(run: RunSpec) -> None:
    """Raise KnobError for a torch scheduler that may be meant per step, or per epoch or round."""
    scheduler = without_warmup(run.learning_rate)
    unit, count = ("epoch", run.epochs) if run.rounds is None else ("round", run.rounds)
    if count in (None, run.steps) or not lacks_interval(scheduler):  # with one step in each, both readings agree
        return
    got = f"got none for {scheduler.kind} in a run of {run.steps:,} steps with {unit}s={count}"
    remedy = f"set learning_rate.interval={unit} or learning_rate.interval=step"
    if isinstance(scheduler, OwnScheduler):
        remedy = f"wrap its function in dsgd.training.per_{unit} or dsgd.training.per_step"
    raise KnobError("learning_rate.interval", f"{got}; expected the unit that the scheduler counts: {remedy}")


def _warn_of_drift(run: RunSpec) -> None:
    """Warn if a run ends inside a round, where the replicas drift apart. Asynchronous ones share no rounds."""
    if run.steps_by_events or run.n == 1 or not run.algorithm_traits.uses_graph:
        return
    if any(map(_accepts_drift, run.metrics)):
        return
    length = round_length(run, run.steps)
    # A run that never mixes trains its replicas apart on purpose, unless the rounding of local epochs has done that.
    if length > run.steps and run.local_epochs is None:
        return
    if run.whole_rounds and run.steps % length:
        _warn_of_last_round(run, length)


def _accepts_drift(metric: Metric) -> bool:
    """True for a metric that measures the effect of the drift, or that is set to leave out the replicas."""
    return isinstance(metric, Merging) or (isinstance(metric, Accuracy | TokenLoss) and not metric.replicas)


def _warn_of_last_round(run: RunSpec, length: int) -> None:
    whole, extra = divmod(run.steps, length)
    nearest = whole + 1 if 2 * extra >= length or not whole else whole
    if has_pauses(run.topology):
        remedy = f"the nearest whole length is steps={nearest * length}"
    else:
        remedy = f"the nearest whole length is rounds={nearest}, or steps={nearest * length}"
    unit = next((name for name in LENGTHS if run._budgets.get(name)), "steps")
    warnings.warn(
        f"{unit}: the run ends inside a communication round, after {extra} of its {length} steps, so the final "
        f"replicas lack their gossip and may score much lower; {remedy}",
        stacklevel=2,
    )


def _warn_of_evaluations(run: RunSpec) -> None:
    every = run.measure_every
    if every < run.steps and every % run.local_steps:
        interval = f"{every} rounds" if every > 1 else "round"
        warnings.warn(
            f"measure_every: got {every}, which counts steps, so evaluations fall inside the rounds of "
            f"{run.local_steps} steps; measure_every={every * run.local_steps} evaluates every {interval}",
            stacklevel=2,
        )
