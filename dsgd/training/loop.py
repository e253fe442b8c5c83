"""The training loop, `simulate_all`: take all steps, and between them let each run's monitor evaluate and save.

A step is in `simulation.py`. The optional jobs between steps, such as early stopping, are in `hooks/`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count, repeat
from typing import Protocol

from dsgd.checks.failing_examples import finding_example
from dsgd.ensemble.state import World
from dsgd.ensemble.timesheet import Spending, begin_training
from dsgd.errors import Diverged
from dsgd.introspection.user_frames import mark_step
from dsgd.settings.node_names import node_label
from dsgd.training.checkpoint_schedule import CheckpointSchedule
from dsgd.training.monitor import Monitor, StackMeasurement, metrics_due, snapshot_due
from dsgd.training.observers import Keeper as Keeper
from dsgd.training.observers import KeeperTraits as KeeperTraits
from dsgd.training.observers import Observer as Observer
from dsgd.training.observers import ObserverTraits as ObserverTraits
from dsgd.training.observers import complete as complete
from dsgd.training.results.result import Result as Result
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation


class Stopped(Exception):
    """The run was stopped on request after `step` steps, and its state has been saved."""

    def __init__(self, step: int) -> None:
        super().__init__(f"stopped after {step} steps")
        self.step = step

    def __reduce__(self) -> tuple[type[Stopped], tuple[int]]:
        return Stopped, (self.step,)


class Stack(Protocol):
    """A run, or a batch of similar runs, that the loop trains.

    `active` are the places of the runs that have not diverged; `lose` ends one. `own` is the training state of a run.
    """

    run: Run

    @property
    def simulations(self) -> Sequence[Simulation]: ...
    @property
    def active(self) -> Sequence[int]: ...
    def start(self) -> World: ...
    def advance(self, world: World, spend: bool = False) -> World: ...
    def own(self, world: World, place: int) -> World: ...
    def stack(self, worlds: Sequence[World]) -> World: ...

    def lose(self, place: int, error: Diverged) -> None: ...


def simulate(
    simulation: Simulation,
    observers: Iterable[Observer] = (),
    world: World | None = None,
    keeper: Keeper | None = None,
) -> Result:
    """Train a prepared run to its end, and measure on the way.

    With several workers only the first one returns parameters.

    Args:
        simulation: The run, prepared on a device.
        observers: Objects that are notified of the progress.
        world: The training state to continue from; by default the run starts anew. Measurements that were due at its
            step are not repeated, except after the last step, whose state is saved before them.
        keeper: Saves checkpoints, and can stop the run.

    Raises:
        Diverged: A replica is not finite.
        Stopped: The keeper stopped the run.
        KnobError: A metric fails when it is tried before the first step.

    Any error of the last measurement has the trained replicas in its attribute `result`.
    """
    outcome = simulate_all(simulation, [observers], [world] if world else (), [keeper] if keeper else ())[0]
    if isinstance(outcome, Stopped):
        raise Stopped(outcome.step)
    return outcome


def simulate_all(
    runs: Stack, observers: Sequence[Iterable[Observer]], worlds: Sequence[World] = (), keepers: Sequence[Keeper] = ()
) -> dict[int, Result | Stopped]:
    """Train a batch of runs to their end, and return the outcome of each that has not diverged, by its place.

    `observers`, `worlds` and `keepers` are each run's own. All runs continue from one step, and the first keeper
    decides for all when they save and stop. The training time is divided equally between the results.
    """
    world = None
    with runs.simulations[0].training(), marking_errors(runs, lambda: world):
        monitors = Monitors(runs, observers, keepers)
        # Only this frame holds the training state, or its first parameters would stay in memory to the end.
        world = monitors.restore(worlds) if worlds else runs.start()
        monitors.begin(world, worlds)
        while world.step < runs.run.steps and monitors.active():
            world = runs.advance(world, spend=True)
            monitors.after_step(world)
        monitors.evaluate(world, monitors.active())
    return monitors.ended


class Monitors:
    """The monitors of stacked runs. `ended` has the outcome of each run that has finished or stopped, by its place."""

    def __init__(self, runs: Stack, observers: Sequence[Iterable[Observer]], keepers: Sequence[Keeper]) -> None:
        self.runs = runs
        self.run = runs.run
        self.monitors = [*map(Monitor, runs.simulations, observers, keepers or repeat(None), count())]
        self.may_end_before_step = any(monitor.asked_before_step for monitor in self.monitors)
        self.schedule: CheckpointSchedule | None = None
        if keepers:
            self.schedule = CheckpointSchedule(runs.simulations[0], keepers[0], self.monitors[0].warn)
        self.ended: dict[int, Result | Stopped] = {}
        self.began = time.perf_counter()

    def active(self) -> Sequence[int]:
        """Return the places of the runs that still train."""
        if not self.ended:
            return self.runs.active
        return [place for place in self.runs.active if place not in self.ended]

    def restore(self, saved: Sequence[World]) -> World:
        """Return the training state that continues each run's checkpoint."""
        return self.runs.stack([monitor.resume(world) for monitor, world in zip(self.monitors, saved, strict=True)])

    def begin(self, world: World, saved: Sequence[World]) -> None:
        """Evaluate the initial state. Of `saved` states, only one after the last step lacks its evaluation."""
        if saved:
            begin_training()
            self.evaluate(world, [place for place, state in enumerate(saved) if state.last])
            return
        begin_training()
        self.evaluate(world, self.active())
        with Spending("evaluation"):
            for place in self.active()[:1]:  # stacked runs have the same metrics, so one stands for all
                self.monitors[place].try_later_metrics(self.runs.own(world, place))
            for place in self.active():
                initial = self.runs.own(world, place)
                for hook in self.monitors[place].hooks:
                    hook.started(initial)

    def after_step(self, world: World) -> None:
        """Tell the observers of a step, and then evaluate and save what is due, unless it was the last step."""
        for place in self.active():
            for observer in self.monitors[place].observers:
                observer.stepped(world.step)
        if world.step == self.run.steps:
            return
        if metrics_due(self.run, world.step):
            self._evaluate_timed(world)
        elif self.may_end_before_step or snapshot_due(self.run, world.step):
            self.evaluate(world, self.active())
        if self.schedule and self.active():
            self._save(world, self.schedule)

    def evaluate(self, world: World, places: Iterable[int]) -> None:
        """Record what is due in these runs, and end those that have finished, stop early, or have diverged."""
        stack = StackMeasurement(self.runs.simulations, world)
        for place in places:
            monitor = self.monitors[place]
            state = self.runs.own(world, place)
            try:
                with Spending("evaluation"):
                    if world.step == self.run.steps or monitor.record(state, stack):
                        last = replace(state, last=True)
                        self.ended[place] = monitor.finish(last, self.schedule, self._seconds, stack)
            except Diverged as error:
                error.traffic = state.traffic
                self.runs.lose(place, error)

    def _evaluate_timed(self, world: World) -> None:
        began = time.perf_counter()
        self.evaluate(world, self.active())
        if len(self.monitors) == 1:
            for hook in self.monitors[0].hooks:
                hook.timed(time.perf_counter() - began)

    def _save(self, world: World, schedule: CheckpointSchedule) -> None:
        save, stop = schedule.after_step(world)
        if save:
            for place in self.active():
                with Spending("checkpoints"):
                    self.monitors[place].checkpoint(self.runs.own(world, place), schedule, stop)
            schedule.saved()
        if stop:
            self.ended |= dict.fromkeys(self.active(), Stopped(world.step))

    def _seconds(self) -> float:
        return (time.perf_counter() - self.began) / len(self.monitors)


@contextmanager
def marking_errors(runs: Stack, latest: Callable[[], World | None]) -> Iterator[None]:
    """Mark an error of the block with the step of the `latest` training state, and with its node's name.

    A divergence also gets the messages that were sent until then.
    """
    try:
        with finding_example(runs.simulations[0].run):
            yield
    except Exception as error:
        if world := latest():
            mark_step(error, world.step, partial(_node_among, [simulation.run for simulation in runs.simulations]))
            if isinstance(error, Diverged):
                error.traffic = world.traffic
        raise


def _node_among(runs: Sequence[Run], seed: int, node: int) -> str:
    """Name a node. Stacked runs fail together, so the node may belong to another run than the reported one."""
    if len(runs) == 1:
        return node_label(runs[0], node)
    labels = {node_label(run, node) for run in runs if run.seed == seed}
    label = labels.pop() if len(labels) == 1 else node
    return f"{label} of a run with seed {seed}, one of {len(runs)} that train together"
