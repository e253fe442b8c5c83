"""Name swept values, as the user asks or after the objects themselves."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from functools import partial
from inspect import isfunction
from itertools import combinations
from typing import TYPE_CHECKING, Any

from dsgd.analysis.keys import Key, is_plain
from dsgd.errors import KnobError, bad_value
from dsgd.reports.settings import as_typed

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec


LONGEST = 60  # characters of an object's parameters; a longer name would fill a legend


class Named[Value](list[Value]):
    """A list of values to sweep. `names` has each value by its name."""

    names: Mapping[str, Value] = {}

    def __getitem__(self, key: Any) -> Any:
        if not isinstance(key, str):
            return super().__getitem__(key)
        if key not in self.names:
            raise bad_value("named", key, f"one of {', '.join(self.names)}")
        return self.names[key]

    def __add__(self, other: list[Any]) -> Named[Any]:
        if not isinstance(other, Named):
            raise KnobError("named", "got values without names added to it; expected all values in dsgd.named(...)")
        return named(self.names, **other.names)

    def __radd__(self, other: list[Any]) -> Named[Any]:
        return self + other


class Name(str):
    """A swept value's name on its way into the index."""


def named(values: Mapping[str, Any] | None = None, /, **more: Any) -> Named[Any]:
    """Name the values of a swept setting, for tables, legends and `Results.select`.

    The name does not belong to the run, so renaming a value retrains nothing.

    Args:
        values: A mapping from names to values, such as `{"small world": graph}`.
        more: Further values, with their names as keywords.

    Returns:
        A list of the values that carries their names. Pass it as a setting to `dsgd.sweep`, `dsgd.tune`,
        `dsgd.equivalence` or `dsgd.grid`. Named runs are the first argument of `dsgd.sweep` or `dsgd.tune`.
        Index it by a name or a position to get one value.

    >>> import dsgd
    >>> graphs = dsgd.named(sparse="ring", dense="complete")
    >>> results = dsgd.sweep(topology=graphs, n=4, steps=2, out="runs/graphs")
    >>> print(*results, sep=", ")
    topology=sparse, topology=dense
    """
    if not isinstance(values, Mapping | None):
        raise KnobError("named", f"got a {type(values).__name__}; expected values by their names: named(caves=graph)")
    names: dict[str, Any] = {}
    for name, value in [*(values or {}).items(), *more.items()]:
        is_text = isinstance(name, str) and name.strip() and name.isprintable()
        if not is_text or name in names:
            raise bad_value("named", name, "a line of text as the name of each value, each name once")
        names[name] = value
    swept = Named(names.values())
    swept.names = names
    return swept


def labelled[Value](values: Iterable[Value]) -> dict[Any, Value]:
    """Return swept values by hashable labels that are the same in every process.

    Plain values and components are their own labels, so the result is shorter if one of them repeats.
    """
    if isinstance(values, Named):
        if values != [*values.names.values()]:
            raise KnobError("named", "got a list that was changed afterwards; expected all values in dsgd.named(...)")
        return {Name(name): value for name, value in values.names.items()}

    values = [*values]
    by_label = {}
    for value, name, label in zip(values, _numbered(values, _name), _numbered(values, _kind), strict=True):
        if is_plain(value) or isinstance(label, tuple):
            by_label[label] = value
        else:
            by_label[Name(as_typed(name))] = value
    return by_label


def check_functions_differ(setting: str, values: Iterable[Any]) -> None:
    """Raise KnobError for swept functions that share their loop's variable."""
    if any(are_of_one_loop(*pair) for pair in combinations(filter(isfunction, values), 2)):
        got = "functions that read the same variables, so that all have the last value of their loop"
        raise KnobError(setting, f"got {got}; expected different ones: bind the value by functools.partial")


def are_of_one_loop(first: Any, second: Any) -> bool:
    """Return True for two functions that one scope has made of the same code, variables and defaults."""

    def held(function: Any) -> list[int]:
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        return [*map(id, (function.__code__, function.__globals__, *(function.__closure__ or ()), *defaults))]

    # Two calls of a factory share no variables, or have none.
    has_scope = bool(first.__closure__) or "<locals>" not in first.__code__.co_qualname
    return first is not second and has_scope and held(first) == held(second)


def taking_names[Value](
    make: Callable[..., Value], values: Mapping[str, Any]
) -> tuple[Callable[..., Value], dict[str, Any]]:
    """Return a factory and the values of its keywords, both with names in place of the values of `named` lists."""
    tables = {keyword: labelled(swept) for keyword, swept in values.items() if isinstance(swept, Named)}
    if not tables:
        return make, dict(values)

    def make_by_names(**settings: Any) -> Value:
        for keyword, table in tables.items():
            settings[keyword] = table.get(settings[keyword], settings[keyword])
        return make(**settings)

    return make_by_names, {**values, **{keyword: [*table] for keyword, table in tables.items()}}


