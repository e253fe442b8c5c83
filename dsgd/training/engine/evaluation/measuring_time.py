"""Notice when a run by steps or rounds spends most of its time measuring, and say what helps."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dsgd.metrics import Accuracy, Consensus
from dsgd.training.run import Run
from dsgd.training.settings.length import evaluates_lightly

SLOW_MEASURING = "slow_measuring"  # the event
LEAST_SECONDS = 20.0  # of measuring; to save fewer is not worth a message


class MeasuringTime:
    """Adds up the time of the measurements between steps, and calls `tell` with a sentence at most once.

    Those before the first step and after the last do not count: no longer interval would save them.
    """

    def __init__(self, run: Run, tell: Callable[[str], None]) -> None:
        self.run, self.tell, self.silent = run, tell, run.epochs is not None
        self.began, self.seconds = time.perf_counter(), 0.0

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count the block as a measurement."""
        began = time.perf_counter()
        yield
        now = time.perf_counter()
        self.seconds += now - began
        if not self.silent and self.seconds >= LEAST_SECONDS and (share := self.seconds / (now - self.began)) > 0.5:
            self.silent = True
            self.tell(f"measuring has taken {share:.0%} of this run's time so far; to shorten it, {_remedy(self.run)}")


def _lighter(run: Run) -> str:
    """Say how accuracy becomes light. A whole list would drop the metrics and parameters that the user has chosen."""
    if run.metrics == (Consensus(), Accuracy()):
        # Python and the command line both read this spelling.
        return 'say metrics=["consensus", {"name": "accuracy", "light": True}] (in a shell within single quotes)'
    return "set accuracy's parameter light to true in metrics"


def _remedy(run: Run) -> str:
    """Name the settings that would help this run."""
    regular = [metric for metric in run.metrics if metric.every is None]
    remedies = []
    if not evaluates_lightly(run) and any(isinstance(metric, Accuracy) and metric.light is None for metric in regular):
        remedies += [f"give {'rounds' if run.local_steps > 1 else 'epochs'} in place of steps", _lighter(run)]
    if regular:
        remedies.append(f"raise measure_every from {run.measure_every}")
    if any(metric.every for metric in run.metrics):
        remedies.append("raise a metric's own every")
    return ", or ".join(remedies)
