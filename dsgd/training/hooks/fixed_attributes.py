"""Refuse a custom component that is no frozen dataclass, and keeps state in its attributes.

The runs of a sweep, and a run's twins, share the object. Checkpoints do not hold it, and each worker has a copy.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any

from dsgd.errors import KnobError
from dsgd.introspection.digests import UNREADABLE, read
from dsgd.introspection.object_contents import attributes_of
from dsgd.provenance.own_parts import mutable_parts
from dsgd.training.hooks.hook import Hook

if TYPE_CHECKING:
    from dsgd.ensemble.state import World
    from dsgd.metrics import Values
    from dsgd.training.results.result import Result

OF_ALGORITHM = "return state from init and update it by state.keep, count by step.at.step, and log by state.log"
OF_OTHERS = "compute from the method's arguments, which have the step or the state"


class FixedAttributes(Hook):
    """Compares the attributes with those before the run: at the first evaluation after a step, and before it saves."""

    def prepare(self) -> None:
        self.before = [(part, _attributes(part.value)) for part in mutable_parts(self.run)]
        self.is_early = True

    def recorded(self, world: World, row: Values | None) -> None:
        if self.is_early and world.step > 0:
            self.is_early = False
            self._compare()

    def saved(self, world: World) -> World:
        self._compare()
        return world

    def finished(self, world: World, result: Result) -> Result:
        self._compare()
        return result

    def _compare(self) -> None:
        for part, before in self.before:
            now = _attributes(part.value)
            if changed := sorted(name for name in before.keys() | now.keys() if before.get(name) != now.get(name)):
                remedy = OF_ALGORITHM if part.place == "algorithm" else OF_OTHERS
                raise KnobError(
                    part.place,
                    f"got a {type(part.value).__name__} whose attribute {changed[0]} changes in training, which the "
                    f"next run would inherit and a checkpoint would lack; expected fixed attributes: {remedy} "
                    "(an attribute with 'cache' in its name may change)",
                )


def _attributes(value: Any) -> dict[str, list[tuple[str, str]]]:
    """Return the readable content of each attribute that is no cache."""
    found = {}
    for name, item in attributes_of(value, logs=True):
        if "cache" not in name.lower() and not isinstance(getattr(type(value), name, None), cached_property):
            parts = read(item, logs=False).found
            found[name] = [(part, text) for part, text in parts if not text.startswith(UNREADABLE)]
    return found
