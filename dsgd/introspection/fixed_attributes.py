"""Refuse a custom component that is no frozen dataclass, and keeps state in its attributes.

The runs of a sweep, and a run's twins, share the object. Checkpoints do not hold it, and each worker has a copy.
"""

from __future__ import annotations

from dataclasses import fields
from functools import cached_property
from typing import Any

from dsgd.errors import KnobError
from dsgd.introspection.digests import UNREADABLE, Reading
from dsgd.introspection.object_contents import attributes_of
from dsgd.introspection.own_code import is_installed
from dsgd.introspection.torch_contents import Named

REMEDIES = {
    "algorithm": "return state from init and update it by state.keep, count by step.at.step, and log by state.log",
    "metrics": "return values as columns, or collect them in a callback",
    "task.partition": "draw from a new generator with the given seed",
}


def is_frozen(value: Any) -> bool:
    """Return True for an object of a frozen dataclass. A subclass without the decorator can set new attributes."""
    parameters = vars(type(value)).get("__dataclass_params__")
    return parameters is not None and bool(parameters.frozen)


class FixedAttributes:
    """The attributes that the component at a `place` of a run has now, and must keep."""

    def __init__(self, place: str, component: Any) -> None:
        self.place, self.component = place, component
        self.before = _contents(component)

    def check(self) -> None:
        """Raise KnobError if an attribute has changed."""
        before, now = self.before, _contents(self.component)
        changed = sorted(name for name in before.keys() | now.keys() if before.get(name) != now.get(name))
        if not changed:
            return
        remedy = REMEDIES.get(self.place.partition("[")[0])
        raise KnobError(
            self.place,
            f"got a {type(self.component).__name__} whose attribute {changed[0]} changes during a run, which the next "
            f"run would inherit and a checkpoint would lack; expected fixed attributes{f': {remedy}' if remedy else ''}"
            "; if it is a cache that any run can fill, put 'cache' in its name",
        )


class _WithoutCaches(Reading):
    """Leaves out caches at any depth: a networkx graph, for one, fills its own when it is first read."""

    def _attributes(self, value: Any) -> Named:
        return (item for item in attributes_of(value, logs=True) if not _is_cache(value, item[0]))


def _is_cache(value: Any, name: str) -> bool:
    return "cache" in name.lower() or isinstance(getattr(type(value), name, None), cached_property)


def _contents(value: Any) -> dict[str, list[tuple[str, str]]]:
    """Return the readable parts of each attribute that is neither a cache nor an inherited frozen field."""
    parameters = getattr(type(value), "__dataclass_params__", None)
    frozen = {f.name for f in fields(value)} if parameters and parameters.frozen else set()
    contents = {}
    for name, item in (*_class_attributes(type(value)), *attributes_of(value, logs=True)):
        if name not in frozen and not _is_cache(value, name):
            reading = _WithoutCaches(logs=False)
            reading.add(name, item)
            contents[name] = [(part, text) for part, text in reading.found if not text.startswith(UNREADABLE)]
    return contents


def _class_attributes(kind: type) -> Named:
    """Yield the values in the bodies of the user's classes, without methods. A subclass's come last."""
    for base in reversed(kind.__mro__):
        for name, item in () if is_installed(base.__module__) else vars(base).items():
            if not (name.startswith(("__", "_abc_")) or callable(item) or hasattr(type(item), "__get__")):
                yield name, item
