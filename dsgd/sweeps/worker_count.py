"""Choose how many processes train the runs of a command on a CPU: as many as pay for their start and fit the memory."""

from __future__ import annotations

from collections.abc import Sequence

from dsgd.checks.weightless import weightless
from dsgd.errors import ignoring_errors
from dsgd.training.memory.room import fitting_processes
from dsgd.training.run import Run
from dsgd.training.setup.effort import Pace

SECONDS_TO_START = 4.0  # of a process that imports torch, in the units of `Pace`
WORKERS_ADVICE = "with your Python files, runs train in one process unless you give --workers"

Stacks = Sequence[Sequence[Run]]


def automatic_workers(stacks: Stacks, cores: int, by_runs: int) -> int:
    """Return the number of processes for these stacks of runs.

    Args:
        stacks: The runs that are trained together.
        cores: The most processes.
        by_runs: The processes that pay however short the runs are.
    """
    most = min(cores, len(stacks))
    if most < 2:
        return 1
    with ignoring_errors():  # a run that cannot be estimated trains in this process, and reports its own error
        wanted = min(most, max(by_runs, paying_workers(_seconds(stacks), most)))
        if wanted > 1:
            return fitting_processes(stacks, wanted)
    return 1


def is_long_wait(stacks: Stacks) -> bool:
    """Return True if several processes would train these stacks sooner than one."""
    with ignoring_errors():
        return len(stacks) > 1 and paying_workers(_seconds(stacks), len(stacks)) > 1
    return False


def paying_workers(seconds: Sequence[float], most: int) -> int:
    """Return the processes for stacks of these durations: each works for at least as long as it takes to start."""
    total = sum(seconds)
    count = max(1, min(most, int(total / SECONDS_TO_START)))
    in_parallel = SECONDS_TO_START + max(total / count, *seconds)
    return count if in_parallel < total else 1


def _seconds(stacks: Stacks) -> list[float]:
    """Guess the seconds of each stack."""
    paces: dict[str, Pace] = {}
    seconds = []
    for stack in stacks:
        run = stack[0]
        data = run.task.data.load()
        model = repr((run.model, data.train.shape))
        if model not in paces:
            paces[model] = Pace.of(weightless(run), data)
        seconds.append(paces[model].seconds(run, len(stack)))
    return seconds
