"""The two sides of a row of the table, and their clock."""

from __future__ import annotations

import resource
import time
from collections.abc import Callable
from dataclasses import dataclass

from ..jobs.rows import Pair

Timer = Callable[[], float]  # does a job, and returns its CPU seconds


class DifferentNumbers(Exception):
    """The two sides have not computed the same numbers."""


@dataclass(frozen=True)
class Contest:
    """A job in dsgd, and its yardstick.

    Attributes:
        warm_up: loads the data and the modules that the job imports late.
        check: raises `DifferentNumbers` unless the latest pair agrees.
    """

    job: Timer
    yardstick: Timer
    warm_up: Callable[[], object] = lambda: None
    check: Callable[[], None] = lambda: None

    def pairs(self, count: int) -> list[Pair]:
        """Let the two sides take turns, and return their seconds."""
        self.warm_up()
        return [(self.job(), self.yardstick()) for _ in range(count)]


def cpu_seconds(job: Callable[[], object]) -> float:
    """Return the CPU time of a call, with that of the processes that it waits for."""
    began = _cpu_clock()
    job()
    return _cpu_clock() - began


def _cpu_clock() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
