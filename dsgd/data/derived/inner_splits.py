"""Give the legacy rule to validation splits that a user's code makes, where no run can set their rule.

Data always load by the seeded rule first, so that no cache of the user's holds a legacy split. Only data in which that
rule has drawn a split are loaded a second time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from dsgd.data.adapters.custom import Own
from dsgd.data.examples import DataSet, DataSource
from dsgd.data.representatives import source_of

Load = Callable[[], DataSet]


@dataclass(eq=False)
class Trace:
    """One call of a user's code: its rule, and if it has drawn a split."""

    legacy: bool
    has_drawn: bool = False

    def attach(self, data: DataSet, load: Load) -> DataSet:
        """Return the call's data, which remember `load` if they depend on the rule."""
        if self.has_drawn:
            vars(data)["_loads"] = (load, *data._loads)
        return data


_TRACE: ContextVar[Trace | None] = ContextVar("splits", default=None)


@contextmanager
def tracing(legacy: bool = False) -> Iterator[Trace]:
    """Notice the splits that are drawn during the block, or give them the legacy rule."""
    trace = Trace(legacy or loads_legacy())
    token = _TRACE.set(trace)
    try:
        yield trace
    finally:
        _TRACE.reset(token)


def loads_legacy() -> bool:
    """Return True while data load for a folder with the legacy rule."""
    trace = _TRACE.get()
    return trace is not None and trace.legacy


def note_drawn(data: DataSet, load: Load) -> DataSet:
    """Return the data of a split that the legacy rule may make differently."""
    trace = _TRACE.get() or Trace(legacy=False)
    trace.has_drawn = not trace.legacy
    return trace.attach(data, load)


def load_traced(load: Load) -> DataSet:
    """Load data so that the legacy rule can load them again."""
    with tracing() as trace:
        return trace.attach(load(), load)


@dataclass(frozen=True)
class _LegacyLoad:
    """The method `load` of a copy of `source`. A wrapper class would change the run's description and digests."""

    source: DataSource

    @cached_property
    def reloaded(self) -> DataSet | None:
        seeded = load_traced(self.source.load)
        with tracing(legacy=True):
            for load in seeded._loads:
                if (data := load()) is not seeded:  # a cache returns the same
                    return data
        return None

    def __call__(self) -> DataSet:
        return self.reloaded or self.source.load()


def with_legacy_load(part: Any) -> Any:
    """Return a user's data set with the legacy rule in its inner splits; any other part as it is."""
    load = _LegacyLoad(part)
    if isinstance(part, Own) and part.data._loads:
        sha256 = load().sha256 if part.sha256 == part.data.sha256 else part.sha256
        part = replace(part, sha256=sha256, data=load())
    elif hasattr(part, "load") and hasattr(part, "__dict__") and not type(part).__module__.startswith("dsgd."):
        part = copy(part)
    else:
        return part
    vars(part)["load"] = load
    return part


def without_legacy_load(part: Any) -> Any:
    """Undo `with_legacy_load`."""
    load = vars(part).get("load") if hasattr(part, "__dict__") else None
    return load.source if isinstance(load, _LegacyLoad) else part


def rule_key(source: object) -> object:
    """Return the key that a cache needs beside a data set, since equal ones may differ in their inner splits."""
    if source is None:
        return _TRACE.get()
    return without_legacy_load(source) is not source, rule_key(source_of(source))
