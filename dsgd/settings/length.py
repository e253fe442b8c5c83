"""The length of a run and of its communication rounds, and the settings that follow from them.

A run with epochs, local epochs, tokens or seconds learns its steps from data and model, when they are first read. So
making, comparing and describing it needs no data set.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from fractions import Fraction
from numbers import Real
from typing import Any

from dsgd.data import NoData
from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.errors import MAX_DIGITS, KnobError, bad_value
from dsgd.learning_task.task import Task, mini_batches
from dsgd.metrics import Accuracy, Consensus, Metric, RunningLoss, TokenLoss
from dsgd.metrics.allowance import steps_for_whole_test
from dsgd.settings.best import criterion_of
from dsgd.settings.rounds import has_pauses
from dsgd.settings.task_defaults import text_file_of
from topologies.arguments import about

COPIED = "_defaulted"  # the attribute of a run with the settings that it has filled in itself
METRICS_BY_EPOCHS: tuple[Metric, ...] = (Consensus(), Accuracy(), RunningLoss())
COUNTED = ("steps", "measure_every", "local_steps")  # the fields that may follow from a budget
BUDGETS = {  # each with the fields that follow from it
    "epochs": ("steps", "measure_every"),
    "seconds": ("steps",),
    "rounds": ("steps", "measure_every"),
    "tokens": ("steps", "measure_every"),
    "local_epochs": ("local_steps",),
}
LENGTHS = ("steps", "epochs", "seconds", "rounds", "tokens")
# Each is a number of steps, and the budgets that stand in its place. A new one replaces the others.
ALTERNATIVES = (LENGTHS, ("local_steps", "local_epochs"))
LIGHT = "light"  # the default of `evaluation`
LIGHT_INTERVALS = 10  # the fewest between light evaluations
USUAL_INTERVAL = 50  # the steps between those of a long run; a stored `measure_every: null` relies on it
DIGITS = 15  # of a float, at most


@dataclass(frozen=True)
class Epoch:
    """One pass of all replicas together over as many examples as the training set has, in `steps`, a fraction."""

    steps: Fraction

    def steps_for(self, epochs: float) -> int:
        """Return the first step after which so many epochs are complete."""
        return math.ceil(Fraction(str(epochs)) * self.steps)  # as it was typed: the float 0.1 is above 1/10

    def after(self, step: int) -> float:
        """Return the epochs that so many steps make."""
        return float(step / self.steps)

    def ends_with(self, step: int, length: int = 1) -> bool:
        """True for step 0, and for the last step of each round of this length that completes an epoch."""
        examples, a_step = self.steps.as_integer_ratio()  # whole numbers are quicker, and every step asks
        return step % length == 0 and step * a_step % examples < length * a_step

    def shortest_for(self, steps: int) -> float:
        """Return the number of epochs with the fewest decimals that takes so many steps."""
        rounded = (math.floor(steps / self.steps * 10**digits) / 10**digits for digits in range(DIGITS))
        return next(epochs for epochs in rounded if self.steps_for(epochs) == steps)


def epoch_of(task: Task, n: int, batch_size: int | None, seed: int) -> Epoch:
    """Return the epoch of a run. With full batches, `batch_size` None, it is one step, and the data stay unread."""
    check_has_examples(task)
    if batch_size is None:
        return Epoch(Fraction(1))
    with about("task"):
        data = task.data.load()
    batches = mini_batches(task, data, n, batch_size, seed)
    return Epoch(Fraction(batches.examples, batches.examples_per_step))


def tokens_per_step(task: Task, n: int, batch_size: int | None, seed: int) -> int:
    """Return the tokens in the mini-batches of all replicas. Raise KnobError unless every step has as many."""
    with about("task"):
        data = task.data.load()
    if data.targets != "positions" or data.label_shape:
        wanted = "steps or epochs, or a text with a label for each token, as task.file and task.labels=each give it"
        raise KnobError("tokens", f"got tokens for a task without such labels; expected {wanted}")
    if data.train.inspected_labels[:, :-1].min(initial=0) == IGNORED:  # the last token of a row may have no successor
        wanted = "steps or epochs, or rows of one length without masked labels"
        raise KnobError(
            "tokens", f"got tokens for padded or masked texts, whose number of tokens varies by step; expected {wanted}"
        )
    context: int = data.train.y.shape[1]
    return mini_batches(task, data, n, batch_size, seed).examples_per_step * context


def local_steps_of(local_epochs: float, task: Task, n: int, batch_size: int | None, seed: int) -> int:
    """Return the steps of so many passes over a shard of the mean size. A pass's last, short mini-batch is a step."""
    if batch_size is None:
        return math.ceil(local_epochs)
    with about("task"):
        data = task.data.load()
    batches = mini_batches(task, data, n, batch_size, seed)
    examples = batches.examples if batches.shards is None else sum(map(len, batches.shards))
    steps_per_pass = math.ceil(Fraction(examples, n * batch_size))
    return Epoch(Fraction(steps_per_pass)).steps_for(local_epochs)


