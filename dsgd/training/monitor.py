"""All that happens to one run between its steps: evaluations, snapshots, checkpoints, and the result."""

from __future__ import annotations

import math
from bdb import BdbQuit
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING

from dsgd.algorithms.traits import is_built_in
from dsgd.declarations import declared
from dsgd.ensemble.gauges import GAUGES, logged_in
from dsgd.ensemble.params import finite
from dsgd.ensemble.state import World
from dsgd.errors import Diverged, UserError, diverged
from dsgd.introspection.user_frames import is_of_pass
from dsgd.metrics import Metric, Snapshot, Values
from dsgd.metrics.gauges import Logged
from dsgd.metrics.metric import MetricTraits, StackSnapshot, listed_steps
from dsgd.metrics.peers import by_workers
from dsgd.settings.registry import name_of
from dsgd.settings.spec import progress_columns
from dsgd.stepping import modifiers
from dsgd.storage.snapshots import own_leaves
from dsgd.training.checkpoint_schedule import CheckpointSchedule, in_any_worker
from dsgd.training.evaluation.measuring import columns_of, own_snapshot, whole_snapshot
from dsgd.training.evaluation.metric_check import refusal, try_metrics, untried
from dsgd.training.gathering import (
    check_same_gauges,
    gather_parameters,
    gather_state,
    gathered,
    local_state,
    own_parameters,
    own_state,
)
from dsgd.training.hooks import HOOKS
from dsgd.training.observers import Keeper, KeeperTraits, Observer, complete
from dsgd.training.replicas import check_replicas
from dsgd.training.results.result import Result
from dsgd.training.results.trained_model import final_record
from dsgd.training.results.trained_twins import twin_leaves
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation

if TYPE_CHECKING:
    from torch import Tensor

NOT_KEPT = "no_checkpoint"  # the event of a run that trains on without checkpoints
STOPPED_EARLY = "stopped_early"  # the event before the last evaluation of such a run
TRAINED = "The training is complete: the attribute `result` of this error has the replicas."


class StackMeasurement:
    """The values of the metrics with `of_stack` at one step. The first run that needs one measures it for all runs."""

    def __init__(self, simulations: Sequence[Simulation], world: World) -> None:
        self.simulations, self.world = simulations, world
        self._values: dict[int, list[Values]] = {}  # by the metric's index in the run

    @cached_property
    def _params(self) -> Tensor:
        return self.world.ensemble.params.matrix.unflatten(0, (len(self.simulations), -1))

    @cached_property
    def finite(self) -> list[bool]:
        """Return for each run whether the sum of its parameters is finite."""
        return [*map(math.isfinite, self._params.sum(dim=(1, 2)).tolist())]

    def values(self, index: int, place: int) -> Values:
        """Return the columns of the metric with this index, for the finite run at `place`."""
        if index not in self._values:
            run, step, params = self.simulations[0].run, self.world.step, self._params
            if not all(self.finite):  # a loss may refuse NaN
                params = params.nan_to_num(0.0, 0.0, 0.0)
            stack = StackSnapshot(step, params, [simulation.problem for simulation in self.simulations])
            metric = run.metrics[index]
            of_stack = declared(MetricTraits, metric).of_stack
            assert of_stack
            self._values[index] = _measured(run, metric, partial(of_stack, stack), step)
        return self._values[index][place]


