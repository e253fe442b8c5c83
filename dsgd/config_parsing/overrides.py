"""Apply command-line overrides such as `learning_rate.lr=0.3` to a configuration, in Hydra's syntax."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import permutations
from typing import Any

from dsgd.config_parsing.short_forms import yielding_to
from dsgd.config_parsing.sweeps import key_of
from dsgd.errors import InputError
from dsgd.settings.changed_run import OUTLASTING
from dsgd.settings.dotted_keys import BARE as BARE
from dsgd.settings.dotted_keys import mapping_at, with_value
from dsgd.settings.length import ALTERNATIVES
from dsgd.settings.parameters import as_mapping, empties, has_other_kind, without
from dsgd.storage.safe_yaml import MAX_DEPTH, read_text


def with_overrides(config: Mapping[str, Any], overrides: Sequence[str]) -> tuple[dict[str, Any], list[str]]:
    """Merge all valid overrides into plain values; return these and a sentence for each invalid override.

    Their order matters only if they set a key twice: then the later value counts.
    """
    overrides = sorted(_without_replaced(overrides), key=_rank)
    result, problems = _applied(yielding_to(_applied({}, overrides)[0], config), overrides)
    overridden = [*map(key_of, overrides)]
    for lengths in ALTERNATIVES:
        for key, rival in permutations(lengths, 2):
            if key in overridden and rival not in overridden and result.get(key) is not None:
                result.pop(rival, None)
    return result, problems


def _rank(override: str) -> list[bool]:
    """Return the sort key that puts a component first, then its name, and then its other parameters."""
    return [key not in ("name", *BARE.values()) for key in key_of(override).split(".")[1:]]


def _without_replaced(overrides: Sequence[str]) -> list[str]:
    """Drop each parameter that a later value of its component sets again."""
    kept: list[str] = []
    for override in overrides:
        kept = [earlier for earlier in kept if not _sets(override, key_of(earlier))]
        kept.append(override)
    return kept


def _sets(override: str, path: str) -> bool:
    """Return True if an override's value has a key, as `gradient=sam` has `gradient.name`."""
    if not path.startswith(f"{key_of(override)}."):
        return False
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
    old: Any = config
    for key in keys:
        old = old.get(key) if isinstance(old, Mapping) else None
    return with_value(config, keys, _merged(old, read_text(text, path, path), ".".join(keys)))


def _merged(old: Any, new: Any, path: str) -> Any:
    """Return the new value with the other keys of the old one. Another name drops the old name's parameters."""
    if not (isinstance(old, str | Mapping) and isinstance(new, str | Mapping)):
        return new
    if isinstance(old, str) and isinstance(new, str):
        return new
    if "." in path and empties(old, new):
        return new
    bare = BARE.get(path, "name")
    kept, changes = as_mapping(old, bare), as_mapping(new, bare)
    has_other_name = bare == "name" and bare in kept and changes.get(bare, kept[bare]) != kept[bare]
    if has_other_name:
        kept = {key: value for key, value in kept.items() if key in OUTLASTING.get(path, ())}
    if kept.get("name") == "torch" and has_other_kind(changes, kept.get("kind")):
        kept = without(kept, "options")
    merged = kept | {key: _merged(kept.get(key), value, f"{path}.{key}") for key, value in changes.items()}
    return new if merged == changes else merged
