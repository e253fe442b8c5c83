"""End a run at an evaluation, by the setting `early_stopping` or by a callback."""

from __future__ import annotations

from dataclasses import replace

from dsgd.ensemble.state import World
from dsgd.metrics import Values
from dsgd.settings.early_stopping import Plateau
from dsgd.training.hooks.hook import Hook
from dsgd.training.hooks.keep_best import check_column
from dsgd.training.observers import asks_to_stop, stop_hooks

BY_CALLBACK = "a callback stopped it"


class StopEarly(Hook):
    """Follows the column of the run's stopping rule, and asks the callbacks that have `stop_training`."""

    def prepare(self) -> None:
        self.rule = self.run.early_stopping
        self.plateau: Plateau = ()
        self.next_plateau: Plateau = ()

    @property
    def may_end_at_row(self) -> bool:
        return bool(self.rule or stop_hooks(self.observers))

    def check_columns(self, row: Values) -> None:
        if self.rule:
            check_column(self.rule.criterion, row, "early_stopping.monitor")

    def ends_at(self, world: World, row: Values) -> str:
        reason, plateau = self.rule.check(row, self.plateau) if self.rule else ("", ())
        if world.step and reason:
            return reason
        if world.step and asks_to_stop(self.observers, row):
            return BY_CALLBACK
        self.next_plateau = plateau
        return ""

    def recorded(self, world: World, row: Values | None) -> None:
        # Only now: a run that any hook ends at this row saves the earlier plateau, and counts the row after resuming.
        self.plateau = self.next_plateau

    def saved(self, world: World) -> World:
        return replace(world, plateau=self.plateau)

    def resumed(self, world: World) -> World:
        self.plateau = self.next_plateau = world.plateau
        return world
