"""Find the user's own objects in a run, which its description names but does not identify."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass
from inspect import isroutine
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.introspection.calls import once_per_call
from dsgd.introspection.debugging import has_breakpoint
from dsgd.introspection.digests import Reading, read
from dsgd.introspection.fixed_attributes import is_frozen
from dsgd.optim.learning_rates import Warmup
from dsgd.provenance.own_modules import ROOMS
from dsgd.provenance.plugins import carried
from topologies import GRAPHS, WEIGHTS, Topology

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec

OURS = ("dsgd", "topologies")
LIBRARIES = ("builtins", "functools", "networkx", "numpy", "torch")  # whose objects a run holds as plain values
SPELLED = (int, float, str, type(None), PurePath, np.number, np.bool_)  # their repr says all


@dataclass(frozen=True)
class OwnPart:
    """An object of the user's in a run.

    Args:
        place: Its key in the configuration, such as `model` or `augment[0]`.
        value: The module, function or other object.
        sha256: The digest that it had when the run was made; None if the run holds the object as it is.
    """

    place: str
    value: Any
    sha256: str | None = None

    def read(self) -> Reading:
        """Take the object apart. Without a digest from before the run, what a run writes to cannot count."""
        return _read(self.value, self.sha256 is not None, True)

    def read_now(self) -> Reading:
        """Take apart what may have changed since the run was made. The digest has the entries of its tensors."""
        return _read(self.value, False, self.sha256 is None)

    def has_breakpoint(self) -> bool:
        """Return True if a call of the object, or of any of its methods, may start a debugger."""
        return has_breakpoint(self.value, methods=dir(type(self.value)))


@once_per_call
def _read(value: Any, logs: bool, entries: bool) -> Reading:
    return read(value, logs=logs, entries=entries)


@once_per_call
def own_parts(run: RunSpec) -> list[OwnPart]:
    """List the user's modules, functions and parts in a run. Data sets in memory have a hash of their own."""
    return [part for name, value in run.settings().items() for part in _within(name, value)]


def named_algorithm(run: RunSpec) -> OwnPart | None:
    """Return a custom algorithm that the run holds by its registered name. No key covers its code."""
    if isinstance(run.algorithm, str) and not _is_ours(type(run.scheme)):
        return OwnPart("algorithm", run.scheme)
    return None


def custom_code(run: RunSpec) -> list[OwnPart]:
    """List all the user's objects that a run calls: its `own_parts` and its `named_algorithm`."""
    algorithm = named_algorithm(run)
    return own_parts(run) + ([algorithm] if algorithm else [])


def mutable_parts(run: RunSpec) -> list[OwnPart]:
    """List the custom components that are no frozen dataclasses, and so can set their attributes. Data are none."""
    objects = (part for part in custom_code(run) if part.sha256 is None and not isroutine(part.value))
    custom = (part for part in objects if type(part.value).__module__.partition(".")[0] not in LIBRARIES)
    return [part for part in custom if not is_frozen(part.value) and not part.place.startswith("task.data")]


def _within(place: str, value: Any) -> Iterator[OwnPart]:
    if isinstance(value, SPELLED):
        return
    if isinstance(value, tuple | list):
        for index, item in enumerate(value):
            yield from _within(f"{place}[{index}]", item)
    elif isinstance(value, Mapping):
        for name, item in value.items():
            yield from _within(f"{place}.{name}", item)
    elif isinstance(value, Warmup):  # a configuration has its schedule in its place
        yield from _within(place, value.schedule)
    elif not _is_ours(type(value)):
        yield OwnPart(place, value)
    elif is_dataclass(value):
        shown = {f.name: getattr(value, f.name) for f in fields(value) if f.repr}
        if isinstance(value, Topology):
            named = {"graph": GRAPHS.get(str(value.graph)), "weights": WEIGHTS.get(value.weights)}
            shown |= {name: function for name, function in named.items() if function and not _is_ours(function)}
        for name, item in shown.items():
            yield from _within(f"{place}.{name}", item)
        hidden = (getattr(value, f.name) for f in fields(value) if not f.repr)
        if "sha256" in shown and (function := next(filter(callable, hidden), None)) is not None:
            yield OwnPart(place, function, shown["sha256"])


def _is_ours(defined: Any) -> bool:
    return str(defined.__module__).partition(".")[0] in OURS


def own_digests(run: RunSpec) -> Iterator[str]:
    """Yield the digests of the user's objects. Its file identifies a plug-in's part whose settings show all of it."""
    files = {name for plugin in carried() for name in (plugin.name, *(module.name for module in plugin.imports))}
    for part in own_parts(run):
        # A function in such a place is a registered graph or rule, whose parameters the topology spells.
        registered = part.place.startswith("topology") and part.place.endswith((".graph", ".weights"))
        defined = part.value if registered else type(part.value)
        home = str(defined.__module__)
        is_of_plugin = (home in files or home.partition(".")[0] in ROOMS) and "<locals>" not in defined.__qualname__
        if not (is_of_plugin and part.sha256 is None and (registered or _is_spelled(part.value))):
            yield part.read_now().sha256


def class_digests(run: RunSpec) -> dict[str, str]:
    """Return the digests of the custom components' classes, of which a configuration has only names and parameters."""
    kinds = [type(part.value) for part in custom_code(run) if is_dataclass(part.value) and part.sha256 is None]
    own = (kind for kind in kinds if not kind.__module__.startswith(ROOMS))  # a configuration has a plug-in's hash
    return {kind.__name__: _read(kind, False, True).sha256 for kind in own}


def _is_spelled(value: Any) -> bool:
    """True if the value's repr shows all that it holds."""
    if isinstance(value, tuple | list):
        return all(map(_is_spelled, value))
    if isinstance(value, Mapping):
        return _is_spelled([*value.items()])
    if not is_dataclass(value) or isinstance(value, type):
        return isinstance(value, SPELLED)
    given = [f for f in fields(value) if f.init and (f.repr or not _is_ours(type(value)))]
    return all(f.repr and _is_spelled(getattr(value, f.name)) for f in given)


@once_per_call
def described(run: RunSpec) -> dict[str, Any]:
    """Return `run.describe()` in JSON's types. Any other object, such as a loss function, stands as name and digest."""
    return {name: _plain(value) for name, value in run.describe().items()}


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, np.generic):
        return value.item()
    if isinstance(value, SPELLED):
        return str(value) if isinstance(value, PurePath) else value
    name = getattr(value, "__name__", type(value).__name__).strip("<>")
    return {"name": name, "sha256": _read(value, False, True).sha256}
