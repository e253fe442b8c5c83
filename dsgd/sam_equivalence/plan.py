"""The runs that measure the equivalence: the user's run for each seed and batch, with twins, metrics and rivals."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, fields, is_dataclass, replace
from functools import cached_property
from numbers import Integral, Real
from typing import Any, Literal, get_args

from dsgd.algorithms import Centralized
from dsgd.analysis.keys import Key
from dsgd.analysis.names import with_names
from dsgd.checks.constraints.baseline import is_sharded, why_no_baseline
from dsgd.data import Iid
from dsgd.declarations import declared
from dsgd.errors import KnobError, bad_value
from dsgd.gradients.gradient import GradientTraits
from dsgd.metrics import Accuracy, Consensus, Equivalence, Explained, GradientNoise, Metric, StabilityEdge
from dsgd.optim.learning_rates import LearningRate, Warmup, without_warmup
from dsgd.optim.lr_scaling import LrScaling, ScaledSchedule
from dsgd.sam_equivalence.rivals import centralized_run, steps_by_plain_sgd, twin_is_centralized
from dsgd.storage.run_count import check_run_count
from dsgd.training.run import FULL, Run, twin_names

Rate = Literal["fixed", "scaled", "sqrt"]
Total = int | str  # a total batch in examples, or "full"

CENTRALIZED, ANTITHETIC, BASELINE = "centralized", "antithetic_rotation", "spectral_sam"
MOST_LANCZOS_STEPS = 48
# Of the sharpness's residual. The error is mostly far smaller, but a start vector that is nearly orthogonal to the top
# eigenvector lets the iteration pause at the second eigenvalue.
TOLERANCE = 0.002
LR_FACTORS = (0.5, 1.0, 2.0)
RULES = {"scaled": "linear", "sqrt": "sqrt"}  # the rule of `lr_scaling` for each `rate` but "fixed"
CURVE_POINTS = 10  # at least, after step 0
# The test examples of a curve's point. A longer run can afford more of them.
CURVE_EXAMPLES, CURVE_EXAMPLES_PER_STEP = 500, 2


@dataclass(frozen=True)
class Plan:
    """A run and the measurements that are asked of it; `dsgd.equivalence` describes most arguments.

    Args:
        base_total: The total batch size at which `rate` leaves the learning rate as it is; by default the run's.
        measures_ends: Plan the runs of a folder from dsgd 0.7, which compare the gradients at the ends of the
            intervals, and always have the antithetic twin and the shrunken deviations.
    """

    run: Run
    seeds: int = 5
    batches: tuple[int, ...] = ()
    rate: Rate = "fixed"
    points: int | None = None
    examples: int = 256
    orders: bool = False
    borrow_preconditioner: bool = False
    baseline: bool | None = False
    lr_factors: tuple[float, ...] = ()
    base_total: int | None = None
    measures_ends: bool = False

    def __post_init__(self) -> None:
        if not isinstance(self.run, Run):
            raise KnobError("run", f"got an object of type {type(self.run).__name__}; expected a dsgd.Run")
        for name, least in (("seeds", 1), ("points", 0), ("examples", 2)):
            value = self.intervals if name == "points" else getattr(self, name)
            if not _is_whole(value) or value < least:
                raise bad_value(name, value, f"a whole number, at least {least}")
        if self.orders and not self.intervals:
            raise bad_value("points", 0, "at least 1: the orders are those of the gradients at these points")
        if self.rate not in get_args(Rate):
            raise bad_value("rate", self.rate, "fixed, scaled or sqrt")
        if self.run.topology.n < 2:
            raise bad_value("topology.n", self.run.n, "at least 2: a single replica is centralized training")
        if getattr(without_warmup(self.run.learning_rate), "lr", None) == 0:
            raise bad_value("lr", 0, "a number greater than 0: pure gossip trains no model to compare")
        if isinstance(self.run.scheme, Centralized):
            knob = "gradient" if declared(GradientTraits, self.run.gradient).centralized else "algorithm"
            raise KnobError(knob, "got centralized training; expected replicas that gossip: dsgd adds the twins")
        for factor in self.lr_factors:
            is_number = isinstance(factor, Real) and not isinstance(factor, bool)
            if not is_number or not 0 < factor < math.inf:
                raise bad_value("lr_factors", factor, "factors on the learning rate that are greater than 0")
        self._check_batches()

    def _check_batches(self) -> None:
        n = self.run.n
        for total in self.batches:
            if not _is_whole(total) or total < n or total % n:
                raise bad_value("batches", total, f"a multiple of {n}: a total over the run's {n} replicas")
        if len(set(self.batches)) < len(self.batches):
            raise bad_value("batches", list(self.batches), "each total once")
        if self.rate == "fixed":
            return
        if not self.batches:
            raise KnobError(
                "rate", f"got {self.rate} without batches; expected the totals that the learning rate is scaled to"
            )
        if self.run.batch_size == FULL:
            raise KnobError("rate", f"got {self.rate} with batch_size full; expected the batch_size that lr belongs to")
        if self.run.lr_scaling is not None:
            raise KnobError("rate", f"got {self.rate} for a run with lr_scaling; expected one of the two")

    @property
    def own_total(self) -> Total:
        """Return the total batch of the run as it was given."""
        return FULL if self.run.batch_size == FULL else int(self.run.batch_size) * self.run.n

    @property
    def intervals(self) -> int:
        """Return the number of equal parts of the training, each with one comparison of the gradients."""
        if self.points is not None:
            return self.points
        return 4 if self.batches or self.measures_ends else 2

    @cached_property
    def every(self) -> int:
        """Return the steps between two measurements of the sharpness; 0 if it is measured only at the end."""
        if not self.intervals:
            return 0
        every, between = math.ceil(self.run.steps / self.intervals), self.run.gossip_every(self.run.steps - 1)
        # Right after a rare gossip the spread is at its least, or gone. One step fewer visits other phases.
        return every - 1 if between > 1 and every % between == 0 else every

    @property
    def steps(self) -> list[int]:
        """Return the steps after which the gradients are compared: the middles of the intervals.

        At their ends, the last step's learning rate would stand for a whole interval, and a decay has made it 0.
        """
        total = self.run.steps
        if self.measures_ends:
            return [*range(self.every, total, self.every), total]
        steps = set()
        for interval in range(self.intervals):
            middle = math.floor((interval + 0.5) * total / self.intervals + 0.5)
            # The replicas drift apart during a round of local steps. Its middle stands for it, or its two in turn.
            between = self.run.gossip_every(min(middle, total - 1))
            if between < total:
                middle += (between - interval % 2) // 2 - middle % between
            steps.add(min(max(1, middle), total))
        return sorted(steps)

    @property
    def decays(self) -> bool:
        """True if the last step has less than the largest learning rate."""
        last = self.run.when(self.run.steps - 1)
        return last.lr < last.lr_max

    @property
    def wants_baseline(self) -> bool:
        """True if the SAM baseline is trained wherever it is supported. It pools the shards of non-IID data."""
        if self.baseline is not None:
            return self.baseline
        return self.measures_ends or not is_sharded(self.run)

    @property
    def curve_examples(self) -> int:
        """Return the most test examples of a point of the curves."""
        return max(CURVE_EXAMPLES, CURVE_EXAMPLES_PER_STEP * self.run.steps)

    @property
    def sam_twin(self) -> str:
        """Return the SAM twin. Two deviations can only be kept or swapped, so their rotation would be D-SGD itself."""
        return "rotated" if self.run.n > 2 else "average_direction_sam"

    @cached_property
    def runs(self) -> dict[Total, list[Run]]:
        """Return the runs of each total batch, ascending, one for each seed. The second twin is the SAM twin."""
        sam = self.sam_twin
        changes: dict[str, Any] = {"twins": [CENTRALIZED, sam], "fair_twins": True, "snapshot_every": 0}
        changes |= {"keep_best": ""}  # the run's metrics give way to these
        changes |= {"early_stopping": None} if self.run.early_stopping else {}  # all seeds need the same steps
        changes |= {"steps": self.run.steps, "learning_rate": self.run._unscaled_rates}  # epochs differ with the batch
        changes |= {"local_steps": self.run.local_steps}  # and so do local epochs
        changes |= {"borrow_preconditioner": self.borrow_preconditioner or self.run.borrow_preconditioner}
        ours = replace(self.run, metrics=self._metrics(), **changes)
        run = replace(ours, twins=(*ours.twins, *(twin for twin in self.run.twins if twin not in ours.twins)))
        arms = {int(total): self._with_batch(run, int(total)) for total in sorted(self.batches)}
        seeds = range(run.seed, run.seed + self.seeds)
        by_total: dict[Any, Run] = arms or {self.own_total: run}
        for total, arm in by_total.items():
            more = []
            if sam == "rotated" and (self.orders or self.measures_ends):
                more.append(ANTITHETIC)
            if self.wants_baseline and not why_no_baseline(arm):
                more.append(BASELINE)
            twins: Any = (*arm.twins, *(name for name in more if name not in twin_names(arm.twins)))
            by_total[total] = replace(arm, twins=twins)
        return {total: [replace(arm, seed=seed) for seed in seeds] for total, arm in by_total.items()}

    @cached_property
    def rivals(self) -> dict[Total, dict[float, list[Run]]]:
        """Return the centralized runs of each total batch, by the factor on the learning rate, one for each seed."""
        factors = {float(f"{float(factor):g}") for factor in self.lr_factors}  # as their names spell them
        if twin_is_centralized(self.run):
            factors.discard(1.0)
        elif factors:
            factors.add(1.0)
        rivals: dict[Total, dict[float, list[Run]]] = {total: {} for total in self.runs}
        for total, seeded in self.runs.items():
            for factor in sorted(factors):
                rival = _rival(seeded[0], factor, self.measures_ends)
                rivals[total][factor] = [replace(rival, seed=run.seed) for run in seeded]
        return rivals

    @property
    def first(self) -> Run:
        """Return the run of the first seed at the smallest batch size."""
        return next(iter(self.runs.values()))[0]

    def _metrics(self) -> tuple[Metric, ...]:
        """Return the metrics of the D-SGD runs. The twins that no figure draws are evaluated only at the end."""
        accuracy = Accuracy(
            every=max(1, self.run.steps // CURVE_POINTS),
            replicas=False,
            sample=self.curve_examples,
            only_sample=True,
            final_twins=(ANTITHETIC, BASELINE),
            each_example=True,
        )
        sharpness = StabilityEdge(
            self.examples,
            MOST_LANCZOS_STEPS,
            replicas=False,
            every=self.every,
            twins=True,
            tolerance=TOLERANCE,
            final_twins=(ANTITHETIC,),
            fixed_scale=True,
        )
        metrics: list[Metric] = [Consensus(every=self.every), accuracy]
        if not self.intervals:
            return (*metrics, sharpness)
        if not self.measures_ends:  # an untrained model's eigenvalue is the slowest to find, and decides nothing
            ends = (*range(self.every, self.run.steps, self.every), self.run.steps)
            sharpness = replace(sharpness, every=0, only_at=ends)
            if self.batches or self.intervals <= 2:  # no figure draws the twins' sharpness during such a training
                sharpness = replace(sharpness, final_twins=(CENTRALIZED, self.sam_twin, ANTITHETIC, BASELINE))

        when: dict[str, Any] = {"every": self.every} if self.measures_ends else {"only_at": tuple(self.steps)}
        shrink_at = halfway(self.steps, self.run.steps) if self.orders or self.measures_ends else None
        metrics += [Explained(self.examples, shrink_at=shrink_at, **when), sharpness]
        if self.orders:
            metrics.append(Equivalence(probe_size=self.examples, every=self.every, trace_kinks=True))
        if steps_by_plain_sgd(self.run) and (self.measures_ends or isinstance(self.run.task.partition, Iid)):
            metrics.append(GradientNoise(self.examples, twin=CENTRALIZED, **when))  # for centralized SGD's regulariser
        return tuple(metrics)

    def _with_batch(self, run: Run, total: int) -> Run:
        run = replace(run, batch_size=total // run.n)
        if self.rate == "fixed":
            return run
        base = int(self.base_total or self.own_total)
        return replace(run, lr_scaling=LrScaling(RULES[self.rate], base_total_batch_size=base))


def _rival(run: Run, factor: float, measures_ends: bool) -> Run:
    """Return centralized training at a multiple of a planned run's learning rate, with its final evaluation."""
    accuracy = next(metric for metric in run.metrics if isinstance(metric, Accuracy))
    sharpness = next(metric for metric in run.metrics if isinstance(metric, StabilityEdge))
    accuracy = replace(accuracy, final_twins=())
    sharpness = replace(sharpness, every=0, twins=False, final_twins=(), only_at=(), training_mode=measures_ends)
    if factor == 1:  # the figures draw this rival's curves
        return replace(centralized_run(run), metrics=(accuracy, sharpness))

    rival = replace(centralized_run(run), metrics=(replace(accuracy, every=0, only_sample=False), sharpness))
    try:
        return replace(rival, learning_rate=_scaled(run.learning_rate, factor, run.steps))
    except KnobError:  # this form suits every schedule, but no configuration file can spell it
        changes: dict[str, Any] = {"learning_rate": ScaledSchedule(run.learning_rate, factor * run._lr_factor)}
        if run.lr_scaling:
            changes["lr_scaling"] = None
        return replace(rival, **changes)


