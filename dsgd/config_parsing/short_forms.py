"""The short forms `n` and `lr`, which stand for `topology.n` and `learning_rate.lr` as they do in `Run`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dsgd.settings.problems import shown


@dataclass(frozen=True)
class Short:
    """The parameter `key` of the part `field`. A string in the part's place is its parameter `bare`.

    With `alone`, a number in the part's place is this parameter too, as in `learning_rate: 0.1`.
    """

    key: str
    field: str
    bare: str
    alone: bool = False

    def in_full(self, given: Mapping[str, Any]) -> str | None:
        """Return the long key by which a configuration sets the parameter, if it does."""
        part = given.get(self.field)
        if self.alone and type(part) in (int, float):
            return self.field
        return f"{self.field}.{self.key}" if isinstance(part, Mapping) and self.key in part else None

    def without(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the configuration without the parameter, however it is spelled."""
        left = {key: value for key, value in given.items() if key != self.key}
        if self.in_full(given):
            part = left.pop(self.field)
            if isinstance(part, Mapping):
                left[self.field] = {key: value for key, value in part.items() if key != self.key}
        return left


SHORT_FORMS = (Short("n", "topology", "graph"), Short("lr", "learning_rate", "name", alone=True))
SHORT_KEYS = tuple(short.key for short in SHORT_FORMS)


def yielding_to(overrides: Mapping[str, Any], config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a file's configuration without the parameters that the overrides set in the other spelling."""
    left = dict(config)
    for short in SHORT_FORMS:
        if overrides.get(short.key) is not None:
            left = short.without(left)
        elif short.in_full(overrides):
            left.pop(short.key, None)
    return left


def spelled_out(given: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Move the short forms into their parts; return the configuration and a sentence for each conflict."""
    values, problems = dict(given), []
    for short in SHORT_FORMS:
        if (number := values.pop(short.key, None)) is None:
            continue
        part = values.get(short.field, {})
        if long := short.in_full(values):
            other = f"{long}={shown(part if long == short.field else part[short.key])}"
            problems.append(f"{short.key}: got {shown(number)} beside {other}; expected one of them: they say the same")
        elif isinstance(part, str | Mapping):  # anything else is refused when the part is read
            values[short.field] = {**({short.bare: part} if isinstance(part, str) else part), short.key: number}
    return values, problems