class Monitor:
    """Evaluates and saves one run, and calls its hooks.

    Every worker calls each method, since most of them gather rows. Only the first worker has a history.
    `place` is the run's position in its stack. A method that gets the `stack` takes the values of metrics from it.
    """

    def __init__(
        self, simulation: Simulation, observers: Iterable[Observer] = (), keeper: Keeper | None = None, place: int = 0
    ) -> None:
        self.place = place
        self.simulation = simulation
        self.run = simulation.run
        self.communicator = simulation.communicator
        self.observers = complete(observers)
        self.keeper = keeper
        self.keep_own_result = declared(KeeperTraits, keeper).keep_own_result
        self.state_of = partial(own_state if self.keep_own_result else gather_state, simulation)
        self.parameters_of = partial(own_parameters if self.keep_own_result else gather_parameters, simulation)
        self.hooks = [hook(simulation, self.observers, self.parameters_of) for hook in HOOKS]
        self.asked_before_step = [hook for hook in self.hooks if hook.may_end_before_step]
        self.asked_at_row = [hook for hook in self.hooks if hook.may_end_at_row]
        self.is_modified = bool(modifiers.active(self.run))
        self.stack_metrics: dict[int, int] = {}  # by the id of each metric that the stack measures, its index
        if simulation.holds_all and not self.is_modified and not self.run.twins:
            metrics = enumerate(self.run.metrics)
            self.stack_metrics = {id(metric): index for index, metric in metrics if "of_stack" in vars(type(metric))}
        self.history: list[Values] = []
        self.stopped_early = ""

    def record(self, world: World, stack: StackMeasurement) -> bool:
        """Take the evaluation and the snapshot that are due at this step. Raise Diverged if a value is not finite.

        Return True, and record nothing, if a hook ends the run: `finish` then evaluates it as after a last step.
        """
        if self._ends_before(world):
            return True
        metrics = metrics_due(self.run, world.step, world.last)
        row = self.measure(world, metrics, stack) if metrics else None
        if world.step == 0 and self.communicator.leads:
            for hook in self.hooks:
                hook.check_columns(row or {})
        if metrics:
            if self._ends_at(world, row):
                return True
            self._add_to_history(world, row)
        if snapshot_due(self.run, world.step):
            self._snapshot(world)
        return False

    def _ends_before(self, world: World) -> bool:
        """Return True if a hook allows no further step."""
        if world.last or not self.asked_before_step:
            return False
        self._note_stop(world, [hook.ends_before(world) for hook in self.asked_before_step])
        return bool(self.stopped_early)

    def _ends_at(self, world: World, row: Values | None) -> bool:
        """Return True, in all workers, if a hook of the first worker ends the run at this row."""
        if world.last or not self.asked_at_row:
            return False
        if row is not None:
            self._note_stop(world, [hook.ends_at(world, row) for hook in self.asked_at_row])
        self.communicator.await_leader()
        return in_any_worker(self.simulation, bool(self.stopped_early))[0]

    def _note_stop(self, world: World, reasons: Sequence[str]) -> None:
        """Keep the first reason that is not empty, and tell the observers."""
        self.stopped_early = next(filter(None, reasons), "")
        if self.stopped_early and self.communicator.leads:
            for observer in self.observers:
                observer.event(STOPPED_EARLY, step=world.step, reason=self.stopped_early)

    def _add_to_history(self, world: World, row: Values | None) -> None:
        if row is not None:
            self.history.append(row)
            for observer in self.observers:
                observer.measured(row)
        self.communicator.await_leader()
        for hook in self.hooks:
            hook.recorded(world, row)

    def _snapshot(self, world: World) -> None:
        if (params := self.parameters_of(world.ensemble)) is not None:
            for observer in self.observers:
                observer.snapshotted(world.step, params)
        self.communicator.await_leader()

    def measure(self, world: World, metrics: Sequence[Metric], stack: StackMeasurement | None = None) -> Values | None:
        """Return the row of the history with these metrics; None in all workers but the first."""
        stacked = self._measure_in_stack(metrics, stack) if stack else {}
        counted = [*range(self.run.n)] if stacked else check_finite(self.simulation, world)
        check_same_gauges(self.simulation, world.ensemble)
        if logged_in(world.ensemble.memory.get(GAUGES, {})):
            metrics = [*metrics, Logged()]
        # Some metrics are computed for a whole stack, or by all workers on their own rows. The others need all rows.
        shared = stacked or self._measure_by_workers(world, metrics, counted)
        whole = whole_snapshot(self.simulation, world) if len(shared) < len(metrics) else None
        if not self.communicator.leads:
            return None

        row: Values = {**progress_columns(self.run, world.step)}
        row["lr"] = self.run.rates.at(min(world.step, self.run.steps - 1), self.run.steps)
        last = self._last_columns(world, counted)
        for k, metric in enumerate(metrics):
            values = _values(self.run, metric, whole) if whole and k not in shared else shared[k]
            is_known = k in stacked and world.step > 0 and is_built_in(type(metric))
            row |= values if is_known else columns_of(metric, values, (*row, *last))
        return row | last

    def _measure_in_stack(self, metrics: Sequence[Metric], stack: StackMeasurement) -> dict[int, Values]:
        """Return the values of the metrics that the stack measures, by their index in `metrics`; none if not finite."""
        values = {}
        for k, metric in enumerate(metrics):
            if id(metric) in self.stack_metrics and stack.finite[self.place]:
                values[k] = stack.values(self.stack_metrics[id(metric)], self.place)
        if len(values) == len(metrics):  # else the snapshot for the others does it
            self.simulation.audit()
        return values

    def _measure_by_workers(self, world: World, metrics: Sequence[Metric], counted: list[int]) -> dict[int, Values]:
        """Return the values of the metrics that all workers compute together, by their index in `metrics`."""
        indices = [k for k, metric in enumerate(metrics) if by_workers(metric)]
        snapshot = own_snapshot(self.simulation, world, counted) if indices else None
        if snapshot is None:
            return {}
        return {k: _values(self.run, metrics[k], snapshot) for k in indices}

    def _last_columns(self, world: World, counted: list[int]) -> Values:
        """Return the columns that follow those of the metrics."""
        columns: Values = {}
        if self.run.not_finite == "quarantine":
            columns["quarantined"] = self.run.n - len(counted)
        if self.is_modified:
            columns |= modifiers.columns(self.run, world.step)
        for hook in self.hooks:
            columns |= hook.columns(world)
        return columns

    def try_later_metrics(self, world: World) -> None:
        """Try the metrics that step 0 has not put to work, so that none fails only after the training."""
        if indices := untried(self.run, metrics_due(self.run, 0)):
            if self.communicator.leads:
                try_metrics(self.simulation, world, indices, [name for row in self.history for name in row])
            self.communicator.await_leader()

    def warn(self, sentence: str) -> None:
        """Tell the observers that the run has no checkpoints."""
        for observer in self.observers:
            observer.event(NOT_KEPT, sentence=f"warning: {sentence}")

    def checkpoint(self, world: World, schedule: CheckpointSchedule, stopping: bool) -> None:
        """Pass the training state to the keeper."""
        assert self.keeper
        if (whole := self._gather(world)) is not None:
            # The next step overwrites the optimizer's state. That of several workers is a copy already.
            if self.simulation.holds_all and not stopping and not schedule.traits.forgets:
                memory = {name: tensor.clone() for name, tensor in whole.ensemble.memory["optimizer"].items()}
                whole = replace(whole, ensemble=whole.ensemble.remember("optimizer", memory))
            self.keeper.keep(whole)
        self.communicator.await_leader()

    def resume(self, saved: World) -> World:
        """Return the state from which this worker continues a checkpoint."""
        world = replace(local_state(self.simulation, saved), last=False)
        for hook in self.hooks:
            world = hook.resumed(world)
        return world

    def _gather(self, world: World) -> World | None:
        for hook in self.hooks:
            world = hook.saved(world)
        return self.state_of(world)

    def finish(
        self, world: World, schedule: CheckpointSchedule | None, seconds: Callable[[], float], stack: StackMeasurement
    ) -> Result:
        """Save and measure the state after the last step, and return the result. `seconds()` is the run's time."""
        check_finite(self.simulation, world)
        # Before the measurement: after an error in one worker, the others hand over nothing.
        params = self.parameters_of(world.ensemble) or {}
        if self.stopped_early:  # the other runs of a stack go on in the same matrix
            params = {name: leaf.clone() for name, leaf in params.items()}
        try:
            self._save_last(world, params, schedule)
            self.record(world, stack)
        except BaseException as error:
            if params and not isinstance(error, Diverged):
                vars(error)["result"] = self._result(world, params, seconds())
                error.add_note(TRAINED)
            raise

        result = replace(self._result(world, params, seconds()), twin_params=own_leaves(twin_leaves(world)))
        for hook in self.hooks:
            result = hook.finished(world, result)
        return result

    def _save_last(self, world: World, params: dict[str, Tensor], schedule: CheckpointSchedule | None) -> None:
        """Pass the trained replicas and their training state to a keeper that asks for them."""
        if self.keep_own_result:
            self.keep_own_result(params)
        keep_last = declared(KeeperTraits, self.keeper).keep_last
        if not schedule or not keep_last:
            return
        if schedule.saves_last(world):
            if (whole := self._gather(world)) is not None:
                keep_last(whole, params)
            self.communicator.await_leader()

    def _result(self, world: World, params: dict[str, Tensor], seconds: float) -> Result:
        data, network = self.simulation.data, self.simulation.feed.network
        crossed, dropped = (world.bytes_crossed, world.dropped) if self.communicator.leads else (0, 0)
        return Result(
            params,
            self.history,
            seconds,
            data.sha256,
            crossed + self.communicator.bytes_crossed,
            dropped + self.communicator.dropped,
            run=self.run,
            kernels=network.way,
            check=network.verdict.record() if network.verdict else None,
            data=data.overview,
            traffic=world.traffic,
            stopped_early=self.stopped_early,
            execution=self.simulation.execution,
            model_record=final_record(self.run, network, world.step) if self.communicator.leads else None,
        )


