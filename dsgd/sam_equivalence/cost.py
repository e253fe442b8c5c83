"""Count the work of an equivalence before its training, and estimate its time for a dry run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from dsgd.backends import Backend
from dsgd.backends.devices import release_gpu_memory
from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import USABLE_MEMORY, RayBackend
from dsgd.provenance.plugins import carried
from dsgd.reports.formatting import duration
from dsgd.sam_equivalence.plan import Plan
from dsgd.sweeps.timing import time_run
from dsgd.sweeps.worker_count import SECONDS_TO_START, WORKERS_ADVICE
from dsgd.training.memory import fits_gpu, footprint_of, given_memory
from dsgd.training.memory.room import in_bytes
from dsgd.training.run import Run

ASSUMED_GPU = 16e9  # bytes


@dataclass(frozen=True)
class Cost:
    """The work that is left.

    Args:
        runs: The number of D-SGD runs in all.
        missing: The number of those that are not finished.
        steps: The steps of a run. In a sweep, this and the next two are the largest numbers.
        models: D-SGD and its twins.
        measurements: The comparisons of the gradients in a run.
        seconds: The estimated time in one process on this machine; None unless a dry run has timed the local backend.
        uniform: All runs have the same steps, models and measurements.
        workers: The workers of the run that sends the most.
        worker_bytes_a_step: The bytes that one of them sends in a step, twins included.
        centralized: The number of centralized runs that are not finished.
    """

    runs: int
    missing: int
    steps: int
    models: int
    measurements: int
    seconds: float | None
    uniform: bool = True
    workers: int = 1
    worker_bytes_a_step: int = 0
    centralized: int = 0

    def __str__(self) -> str:
        if not self.missing and not self.centralized:
            return f"all {self.runs} runs are finished"
        left = f"{self.runs} run{'s' * (self.runs > 1)}"
        if self.missing < self.runs:
            left = f"{self.missing} of {left} left, each"
        work = f"{left} of {'' if self.uniform else 'up to '}{self.steps} steps with {self.models - 1} twins"
        if self.measurements:
            work += ", measured once" if self.measurements == 1 else f", measured {self.measurements} times"
        rivals = f"{self.centralized} centralized run{'s' * (self.centralized > 1)}"
        if not self.missing:
            work = f"{rivals} left"
        elif self.centralized:
            work += f", and {rivals}"

        costs = []
        if self.worker_bytes_a_step:
            costs.append(f"each of {self.workers} workers sends up to {in_bytes(self.worker_bytes_a_step)} per step")
        if self.seconds is not None:
            costs.append(f"about {duration(self.seconds)} in one process")
            if self.seconds > 2 * SECONDS_TO_START and carried():  # two processes would pay
                costs.append(WORKERS_ADVICE)
        return f"{work}: {'; '.join(costs)}" if costs else work


def cost_of(plans: Sequence[Plan], missing: Sequence[Run], backend: Backend, timed: bool) -> Cost:
    """Count the work. With `timed`, also estimate the time of the missing runs if the backend is the local one."""
    arms = [(plan, seeded) for plan in plans for seeded in plan.runs.values()]
    centralized = sum(not run.twins for run in missing)
    seconds = _seconds_of(plans, missing, backend) if timed and isinstance(backend, LocalBackend) else None
    sizes = {(run.steps, 1 + len(run.twins), len(plan.steps)) for plan, (run, *_) in arms}
    steps, models, points = map(max, zip(*sizes, strict=True))
    sent, workers = 0, 1
    for plan in plans if missing else ():
        if (count := workers_of(plan.first, backend, in_study=True)) > 1:
            steps_only = footprint_of(replace(plan.first, metrics=()), activations=False, workers=count)
            sent, workers = max((sent, workers), (steps_only.sent, count))
    total = sum(len(seeded) for _, seeded in arms)
    return Cost(
        total, len(missing) - centralized, steps, models, points, seconds, len(sizes) == 1, workers, sent, centralized
    )


def _seconds_of(plans: Sequence[Plan], missing: Sequence[Run], backend: LocalBackend) -> float:
    """Estimate the seconds of the missing runs. One run is timed for all that differ only in their seed."""
    wanted, seconds = {*map(id, missing)}, 0.0
    for plan in plans:
        for batch in plan.runs:
            for seeded in (plan.runs[batch], *plan.rivals[batch].values()):
                if count := len(wanted.intersection(map(id, seeded))):
                    seconds += count * time_run(seeded[0], backend, limited=False).seconds(seeded[0])
    release_gpu_memory()
    return seconds


def workers_of(run: Run, backend: Backend, in_study: bool) -> int:
    """Return the workers of a run without asking a cluster, which is assumed to have room for one per replica."""
    if isinstance(backend, ProcessesBackend):
        return backend.terms(run).count
    if not isinstance(backend, RayBackend):
        return 1
    if backend.actors or not in_study:
        return backend.actors or run.n
    # A run of a sweep or study is one task if it fits one GPU.
    return 1 if backend.device == "cpu" or fits_gpu(run, 1, USABLE_MEMORY * (given_memory() or ASSUMED_GPU)) else run.n
