"""Describe the parameters of a part: type, default, and the allowed values, taken from the part's error messages."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import MISSING, Field, dataclass, fields
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from docs.extension.prose import markdown
from dsgd.training.run import PARTS
from dsgd.training.settings.parts import TABLES
from dsgd.training.settings.registry import KINDS

WRONG = (-1, 0, 1e12, "?", ())  # for any parameter with limits, one of them is outside
STANDING_IN = {float: 0.5, int: 1, str: "digits"}  # for parameters without a default, while another is tried
SPELLED = {int: "integer", float: "number", str: "string", bool: "true, false", NoneType: "null"}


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
    """Those of a frozen dataclass, in its order."""
    hints = get_type_hints(part)
    return [
        Knob(f.name, kind(hints[f.name]), _default(f), markdown(_allowed(part, f.name, hints[f.name])))
        for f in fields(part)
        if f.name not in without
    ]


def kind(hint: Any) -> str:
    """A type as a configuration has it."""
    arguments = get_args(hint)
    if hint in TABLES:
        name = anchor(hint).replace("-", " ")
        return f"{'an' if name[0] in 'aeiou' else 'a'} [{name}](configuration.md#{anchor(hint)})"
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


def anchor(hint: Any) -> str:
    """Of the section of a kind of part, such as `learning-rate`."""
    name = next(name for name, kind in KINDS.items() if kind.table is TABLES[hint])
    return name.replace("_", "-")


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
    words = {True: "true", False: "false", None: "null"} if value is None or isinstance(value, bool) else {}
    return words[value] if words else PARTS.get(type(value)) or str(value)


def _allowed(part: type[Any], knob: str, hint: Any) -> str:
    """Return the allowed values; an empty text for a parameter that is a part or a list of parts."""
    return "" if hint in TABLES or any(inner in TABLES for inner in get_args(hint)) else allowed(part, knob)


def allowed(part: type[Any], knob: str) -> str:
    """What the part says to a value that cannot be; empty where it takes all of the type."""
    required = {f.name: _stand_in(f) for f in fields(part) if f.default is f.default_factory is MISSING}
    for value in WRONG:
        try:
            part(**required | {knob: value})
        except (ValueError, TypeError, AttributeError) as error:
            _, expects, expected = str(error).partition("; expected ")
            if getattr(error, "knob", "") == knob and expects:
                return expected.removeprefix("one of ")
    return ""


def _stand_in(knob: Field[Any]) -> Any:
    return next((value for of, value in STANDING_IN.items() if of.__name__ in str(knob.type)), None)
