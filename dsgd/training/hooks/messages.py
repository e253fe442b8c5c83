"""Report a run's messages: their bytes, their simulated seconds, and their age in an asynchronous run."""

from __future__ import annotations

from dsgd.ensemble.ledger import Ledger
from dsgd.ensemble.state import World
from dsgd.metrics import Values
from dsgd.stepping.clock.budget import is_out_of_time, warn_if_budget_missed
from dsgd.stepping.clock.stopwatch import Stopwatch, stopwatch_of
from dsgd.targets import SECONDS
from dsgd.training.asynchrony.replay import Replay
from dsgd.training.costs.traffic import with_ledger
from dsgd.training.hooks.hook import Hook
from dsgd.training.results.result import Result


class MessageAges(Hook):
    """Reports the age of the messages that an asynchronous run has used."""

    def columns(self, world: World) -> Values:
        engine = self.simulation.engine
        return {**engine.columns(world.step)} if isinstance(engine, Replay) else {}

    def finished(self, world: World, result: Result) -> Result:
        engine = self.simulation.engine
        if self.leads and isinstance(engine, Replay):
            engine.warn_if_expired(world.step)
        return result


class Traffic(Hook):
    """Reports the bytes sent. On a network it also reports the simulated seconds, and keeps to `seconds`."""

    def prepare(self) -> None:
        self.stopwatch: Stopwatch | None = None
        if self.run.network:
            engine = self.simulation.engine
            events = engine.events if isinstance(engine, Replay) else None
            self.stopwatch = stopwatch_of(self.run, self.run.network, events)

    @property
    def may_end_before_step(self) -> bool:
        # Unless the algorithm chooses its peers, the steps that fit into the budget were counted beforehand.
        return self.run.seconds is not None and self.run.algorithm_traits.chooses_peers

    def ends_before(self, world: World) -> str:
        if not self.stopwatch or not world.traffic:
            return ""
        if is_out_of_time(self.run, self.stopwatch, world.traffic):
            return f"another step might not end within {self.run.seconds:g} simulated seconds"
        return ""

    def columns(self, world: World) -> Values:
        assert isinstance(world.bytes_sent, int)
        columns: Values = {"bytes_sent": world.bytes_sent}
        if self.stopwatch:
            columns[SECONDS] = self.stopwatch.at(world.traffic or Ledger(), world.step)
        return columns

    def resumed(self, world: World) -> World:
        """Complete a checkpoint that has no record of the messages."""
        return with_ledger(self.run, world)

    def finished(self, world: World, result: Result) -> Result:
        if not self.leads or self.run.seconds is None:
            return result
        if self.stopwatch and world.traffic:
            network = self.simulation.network
            warn_if_budget_missed(self.run, self.stopwatch, world.traffic, (network.layout, network.statistics_layout))
        return result
