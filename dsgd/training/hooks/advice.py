"""Advise on a run while it trains: its learning rate, its first loss, slow evaluations, and unsent messages."""

from __future__ import annotations

import warnings

from dsgd.algorithms.traits import is_built_in
from dsgd.diagnosis import INITIAL_LOSS, initial_loss_warning
from dsgd.ensemble.state import World
from dsgd.metrics import Values
from dsgd.stepping.modifiers.links import warn_if_losses_ignored
from dsgd.training.hooks.hook import Hook
from dsgd.training.hooks.initial_stability import UNSTABLE, initial_stability
from dsgd.training.hooks.measuring_time import SLOW_MEASURING, MeasuringTime
from dsgd.training.results.result import Result
from dsgd.training.run import Run


class Advice(Hook):
    """Gives the user notes and warnings, from the first worker. It changes no number."""

    def prepare(self) -> None:
        self.has_advised_on_time = False
        self.measuring_time = MeasuringTime(self.run)

    def started(self, world: World) -> None:
        if self.leads and (stability := initial_stability(self.simulation, world)):
            self._tell(UNSTABLE, stability.warning())
        self.simulation.communicator.await_leader()  # or the others would take the first worker for a straggler
        self.measuring_time.restart()

    def recorded(self, world: World, row: Values | None) -> None:
        if row is not None and world.step == 0:
            self._tell(INITIAL_LOSS, initial_loss_warning(row))

    def timed(self, seconds: float) -> None:
        if self.leads and not self.has_advised_on_time:
            sentence = self.measuring_time.advice_after(seconds)
            self.has_advised_on_time = bool(sentence)
            self._tell(SLOW_MEASURING, sentence)

    def resumed(self, world: World) -> World:
        self.measuring_time.restart()
        return world

    def finished(self, world: World, result: Result) -> Result:
        if self.leads:
            _warn_if_unsent(self.run, world.bytes_sent, world.step)
            warn_if_losses_ignored(self.run, world.traffic)
        return result

    def _tell(self, event: str, sentence: str) -> None:
        """Pass a sentence to the observers, unless it is empty."""
        if sentence:
            for observer in self.observers:
                observer.event(event, sentence=sentence)


def _warn_if_unsent(run: Run, bytes_sent: object, steps: int) -> None:
    """Warn if the run's graph had messages to carry, and its own algorithm has sent none through `step`."""
    if bytes_sent or is_built_in(type(run.scheme)):
        return
    if any(run.round(step).w.messages for step in range(steps)):
        warnings.warn(
            f"algorithm: got {type(run.scheme).__name__}, which has sent 0 bytes on a graph with edges; expected it "
            "to reach other replicas by step.mix, step.neighbours, step.exchange or step.average. If it reads their "
            "rows of the matrix instead, its bytes and seconds are wrong, and so are its results on other backends",
            stacklevel=2,
        )