def _values(run: Run, metric: Metric, snapshot: Snapshot) -> Values:
    alone = snapshot.peers.communicator is None  # else an error may be one of the messages
    return _measured(run, metric, partial(metric, snapshot), snapshot.step, alone)


def _measured[Found](run: Run, metric: Metric, measure: Callable[[], Found], step: int, alone: bool = True) -> Found:
    """Call a metric. An error that its author may catch keeps its type, and gets a note with the metric's name."""
    try:
        return measure()
    except BdbQuit:
        raise
    except Exception as error:
        if not step and alone and is_built_in(type(metric)) and not isinstance(error, UserError):
            raise refusal(run.metrics.index(metric), metric, error) from error  # step 0 stands for its trial
        remedy = "" if is_of_pass(error) else "; mend it, or leave it out"
        error.add_note(f"The metric {name_of(metric)} failed after {step} steps{remedy}.")
        raise


def metrics_due(run: Run, step: int, is_last: bool = False) -> list[Metric]:
    """Return the metrics that are due after `step` steps. A run that stops early `is_last` before its last step."""
    if is_last:
        return [metric for metric in run.metrics if not listed_steps(metric) or run.is_due(metric, step)]
    return [metric for metric in run.metrics if run.is_due(metric, step)]


def snapshot_due(run: Run, step: int) -> bool:
    """Return True if the observers get the replicas after `step` steps."""
    return bool(run.snapshot_every) and step % run.snapshot_every == 0


def check_finite(simulation: Simulation, world: World) -> list[int]:
    """Return the replicas that are not in quarantine: the finite ones, and those that a modifier excludes.

    Raise Diverged, in every worker, if a twin or another replica is not finite; in quarantine, if no other one is.
    """
    for name, twin in world.twins.items():
        if not twin.params.matrix.isfinite().all():
            raise diverged(f"the twin {name} is", world.step, twin=name)
    run = simulation.run
    if simulation.holds_all and math.isfinite(world.ensemble.params.matrix.sum().item()):  # the usual case, at once
        return [*range(run.n)]
    excluded = {*modifiers.excluded(run)}
    flags = gathered(simulation.communicator, finite(world.ensemble.params)).tolist()
    left = [replica for replica, ok in enumerate(flags) if ok or replica in excluded]
    if run.not_finite != "quarantine" or len(left) == len(excluded):
        check_replicas(run, range(run.n), flags, world.step)
    return left
