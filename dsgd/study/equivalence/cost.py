"""Say before the training what the measurement of the equivalence will cost."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from dsgd.backends import Backend
from dsgd.backends.devices import using
from dsgd.backends.local import LocalBackend, keep_freed_memory, threads_for
from dsgd.ensemble.threads import side_by_side
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.metrics import Accuracy, Equivalence, Explained, Snapshot
from dsgd.metrics.accuracy import evaluate
from dsgd.metrics.numerics.gradient_comparison import gradients_of_orders
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.reports.formatting import duration
from dsgd.study.equivalence.plan import LANCZOS_STEPS, Plan
from dsgd.training.engine.evaluation.finished_run import gradients_of
from dsgd.training.engine.evaluation.measuring import whole_snapshot
from dsgd.training.engine.loop import check_finite
from dsgd.training.engine.simulation import Simulation
from dsgd.training.recipe.pretraining import Scratch
from dsgd.training.run import Run

ENOUGH = 0.3  # seconds of timing for each kind of work
MOST_CALLS = 10


@dataclass(frozen=True)
class Cost:
    """The work that is left.

    Args:
        runs: The number of runs in all.
        missing: The number of those that are not finished.
        steps: The steps of a run.
        models: D-SGD and its twins, which each cost a step of all replicas.
        measurements: The measurements of a run.
        seconds: The estimated time in one process on this machine; None for other backends.
    """

    runs: int
    missing: int
    steps: int
    models: int
    measurements: int
    seconds: float | None

    def __str__(self) -> str:
        if not self.missing:
            return f"all {self.runs} runs are finished"
        left = f"{self.runs} run{'s' * (self.runs > 1)}"
        if self.missing < self.runs:
            left = f"{self.missing} of {left} left, each"
        often = "once" if self.measurements == 1 else f"{self.measurements} times"
        work = f"{self.steps} steps for D-SGD and {self.models - 1} twins, measured {often}"
        took = "only backend=local is timed" if self.seconds is None else f"about {duration(self.seconds)} here"
        return f"{left} of {work}: {took}"


def cost_of(plan: Plan, missing: Sequence[Run], backend: Backend) -> Cost:
    """Count the work; on the local backend also time a few steps, gradients and products with the Hessian."""
    first = next(iter(plan.runs.values()))[0]
    seconds = None
    if isinstance(backend, LocalBackend):
        one_of = {run.batch_size: run for run in missing}
        each = {size: _seconds(plan, run, backend) for size, run in one_of.items()}
        seconds = sum(each[run.batch_size] for run in missing)
    runs = sum(map(len, plan.runs.values()))
    return Cost(runs, len(missing), first.steps, 1 + len(first.twins), len(plan.steps), seconds)


def _seconds(plan: Plan, run: Run, backend: LocalBackend) -> float:
    """Estimate the seconds of one run."""
    keep_freed_memory()
    with using(device := backend.torch_device()):
        simulation = Simulation(replace(run, pretraining=Scratch()), Local(run.n), device)
        with side_by_side(threads_for(simulation.multiplications)):
            world = simulation.start()

            def step() -> None:
                nonlocal world
                world = simulation.advance(world if world.step < run.steps else simulation.start(), spend=True)
                world.ensemble.params.matrix[0, 0].item()  # waits for a GPU

            try:
                training = run.steps * _timed(step)
                check_finite(simulation, world)
            except Diverged:
                return 0.0  # the run itself will end as soon, and say so
            snapshot = whole_snapshot(simulation, world)
            assert snapshot is not None
            return training + _seconds_of_measuring(plan, snapshot)


def _seconds_of_measuring(plan: Plan, snapshot: Snapshot) -> float:
    """Estimate the seconds of all measurements of one run, from one piece of each kind of work."""
    points, models = len(plan.steps), 1 + len(snapshot.twins)
    metric = Explained(plan.examples)
    loss, smooth, _ = metric.loss_of(snapshot)
    rows = snapshot.params.matrix[: loss.block]
    gradient = _timed(lambda: loss.at(rows)[1].sum().item()) / len(rows)
    comparing = points * gradients_of(snapshot, metric, smooth) * gradient
    if plan.orders:
        probe = Equivalence(plan.examples).instrument(snapshot)
        exact = _timed(lambda: probe.grads(rows.double()).sum().item()) / len(rows)
        comparing += points * gradients_of_orders(probe, smooth) * exact

    around = probe_losses(snapshot, plan.examples)[""]
    product = _timed(lambda: around.hessian.products(around.point[None]).sum().item())
    sharpness = (1 + points * models) * (LANCZOS_STEPS + 1) * product

    judged, some = snapshot.judged(), snapshot.test.head(plan.examples)
    example = _timed(lambda: evaluate(judged.network, judged.mean, some)[0].item()) / len(some.y)
    judging = models * (len(snapshot.test.y) + min(len(snapshot.train.y), Accuracy().train_examples)) * example
    return comparing + sharpness + judging


def _timed(work: Callable[[], object]) -> float:
    """Return the seconds of the fastest of a few calls; the first one also pays for what is set up once."""
    took: list[float] = []
    while len(took) < 2 or (sum(took[1:]) < ENOUGH and len(took) < MOST_CALLS):
        began = time.perf_counter()
        work()
        took.append(time.perf_counter() - began)
    return min(took)
