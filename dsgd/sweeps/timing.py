"""Estimate the time of a run for a dry run: time a few of its steps, and each of its metrics."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace

from dsgd.backends.devices import using
from dsgd.backends.local import LocalBackend, threads_for
from dsgd.ensemble.gpu_errors import naming_gpu_errors
from dsgd.ensemble.heap import keeping_freed_memory
from dsgd.ensemble.threads import side_by_side
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.learning_task.pretraining import Scratch
from dsgd.recording.signals import within
from dsgd.settings.length import LIGHT
from dsgd.settings.registry import name_of
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.loop import marking_errors
from dsgd.training.monitor import check_finite
from dsgd.training.run import Run
from dsgd.training.setup.effort import evaluations_of
from dsgd.training.simulation import Simulation, World

SECONDS_FOR_FIRST, SECONDS_FOR_STEPS, SECONDS_FOR_METRICS = 5.0, 0.6, 0.6
MOST_STEPS = 200


@dataclass
class Timing:
    """The measured seconds; metrics that were not timed are missing. If `step` is None, `failure` says why.

    `last` has the metrics' seconds after the last step, where they may measure more.
    """

    step: float | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    last: dict[str, float] = field(default_factory=dict)
    failure: str = ""

    def seconds(self, run: Run) -> float:
        """Return the estimated seconds of the whole run, without what `left_out` names."""
        seconds = run.steps * (self.step or 0.0)
        for metric in run.metrics:
            first = self.metrics.get(name_of(metric), 0.0)
            last = self.last.get(name_of(metric), first)
            # The last evaluation measures no less, so a slower first one has paid for what is set up once.
            seconds += (evaluations_of(metric, run) - 1) * min(first, last) + last
        return seconds

    def left_out(self, run: Run) -> list[str]:
        """Return the parts of the run that were not timed."""
        parts = [name for name in map(name_of, run.metrics) if name not in self.metrics]
        if run.evaluation == LIGHT and not parts and len(self.last) < len(self.metrics):
            parts.append("the last evaluation")
        if not isinstance(run.pretraining, Scratch):
            parts.append("pretraining")
        return parts


def time_run(
    run: Run, backend: LocalBackend, limited: bool, started: Callable[[Simulation, World], None] | None = None
) -> Timing:
    """Time a run's first steps from random weights, and then its metrics.

    The first step is a warm-up. It counts only if there is no time for another.

    Args:
        run: The run to time.
        backend: The backend that would train it.
        limited: Interrupt a step or a metric that takes too long, and time nothing after it.
        started: A function that sees the simulation and its training state before the first step.
    """

    def limit(seconds: float) -> AbstractContextManager[None]:
        return within(seconds) if limited else nullcontext()

    timing = Timing(failure=f"the first step takes more than {SECONDS_FOR_FIRST:g} s")
    with naming_gpu_errors(run.plain), keeping_freed_memory(), using(device := backend.torch_device()):
        simulation = Simulation(replace(run, pretraining=Scratch()), Local(run.n), device)
        with side_by_side(threads_for(simulation.multiplications)):
            world = [simulation.start()]
            if started:
                started(simulation, world[0])
            try:
                for count in (1, min(MOST_STEPS, run.steps - 1)):
                    is_interrupted = True
                    with limit(SECONDS_FOR_FIRST):
                        _time_steps(simulation, world, timing, count)
                        is_interrupted = False
                    if is_interrupted:  # torch may now be in any mode
                        return timing
                check_finite(simulation, world[0])
                with limit(SECONDS_FOR_METRICS):
                    _time_metrics(simulation, world[0], timing)
            except Diverged as error:
                return Timing(failure=f"it diverges: {error}")
    return timing


def _time_steps(simulation: Simulation, world: list[World], timing: Timing, count: int) -> None:
    """Advance the training state in its list by `count` steps while there is time, and store their mean duration."""
    began = time.perf_counter()
    for done in range(1, count + 1):
        with marking_errors(simulation, lambda: world[0]):
            world[0] = simulation.advance(world[0], spend=True)
        _finish(simulation)
        timing.step = (time.perf_counter() - began) / done
        if timing.step * done > SECONDS_FOR_STEPS:
            return


def _time_metrics(simulation: Simulation, world: World, timing: Timing) -> None:
    """Time the metrics as during training, and then as after the last step; the most frequent ones first."""
    run = simulation.run
    for last, seconds in (False, timing.metrics), (True, timing.last):
        for metric in sorted(run.metrics, key=lambda metric: -evaluations_of(metric, run)):
            snapshot = whole_snapshot(simulation, world)
            began = time.perf_counter()
            if snapshot is not None:
                metric(replace(snapshot, last=last))
                _finish(simulation)
                seconds[name_of(metric)] = time.perf_counter() - began


def _finish(simulation: Simulation) -> None:
    """Wait for the GPU to finish."""
    import torch

    if simulation.data.train.y.is_cuda:
        torch.cuda.synchronize(simulation.data.train.y.device)
