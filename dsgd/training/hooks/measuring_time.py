"""Tell a run that spends most of its time on evaluations what helps."""

from __future__ import annotations

import time

from dsgd.training.run import Run

SLOW_MEASURING = "slow_measuring"  # the event
LEAST_SECONDS = 20.0  # of measuring; to save fewer is not worth a message


class MeasuringTime:
    """Adds up the time of the measurements between steps.

    Those before the first step and after the last do not count: no longer interval would save them.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.restart()

    def restart(self) -> None:
        """Count the run's time from now on."""
        self.began = time.perf_counter()
        self.seconds = 0.0

    def advice_after(self, seconds: float) -> str:
        """Count a measurement. Return a sentence if measuring has taken most of the time."""
        self.seconds += seconds
        if self.run.epochs is not None or self.seconds < LEAST_SECONDS:
            return ""
        share = self.seconds / (time.perf_counter() - self.began)
        if share <= 0.5:
            return ""
        return f"measuring has taken {share:.0%} of this run's time so far; to shorten it, {_remedy(self.run)}"


def _remedy(run: Run) -> str:
    """Name the settings that would help this run."""
    remedies = []
    if any(metric.every is None for metric in run.metrics):
        remedies.append(f"raise measure_every from {run.measure_every}")
    if any(metric.every for metric in run.metrics):
        remedies.append("raise a metric's own every")
    return ", or ".join(remedies)
