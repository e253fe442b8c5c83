"""Refuse a custom component that is no frozen dataclass, and keeps state in its attributes.

The runs of a sweep, and a run's twins, share the object. Checkpoints do not hold it, and each worker has a copy.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any

from dsgd.errors import KnobError
from dsgd.introspection.digests import UNREADABLE, Reading
from dsgd.introspection.object_contents import attributes_of
from dsgd.provenance.own_parts import mutable_parts
from dsgd.training.hooks.hook import Hook

if TYPE_CHECKING:
    from dsgd.ensemble.state import World
    from dsgd.introspection.torch_contents import Named
    from dsgd.metrics import Values
    from dsgd.training.results.result import Result

OF_ALGORITHM = "; return state from init and update it by state.keep, count by step.at.step, and log by state.log"


class FixedAttributes(Hook):
    """Compares the attributes with those before the run: at the first evaluation after a step, and before it saves."""

    def prepare(self) -> None:
        self.before = [(part, _contents(part.value)) for part in mutable_parts(self.run)]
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
            now = _contents(part.value)
            if changed := sorted(name for name in before.keys() | now.keys() if before.get(name) != now.get(name)):
                remedy = OF_ALGORITHM if part.place == "algorithm" else ""
                raise KnobError(
                    part.place,
                    f"got a {type(part.value).__name__} whose attribute {changed[0]} changes in training, which the "
                    "next run would inherit and a checkpoint would lack; expected fixed attributes, except those "
                    f"with 'cache' in their name{remedy}",
                )


class _WithoutCaches(Reading):
    """Leaves out caches at any depth: a networkx graph, for one, fills its own when it is first read."""

    def _attributes(self, value: Any) -> Named:
        return _uncached(value)


def _uncached(value: Any) -> Named:
    for name, item in attributes_of(value, logs=True):
        if "cache" not in name.lower() and not isinstance(getattr(type(value), name, None), cached_property):
            yield name, item


def _contents(value: Any) -> dict[str, list[tuple[str, str]]]:
    """Return the readable parts of each attribute that is no cache."""
    contents = {}
    for name, item in _uncached(value):
        reading = _WithoutCaches(logs=False)
        reading.add(name, item)
        contents[name] = [(part, text) for part, text in reading.found if not text.startswith(UNREADABLE)]
    return contents
