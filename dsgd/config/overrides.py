"""Apply command-line overrides such as `learning_rate.lr=0.3` to a configuration, in Hydra's syntax."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from itertools import permutations
from typing import Any

from dsgd.config.short_forms import yielding_to
from dsgd.config.sweeps import key_of
from dsgd.errors import InputError, UnknownKey, cut, one_line
from dsgd.storage.safe_yaml import MAX_DEPTH, read_text
from dsgd.training.settings.changed_topology import overridden_topology
from dsgd.training.settings.dotted_keys import BARE as BARE
from dsgd.training.settings.dotted_keys import mapping_at, with_value
from dsgd.training.settings.length import ALTERNATIVES


def with_overrides(config: Mapping[str, Any], overrides: Sequence[str]) -> tuple[dict[str, Any], list[str]]:
    """Apply all valid overrides; return the configuration and a sentence for each invalid one.

    Their order matters only if they set a key twice: then the later value counts.
    """
    overrides = sorted(_without_replaced(overrides), key=_rank)
    result, problems = _applied(yielding_to(_applied({}, overrides)[0], config), overrides)
    overridden = [*map(key_of, overrides)]
    for lengths in ALTERNATIVES:
        for key, rival in permutations(lengths, 2):
            if key in overridden and rival not in overridden and result.get(key) is not None:
                result.pop(rival, None)
    if "topology" in result and "topology" not in overridden:
        try:
            result["topology"] = overridden_topology(config.get("topology"), result["topology"])
        except ValueError as error:
            result["topology"] = config["topology"]
            problems.append(str(error))
    return result, problems


def of_replaced_components(overrides: Sequence[str], problems: Sequence[str]) -> list[str]:
    """Return the parameters that a later override's component does not have, each with a warning.

    Scripts put common settings first, as in `gradient.rho=0.1 gradient=plain`.
    """
    unknown = tuple(f"{problem.key}." for problem in problems if isinstance(problem, UnknownKey))
    unused = []
    for index, override in enumerate(overrides):
        key = key_of(override)
        outer = [later for later in overrides[index + 1 :] if key.startswith(f"{key_of(later)}.")]
        if outer and f"{key}.".startswith(unknown):
            warnings.warn(cut(one_line(f"{key} has no effect, since {outer[-1]} has no such parameter")), stacklevel=1)
            unused.append(override)
    return unused


def _rank(override: str) -> list[bool]:
    """Return the sort key that puts a component first, then its name, and then its other parameters."""
    return [key not in ("name", *BARE.values()) for key in key_of(override).split(".")[1:]]


def _without_replaced(overrides: Sequence[str]) -> list[str]:
    """Drop each parameter that a later value of its component sets again, or whose component is chosen again."""
    kept: list[str] = []
    for override in overrides:
        outer = key_of(override)
        is_chosen = False
        for earlier in [*kept]:
            key = key_of(earlier)
            is_chosen |= key in (outer, f"{outer}.name")
            if key.startswith(f"{outer}.") and (is_chosen or _sets(override, key)):
                kept.remove(earlier)
        kept.append(override)
    for key in sorted({*map(key_of, overrides)} - {*map(key_of, kept)}):
        sentence = f"{key} has no effect, since a later override sets it or its component a second time"
        warnings.warn(cut(one_line(sentence)), stacklevel=1)
    return kept


def _sets(override: str, path: str) -> bool:
    """Return True if an override's value has a key, as `gradient=sam` has `gradient.name`."""
    keys = path.split(".")
    try:
        node: Mapping[str, Any] = with_override({}, override)
        for depth, key in enumerate(keys[:-1], start=1):
            node = mapping_at(node.get(key), tuple(keys[:depth]), keys[depth:])
    except ValueError:  # `_applied` reports it
        return False
    return keys[-1] in node


def _applied(config: dict[str, Any], overrides: Sequence[str]) -> tuple[dict[str, Any], list[str]]:
    problems = []
    for override in overrides:
        try:
            config = with_override(config, override)
        except ValueError as error:
            problems.append(str(error))
    return config, problems


def with_override(config: Mapping[str, Any], override: str) -> dict[str, Any]:
    """Apply one override `a.b=c`.

    A bare string on the way to b becomes {name: string}. Raise ValueError if it is invalid.
    """
    path, equals, text = override.partition("=")
    keys = path.strip().split(".")
    if not equals or not all(keys) or len(keys) > MAX_DEPTH:
        quotes = "" if equals else ", in quotes if it has spaces"
        raise InputError(f"got {override[:100]!r}; expected path.to.key=value{quotes}")
    return with_value(config, keys, read_text(text, path, path))