def counted_fields(settings: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the fields that a run with these settings computes, unless they are given."""
    counted = tuple(name for budget, names in BUDGETS.items() if settings.get(budget) is not None for name in names)
    return (*counted, "measure_every") if settings.get("evaluation") == LIGHT else counted


def counted_in(run: Any) -> tuple[str, ...]:
    """Return the fields of a run that its configuration leaves open, unless they are given."""
    counted = counted_fields(run._budgets | {"evaluation": run.evaluation})
    if counted and run.whole_rounds and has_rounds(run):
        return (*counted, "measure_every")
    return counted


def counts_interval(run: Any) -> bool:
    """True if the default of `measure_every` follows from the run's length. Its default metrics add running_loss."""
    return "measure_every" in counted_fields(run._budgets | {"evaluation": run.evaluation})


def has_samples(run: Any) -> bool:
    """True if the run has a metric that a light evaluation limits."""
    return any(isinstance(metric, Accuracy | TokenLoss) for metric in run.metrics)


def exact_columns(run: Any) -> tuple[str, ...]:
    """Return the columns that a light evaluation must not estimate, since they decide something."""
    criteria = [criterion_of(run.keep_best), run.early_stopping.criterion if run.early_stopping else None]
    columns = [criterion.column for criterion in criteria if criterion]
    if columns:  # any evaluation may turn out to be the best one, and then has the run's results
        columns += ["test_loss_mean_model", "validation_loss_mean_model"]
    for metric in run.metrics:
        if isinstance(metric, Accuracy | TokenLoss):
            columns += metric.exact
    return tuple(columns)


def with_exact(metrics: Iterable[Metric], columns: tuple[str, ...]) -> tuple[Metric, ...]:
    """Return the metrics with these columns as their parameter `exact`."""
    return tuple(replace(one, exact=columns) if isinstance(one, Accuracy | TokenLoss) else one for one in metrics)


def _has_light_intervals(run: Any) -> bool:
    """True if the run chooses its own steps for evaluations. A run that they end or select keeps the usual ones."""
    return run.evaluation == LIGHT and not (run.keep_best or run.early_stopping)


def round_length(run: Any, steps: int) -> int:
    """Return the steps of the last communication round in so many. Centralized training counts the same rounds."""
    length: int = run.gossip_every(steps - 1) * run.algorithm_traits.streaming.gossips_in_round
    return max(length, int(run.local_steps))


def rounding_unit(run: Any, steps: int) -> int:
    """Return the length of the rounds to which dsgd fits its own step counts in a run of so many steps; 1 for none."""
    if not run.whole_rounds or run.steps_by_events:
        return 1
    length = round_length(run, steps)
    # Local epochs count each short mini-batch as a step, so their round may exceed a budget of as many epochs.
    has_whole_round = None not in (run.local_epochs, run.epochs) and run.local_epochs <= run.epochs
    if length > steps and not has_whole_round:  # the replicas are meant never to mix
        return 1
    return length


def rounded_up(steps: int, unit: int) -> int:
    """Return the least multiple of `unit` that is at least `steps`."""
    return steps + -steps % unit


def counted_interval(run: Any) -> int:
    """Return the default of `measure_every`. Inside a communication round, the replicas have drifted apart."""
    is_language_run = run.tokens is not None or text_file_of(run.task) is not None
    is_by_steps = run.epochs is None and run.rounds is None and not is_language_run
    if not counts_interval(run) or (is_by_steps and not _has_light_intervals(run)):
        return _in_whole_rounds(run, type(run).measure_every)
    if run.rounds is not None and not is_language_run:
        return int(run.local_steps)
    if _evaluates_each_epoch(run):
        return _in_whole_rounds(run, max(1, round(run.epoch.steps)))
    interval: int = max(1, run.steps // LIGHT_INTERVALS)
    if is_by_steps and interval > USUAL_INTERVAL:
        interval = _long_interval(run, interval)
    length = round_length(run, run.steps)
    if length > run.steps:
        return interval
    return max(1, interval // length) * length


def _long_interval(run: Any, tenth: int) -> int:
    """Stretch the usual interval, up to a tenth of the run, until the averaged model takes the whole test set."""
    has_curves = any(isinstance(metric, Accuracy) and metric.every is None for metric in run.metrics)
    has_mini_batches = run._sampled_batch_size is not None and not isinstance(run.task.data, NoData)
    if not (has_curves and has_mini_batches) or exact_columns(run):
        return USUAL_INTERVAL
    with about("task"):
        data = run.task.data.load()
    held_out = sum(len(split) for split in (data.test, data.validation) if split is not None)
    wanted = steps_for_whole_test(held_out, run.topology.n * run.batch_size)
    return min(rounded_up(wanted, USUAL_INTERVAL), tenth - tenth % USUAL_INTERVAL)


def _in_whole_rounds(run: Any, interval: int) -> int:
    if not (run.whole_rounds and has_rounds(run)):  # reading the steps may load the data
        return interval
    return rounded_up(interval, run._rounding_unit)


def has_rounds(run: Any) -> bool:
    """True if a communication round may have several steps. This loads no data."""
    return run.local_epochs is not None or run.local_steps > 1 or has_pauses(run.topology)


def _evaluates_each_epoch(run: Any) -> bool:
    if run.epochs is None:
        return False
    return bool(run.epochs >= LIGHT_INTERVALS or not _has_light_intervals(run))


def interval_ends(run: Any, every: int | None, step: int) -> bool:
    """True if a step ends an interval of `every` steps; for None one of the run's, which may be an epoch."""
    if every is None and _evaluates_each_epoch(run) and "measure_every" in vars(run)[COPIED]:
        return bool(run.epoch.ends_with(step, run._rounding_unit))
    steps: int = run.measure_every if every is None else every
    return steps > 0 and step % steps == 0


def check_has_examples(task: Task, budget: str = "epochs") -> None:
    """Raise KnobError for a task without training examples, which has no epochs."""
    if isinstance(task.data, NoData):
        raise KnobError(
            budget, f"got epochs for the task no_data, which has no examples; expected {BUDGETS[budget][0]}"
        )


class Counted:
    """A field with a default, which a run may leave unset, and computes by `count(run)` when it is read."""

    def __init__(self, default: int, count: Callable[[Any], int]) -> None:
        self.default, self.count = default, count

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __get__(self, run: Any, owner: type | None = None) -> int:
        return self.default if run is None else vars(run).setdefault(self.name, self.count(run))


def with_one_length(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a run without the steps that follow from a budget.

    Raises:
        KnobError: Two lengths are given, or a budget is no positive number.
    """
    found = dict(settings)
    if found.get("measure_every", 0) is None:
        del found["measure_every"]
    for lengths in ALTERNATIVES:
        count, *budgets = lengths
        given = [name for name in budgets if found.get(name) is not None]
        for name in given:
            amount = _read_budget(name, found[name])
            for other in lengths:
                if other != name and found.get(other) is not None:
                    wanted = "one of the two: leave the other out"
                    raise KnobError(name, f"got {found[name]} beside {other}={found[other]}; expected {wanted}")
            found.pop(count, None)
            found[name] = amount
    return found


def _read_budget(name: str, amount: object) -> float:
    """Return a positive number. 5 and 5.0 are one run, with one key."""
    if isinstance(amount, bool) or not isinstance(amount, Real) or not 0 < float(amount) < math.inf:
        raise bad_value(name, amount, "a number greater than 0")
    if float(amount) >= 10**MAX_DIGITS:  # a configuration could not hold it
        raise bad_value(name, amount, f"a number below 1e{MAX_DIGITS}")
    if float(amount).is_integer():
        return int(float(amount))
    if name in ("rounds", "tokens"):
        raise bad_value(name, amount, "a whole number")
    return float(amount)
