"""End a run whose custom components change their attributes, before it saves or returns anything."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.introspection.fixed_attributes import FixedAttributes
from dsgd.provenance.own_parts import mutable_parts
from dsgd.training.hooks.hook import Hook

if TYPE_CHECKING:
    from dsgd.ensemble.state import World
    from dsgd.metrics import Values
    from dsgd.training.results.result import Result


class ComponentState(Hook):
    """Checks at the first evaluation after a step, so that a long run fails early, at checkpoints, and at the end."""

    def prepare(self) -> None:
        self.watched = [FixedAttributes(part.place, part.value) for part in mutable_parts(self.run)]
        self.is_early = True

    def recorded(self, world: World, row: Values | None) -> None:
        if self.is_early and world.step > 0:
            self.is_early = False
            self._check()

    def saved(self, world: World) -> World:
        self._check()
        return world

    def finished(self, world: World, result: Result) -> Result:
        self._check()
        return result

    def _check(self) -> None:
        for one in self.watched:
            one.check()
