"""Estimate the time that several runs still need, from the speed at which they have trained on their examples."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

from dsgd.training.setup.effort import examples_a_step

if TYPE_CHECKING:
    from dsgd.training.run import Run


class Remaining:
    """The progress of several runs. Their work is counted in examples."""

    def __init__(self, runs: Mapping[str, Run]) -> None:
        self._examples = {label: examples_a_step(run) for label, run in runs.items()}
        self._steps = dict.fromkeys(runs, 0)
        self._planned = {label: run.steps for label, run in runs.items()}
        self._done = 0
        self._total = sum(run.steps * self._examples[label] for label, run in runs.items())
        self._began, self._untimed = time.perf_counter(), 0  # work that was done before the clock began
        self._starting: set[str] | None = set()  # the runs that have reported a step, until one reports a second

    def starts(self, label: str, step: int) -> None:
        """Count the work before a run's checkpoint as done in no time."""
        before = self._done
        self._count(label, step)
        self._untimed += self._done - before

    def stepped(self, label: str, step: int) -> None:
        """Count the work of a run up to this step. The clock begins after the first, which loads and compiles."""
        self._count(label, step)
        if self._starting is None or label in self._starting:
            self._starting = None
        else:
            self._starting.add(label)
            self._began, self._untimed = time.perf_counter(), self._done

    def _count(self, label: str, step: int) -> None:
        more = max(0, step - self._steps[label])
        self._steps[label] += more
        self._done += more * self._examples[label]

    def took(self, steps: Mapping[str, int]) -> None:
        """Count runs that have ended after so many steps. Those that a failed run has left out took no time."""
        self._starting = None
        for label, step in steps.items():
            self._count(label, step)
            self._total -= (self._planned[label] - self._steps[label]) * self._examples[label]
            self._planned[label] = self._steps[label]

    def share(self) -> float:
        """Return the share of the examples that are done, from 0 to 1."""
        return self._done / self._total if self._total else 1.0

    def seconds(self) -> float | None:
        """Return the seconds left at the speed so far; None if no example is timed yet."""
        timed = self._done - self._untimed
        return (time.perf_counter() - self._began) / timed * (self._total - self._done) if timed else None
