"""Describe the parameters of a part: type, default, and the allowed values, taken from the part's error messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import MISSING, Field, dataclass, fields, is_dataclass
from functools import partial
from inspect import signature
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from docs.extension.prose import markdown
from dsgd.data.download import Downloadable
from dsgd.settings.parts import TABLES
from dsgd.settings.registry import KINDS
from dsgd.training.run import PARTS
from topologies.networks import Custom, Lan

WRONG = (-1, 0, 1e12, "?", ())  # for any parameter with limits, one of them is outside
STANDING_IN = {float: 0.5, int: 1, str: "digits"}  # for parameters without a default, while another is tried
SPELLED = {int: "integer", float: "number", str: "string", bool: "true, false", NoneType: "null"}
# The annotations of graphs stay text, since their return type nx.Graph[int] cannot be evaluated.
GRAPH_HINTS = {"int": int, "float": float, "int | None": int | None, "float | None": float | None}
GRAPH_SIZE = 16  # of a graph whose parameters are tried
TRIED_AS = {Custom: Lan}  # a network without a step time refuses that before it checks its other parameters
SECTIONS = {  # where the reference lists the components of each kind
    "graph": "topologies.md#graphs",
    "weights": "topologies.md#weights",
    "schedule": "topologies.md#time-varying-topologies",
    "gradient": "methods.md#gradients",
    "source": "methods.md#covariance-sources",
    "optimizer": "methods.md#optimizers",
    "learning_rate": "methods.md#learning-rates",
    "algorithm": "algorithms.md#built-in-algorithms",
    "gossip": "algorithms.md#gossip-strategies",
    "compressor": "compressors.md#parameters",
    "model": "components.md#models",
    "pretraining": "components.md#initial-weights",
    "loss": "components.md#losses",
    "task": "components.md#datasets",
    "partition": "components.md#partitions",
    "augmentation": "components.md#augmentations",
    "metric": "metrics.md",
    "links": "components.md#link-failures-and-churn",
    "attack": "components.md#byzantine-attacks",
    "aggregation": "components.md#robust-aggregation-rules",
    "network": "components.md#networks",
    "backend": "components.md#backends",
}


@dataclass(frozen=True)
class Knob:
    """One row of a reference: Markdown."""

    name: str
    kind: str
    default: str
    allowed: str

    @property
    def row(self) -> tuple[str, ...]:
        return f"`{self.name}`", self.kind, self.default, self.allowed


def knobs(part: Any, without: tuple[str, ...] = ()) -> list[Knob]:
    """Return the parameters of a frozen dataclass, or of a graph's function, in their order."""
    if not is_dataclass(part):
        return _graph_knobs(part, without)
    hints = get_type_hints(part)
    parameters = [
        Knob(f.name, kind(hints[f.name]), _default(f), markdown(_allowed(part, f.name, hints[f.name])))
        for f in fields(part)
        if f.name not in without
    ]
    if issubclass(part, Downloadable):  # the permission is an argument, and no field
        parameters.append(Knob("download", kind(bool), "`false`", ""))
    return parameters


def _graph_knobs(graph: Callable[..., Any], without: tuple[str, ...]) -> list[Knob]:
    parameters = []
    for name, parameter in signature(graph).parameters.items():
        if name not in without:
            hint = GRAPH_HINTS[parameter.annotation]
            bounds = _expected(partial(graph, GRAPH_SIZE), name)
            parameters.append(Knob(name, kind(hint), f"`{spelled(parameter.default)}`", markdown(bounds)))
    return parameters


def kind(hint: Any) -> str:
    """A type as a configuration has it."""
    arguments = get_args(hint)
    if hint in TABLES:
        name = next(name for name, kind in KINDS.items() if kind.table is TABLES[hint])
        return f"{'an' if name[0] in 'aeiou' else 'a'} [{name.replace('_', ' ')}]({SECTIONS[name]})"
    if get_origin(hint) is Literal:
        return names(arguments)
    if get_origin(hint) in (Union, UnionType):
        return " or ".join(dict.fromkeys(map(kind, arguments)))
    if get_origin(hint) is dict:
        return "mapping"
    if get_origin(hint) is tuple:
        item = kind(arguments[0]).removeprefix("a ").removeprefix("an ")
        return f"list of ({item})" if get_origin(arguments[0]) in (Union, UnionType) else f"list of {item}"
    return SPELLED.get(hint) or f"`{PARTS.get(hint, getattr(hint, '__name__', str(hint)))}`"


def names(allowed: Iterable[str]) -> str:
    """Names as Markdown."""
    return ", ".join(f"`{name}`" for name in allowed)


def _default(knob: Field[Any]) -> str:
    value = knob.default if knob.default_factory is MISSING else knob.default_factory()
    return "required" if value is MISSING else f"`{spelled(value)}`"


def spelled(value: Any) -> str:
    """A default as a configuration spells it."""
    if isinstance(value, tuple | list):
        return f"[{', '.join(map(spelled, value))}]"
    if value == "":
        return '""'
    if type(value) in PARTS and (changed := _changed_fields(value)):
        return f"{{name: {PARTS[type(value)]}, {', '.join(changed)}}}"
    words = {True: "true", False: "false", None: "null"} if value is None or isinstance(value, bool) else {}
    return words[value] if words else PARTS.get(type(value)) or str(value)


def _changed_fields(part: Any) -> list[str]:
    """Spell the parameters of a component that differ from the defaults of its class."""
    values = {f: getattr(part, f.name) for f in fields(part)}
    return [f"{f.name}: {spelled(value)}" for f, value in values.items() if f.default not in (MISSING, value)]


def _allowed(part: type[Any], knob: str, hint: Any) -> str:
    """Return the allowed values; an empty text for a parameter that is a part or a list of parts."""
    return "" if hint in TABLES or any(inner in TABLES for inner in get_args(hint)) else allowed(part, knob)


def allowed(part: type[Any], knob: str) -> str:
    """What the part says to a value that cannot be; empty where it takes all of the type."""
    required = {f.name: _stand_in(f) for f in fields(part) if f.default is f.default_factory is MISSING}
    return _expected(partial(TRIED_AS.get(part, part), **required), knob)


def _expected(build: Callable[..., Any], knob: str) -> str:
    for value in WRONG:
        try:
            build(**{knob: value})
        except (ValueError, TypeError, AttributeError) as error:
            _, expects, expected = str(error).partition("; expected ")
            if getattr(error, "knob", "") == knob and expects:
                return expected.removeprefix("one of ").partition("; the nearest")[0]
    return ""


def _stand_in(knob: Field[Any]) -> Any:
    return next((value for of, value in STANDING_IN.items() if of.__name__ in str(knob.type)), None)