def plans_of(runs: Run | Mapping[Key, Run], **options: Any) -> dict[Key, Plan]:
    """Return a plan for each setting of a sweep. A single run has the empty key."""
    if not isinstance(runs, Mapping):
        runs = {Key(): runs}
    if not runs or not all(isinstance(key, Key) for key in runs):
        raise KnobError("run", f"got a mapping with the keys {[*runs]}; expected a dsgd.Run, or the runs of dsgd.grid")
    swept = {name for key in runs for name, _ in key.settings}
    if "seed" in swept:
        raise KnobError("seed", "got several values; expected the first seed: --seeds (seeds=) sets their number")
    if options["batches"] and swept & {"batch", "batch_size"}:
        raise KnobError("batches", "got total batch sizes and a sweep over the batch size; expected one of the two")
    plans: dict[Key, Plan] = {}
    base_total = _common_base([*runs.values()]) if options["batches"] else None
    for key, run in with_names(runs).items():
        with naming(key):
            plan = Plan(run, base_total=base_total, **options)
            sizes = {"seeds": plan.seeds, "batches": len(plan.batches) or 1, "lr_factors": len({1, *plan.lr_factors})}
            check_run_count({"run": len(runs), **sizes})
            _ = plan.runs  # a setting may refuse twins
        plans[key] = plan
    try:
        for plan in plans.values():
            _ = plan.rivals
    except (ValueError, AssertionError) as error:  # a user's component may insist on gossip
        warnings.warn(f"lr_factors: no centralized runs are trained, since the run refuses them: {error}", stacklevel=2)
        return {key: replace(plan, lr_factors=()) for key, plan in plans.items()}
    return plans