def with_names[Value](runs: Mapping[Key, Value]) -> dict[Key, Value]:
    """Return the runs by equal keys that show a name for each object."""
    if not all(isinstance(key, Key) for key in runs):
        return dict(runs)
    names = {}
    for setting in {setting for key in runs for setting, _ in key.settings}:
        values = [*dict.fromkeys(dict(key.settings).get(setting) for key in runs)]
        names[setting] = dict(zip(values, _numbered(values, _name), strict=True))

    renamed = {}
    for key, run in runs.items():
        shown = dict(key.shown)
        for setting, value in key.settings:
            if not is_plain(value) and not is_plain(shown.get(setting)):
                shown[setting] = names[setting][value]
        renamed[key.shown_as(Key(**shown))] = run
    return renamed


def names_in(keys: Iterable[object]) -> list[str]:
    """Return the settings whose names take precedence over recorded values, for the index."""
    pairs = (pair for key in keys if isinstance(key, Key) for pair in key.settings)
    return sorted({setting for setting, value in pairs if isinstance(value, Name)})


def with_plain_names(key: Key) -> Key:
    """Return an equal key whose names are plain strings, which any library can save."""
    if not isinstance(key, Key):
        return key

    def plain(pairs: Iterable[tuple[str, Any]]) -> tuple[tuple[str, Any], ...]:
        return tuple((name, str(value) if isinstance(value, Name) else value) for name, value in pairs)

    return key._with(settings=plain(key.settings), shown=plain(key.shown))


def with_sizes[Run: RunSpec](runs: Mapping[Key, Run]) -> Mapping[Key, Run]:
    """Return the runs by equal keys that show n, if it differs and no setting of the keys has it."""
    if len({run.n for run in runs.values()}) < 2 or not all(isinstance(key, Key) for key in runs):
        return runs
    for setting in {setting for key in runs for setting, _ in key.shown}:
        if setting == "n" or all(key.fits({setting: run.n}) for key, run in runs.items()):
            return runs
    sized = {}
    for key, run in runs.items():
        shown = dict(key.settings, n=run.n) | dict(key.shown)
        sized[key.shown_as(Key(**shown)).followed_by(dict(key.following, n=run.n))] = run
    return sized


def component_name(value: Any) -> str | None:
    """Return the name that a sweep gives to one of dsgd's components, such as `sam(rho=0.1)`; None for other values."""
    return as_typed(_name(value)) if not is_plain(value) and _is_component(value) else None


def _numbered(values: Sequence[Any], name_of: Callable[[Any], Any]) -> list[Any]:
    """Return a label for each value. Objects that share a name get their positions too."""

    def label_of(value: Any) -> Any:
        if isinstance(value, Mapping):
            return as_typed({name: label_of(inner) for name, inner in value.items()})
        if isinstance(value, list | tuple):
            return tuple(map(label_of, value))
        return name_of(value)

    labels = [*map(label_of, values)]
    return [
        f"{label} #{i + 1}" if labels.count(label) > 1 and label is not values[i] else label
        for i, label in enumerate(labels)
    ]


def _is_component(value: Any) -> bool:
    from dsgd.settings.registry import PARTS  # it loads networkx and scipy

    return type(value) in PARTS


def _kind(value: Any) -> Any:
    """Return the name of an object's function or class. Plain values and components stay."""
    if isinstance(value, str | int | float | None) or _is_component(value):
        return value
    return getattr(getattr(value, "func", value), "__name__", type(value).__name__)


def _name(value: Any) -> Any:
    """Return an object's own name, or else its kind with the parameters that were set: `dirichlet(alpha=0.1)`."""
    from dsgd.settings.registry import PARTS

    if is_plain(value):
        return value
    kind = PARTS.get(type(value)) or _kind(value)
    own_name = getattr(value, "name", None)
    if isinstance(own_name, str) and own_name.strip() and not _is_component(value):
        return " ".join(own_name.split())

    words, parameters = [], {}
    if isinstance(value, partial):
        words, parameters = [as_typed(_name(argument)) for argument in value.args], value.keywords
    elif is_dataclass(type(value)):
        for field in fields(value):
            if field.repr and repr(parameter := getattr(value, field.name)) != repr(field.default):
                parameters[field.name] = parameter
    words += [f"{name}={as_typed(*_numbered([parameter], _name))}" for name, parameter in parameters.items()]
    text = ", ".join(words)
    return f"{kind}({text})" if 0 < len(text) <= LONGEST else kind