def _common_base(runs: Sequence[Run]) -> int | None:
    """Return the total batch size to which `lr` belongs in a whole sweep; None if each run has its own.

    With each run's own base, a sweep over n would change the learning rate. Raise KnobError if it changes the steps.
    """
    by_total: dict[int, list[Run]] = {}
    for run in runs:
        if isinstance(run, Run) and run.batch_size != FULL:
            by_total.setdefault(int(run.batch_size) * run.n, []).append(run)
    if len(by_total) < 2:
        return None
    first, *others = by_total.values()
    for budget in ("epochs", "tokens"):
        if first[0]._budgets[budget] and any(other[0].steps != first[0].steps for other in others):
            raise KnobError(budget, "got other numbers of steps for each n at one total batch size; expected steps")
    rates = [run.learning_rate for run in first]
    # Rates that differ with n, as after a tuning, belong to their own runs.
    is_crossed = all([run.learning_rate for run in other] == rates for other in others)
    return min(by_total) if is_crossed else None


@contextmanager
def naming(key: Key) -> Iterator[None]:
    """Add to a refusal which setting of the sweep has caused it."""
    try:
        yield
    except KnobError as error:
        if not key.settings:
            raise
        raise KnobError(error.knob, f"{error.sentence} (at {key})") from error


def halfway(steps: Sequence[int], total: int) -> int:
    """Return the one of these steps that is nearest to the middle of a training of `total` steps."""
    return min(steps, key=lambda step: abs(2 * step - total))


def _is_whole(value: object) -> bool:
    return isinstance(value, Integral) and not isinstance(value, bool)


def _scaled(schedule: LearningRate, factor: float, steps: int) -> LearningRate:
    """Return the schedule times a factor. Raise KnobError if its `lr` does not scale all of its rates."""
    if isinstance(schedule, Warmup):
        return replace(schedule, schedule=_scaled(schedule.schedule, factor, steps))
    given: Any = schedule
    if is_dataclass(schedule) and "lr" in {f.name for f in fields(given)}:
        scaled: LearningRate = replace(given, lr=given.lr * factor)
        some = {*range(0, steps, max(1, steps // 100)), steps - 1}
        if all(math.isclose(scaled.at(step, steps), factor * schedule.at(step, steps)) for step in some):
            return scaled
    raise KnobError("rate", "got scaled, but the learning_rate has no lr that scales all of its rates; expected fixed")
