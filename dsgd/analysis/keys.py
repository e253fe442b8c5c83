"""The key of a run among many: the settings in which it differs from the others."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from enum import Enum
from numbers import Number
from pathlib import PurePath
from typing import Any

import numpy as np

from dsgd.reports.part_names import is_opaque

# The spellings of a configuration, or of `Run`, that stand for a longer path.
FULL_PATHS = {"topology": "topology.graph", "graph": "topology.graph", "n": "topology.n"}
FULL_PATHS |= dict.fromkeys(("lr", "learning_rate"), "learning_rate.lr")
RUN = "run"  # the setting whose values are the names of whole runs, or their positions in a list


@dataclass(frozen=True, init=False)
class Key:
    """The swept settings that identify one run of a sweep, or one arm of an equivalence.

    Args:
        settings: The value of each swept setting, in the sweep's order.

    >>> from dsgd.study import Key
    >>> key = Key(topology="ring", seed=3)
    >>> key["seed"]
    3
    >>> dict(key)
    {'topology': 'ring', 'seed': 3}
    """

    settings: tuple[tuple[str, Any], ...]
    # The settings as tables and legends name them.
    shown: tuple[tuple[str, Any], ...] = field(compare=False, repr=False)
    # Settings that the others decide, such as a tuned rate. The key itself need not have them.
    following: tuple[tuple[str, Any], ...] = field(compare=False, repr=False)
    # Those of `shown` that stand for a whole part, as "top_k 0.01" does, each with the settings that it replaces.
    joined: tuple[tuple[str, tuple[tuple[str, Any], ...]], ...] = field(compare=False, repr=False)
    # The path in the configuration of each short name, such as task.partition.alpha of alpha. A grid's keys have none.
    paths: tuple[tuple[str, str], ...] = field(default=(), compare=False, repr=False)
    # The settings of a loaded run as its sweep spelled them, for data frames.
    typed: tuple[tuple[str, Any], ...] = field(default=(), compare=False, repr=False)
    # The recorded settings of a loaded run that has names. They select and group the run too.
    _alias: Key | None = field(default=None, compare=False, repr=False)
    # True if the names take precedence over the alias, as those of `dsgd.named` do.
    _is_named: bool = field(default=False, compare=False, repr=False)
    # A factory's keywords that only select, because some of their values are also those of a recorded setting.
    _keywords: tuple[tuple[str, Any], ...] = field(default=(), compare=False, repr=False)

    def __init__(self, **settings: Any) -> None:
        object.__setattr__(self, "settings", tuple(settings.items()))
        object.__setattr__(self, "shown", self.settings)
        object.__setattr__(self, "following", ())
        object.__setattr__(self, "joined", ())

    def __setstate__(self, state: dict[str, Any]) -> None:
        # A pickle may have the settings alone.
        vars(self).update({"shown": state["settings"], "following": (), "joined": ()} | state)

    def shown_as(self, other: Key) -> Key:
        """Return an equal key that tables and legends name by the settings of another."""
        key = copy(self)
        object.__setattr__(key, "shown", other.settings)
        return key

    def followed_by(self, settings: Mapping[str, Any]) -> Key:
        """Return an equal key which knows that the other settings decide these, as an arm decides its tuned rate."""
        key = copy(self)
        object.__setattr__(key, "following", tuple(settings.items()))
        return key

    def joining(self, parts: Mapping[str, Mapping[str, Any]]) -> Key:
        """Return an equal key which knows that these shown settings each replace the settings of a part."""
        key = copy(self)
        object.__setattr__(key, "joined", tuple((name, tuple(own.items())) for name, own in parts.items()))
        return key

    def _with_paths(self, paths: Iterable[tuple[str, str]], typed: Iterable[tuple[str, Any]] = ()) -> Key:
        key = copy(self)
        object.__setattr__(key, "paths", tuple(paths))
        object.__setattr__(key, "typed", tuple(typed))
        return key

    def _with(self, **fields: Any) -> Key:
        key = copy(self)
        vars(key).update(fields)
        return key

    def spelled_out(self, part: str) -> Key:
        """Return an equal key that shows the single settings of a part in place of its short name."""
        # A parameter that follows from the kind of part adds nothing to its name.
        joined = {name: [one for one in own if one[0] not in dict(self.following)] for name, own in self.joined}
        shown = (pair for one in self.shown for pair in (joined.get(part, [one]) if one[0] == part else [one]))
        return self.shown_as(Key(**dict(shown))).joining({name: dict(own) for name, own in self.joined if name != part})

    def without_part(self, part: str) -> Key:
        """Return the key without a setting and, if that is a part, without its parameters. The rest is shown alike."""
        gone = {part, *dict(dict(self.joined).get(part, ()))}
        shown, following = ({k: v for k, v in some if k not in gone} for some in (self.shown, self.following))
        key = self._with(_alias=None).without([*gone]).shown_as(Key(**shown)).followed_by(following)
        key = key._with(_alias=self._alias and self._alias.without_part(part))
        return key.joining({name: dict(own) for name, own in self.joined if name != part})

    def extended(self, name: str, value: Any) -> Key:
        """Return the key with one more setting."""
        key = copy(self)
        for own in ("settings", "shown"):
            object.__setattr__(key, own, (*vars(self)[own], (name, value)))
        return key._with(_alias=self._alias and self._alias.extended(name, value))

    def chosen(self) -> Key:
        """Return the key without the settings that follow from others, and those that this run does not have."""
        following = dict((self._alias if self._alias and self._alias == self else self).following)
        return Key(**{name: value for name, value in self.settings if name not in following and value is not None})

    def __getitem__(self, name: str) -> Any:
        settings = dict(selectors(self))
        return settings[name if name in settings else setting_name([self], name)]

    def keys(self) -> list[str]:
        """Return the names of the settings, so that `dict(key)` and `**key` work."""
        return [name for name, _ in self.settings]

    def fits(self, settings: Mapping[str, Any]) -> bool:
        """Return True if the key has all these settings."""
        pairs = selectors(self)
        return all(pair in pairs for pair in settings.items())

    def without(self, names: Sequence[str]) -> Key:
        """Return the key without the settings of these names."""
        alias, settings, shown = self._alias, dict(self.settings), labels_of(self)
        if alias and self.paths:
            swept = {name: value for name, value in self.shown if name not in dict(self.following)}
            if {*names} & swept.keys() - settings.keys():
                settings = swept
            elif {*names} & {*alias.keys()} - swept.keys():
                return alias.without(names)
            shown = {name: value for name, value in self.shown if name in swept | settings}
        key = Key(**{name: value for name, value in settings.items() if name not in names})
        key = key.shown_as(Key(**{name: label for name, label in shown.items() if name not in names}))
        key = key._with(_alias=alias and alias.without(names), _is_named=self._is_named)
        typed = (one for one in self.typed if setting_name([self], one[0]) not in names)
        key = key._with_paths(self.paths, typed) if self.paths else key
        return key.followed_by(dict(self.following)) if self.following else key

    def __str__(self) -> str:
        # Labels are stored and must differ, which the short texts of two runs need not.
        values = {name: repr(one) if hasattr(one, "with_settings") else one for name, one in labels_of(self).items()}
        return " ".join(f"{name}={value}" for name, value in values.items())


def is_plain(value: Any) -> bool:
    """Return True for a value that needs no name, because it prints briefly."""
    if isinstance(value, tuple | list | frozenset):
        return all(map(is_plain, value))
    is_dtype_or_device = type(value).__name__ in ("dtype", "device")
    return is_dtype_or_device or isinstance(value, str | Number | np.generic | PurePath | Enum | range | None)


def hashable(value: Any) -> Any:
    """Return a recorded setting's value as one that a key can have."""
    if isinstance(value, list):
        return tuple(map(hashable, value))
    return str(value) if isinstance(value, dict) else value


def labels_of(key: Key) -> dict[str, Any]:
    """Return the settings of a key with names in place of objects."""
    shown = dict(key.shown)
    return {name: one if is_plain(one) else shown.get(name, one) for name, one in key.settings}


def tuned_values(key: Key) -> dict[str, Any]:
    """Return the values that tables show because they follow from a key, other than a loaded run's recorded ones."""
    following, recorded = dict(key.following), dict(key.paths)
    return {name: value for name, value in key.shown if name in following and name not in recorded}


def selectors(key: Key) -> tuple[tuple[str, Any], ...]:
    """Return each setting and value that selects a run. A setting may have several values, the key's own one last."""
    if key._alias is None:
        return key._keywords + key.shown + key.settings
    decided = tuple(pair for pair in key.following if pair[0] in dict(key._alias.shown))
    return key._keywords + decided + selectors(key._alias) + key.shown + key.settings


def current_key(keys: Iterable[Key], key: Key) -> Key:
    """Return the one of the keys that another stands for, by its alias or its names. Raise KeyError if none does."""
    for own in keys:
        if isinstance(own, Key) and key in (own._alias or own, Key(**labels_of(own)), Key(**dict(own.shown))):
            return own
    raise KeyError(key)


def columns_of(key: Key) -> dict[str, Any]:
    """Return the settings for a DataFrame: all that select the run, except digests and the entries of a matrix."""
    values, paths = settings_of(key), dict(key.paths)
    names = dict(key.settings + key.shown + selectors(key))
    return {name: values[name] for name in names if name in dict(key.shown) or not is_opaque(paths.get(name, ""))}


def count_groups(columns: Iterable[Sequence[Any]]) -> int:
    """Return the number of different rows in columns that have a value for each run."""
    return len({*zip(*columns, strict=True)}) or 1


def group_alike(first: Sequence[Any], second: Sequence[Any]) -> bool:
    """Return True if the same runs agree in the first values as in the second."""
    return count_groups([first]) == count_groups([second]) == count_groups([first, second])


def settings_of(key: Key) -> dict[str, Any]:
    """Return all settings that a reader can name, with their values as tables show them."""
    aliased = settings_of(key._alias) if key._alias else {}
    return aliased | dict(key.following + key.settings + key.shown)


def setting_name(keys: Collection[Key], spelling: str) -> str:
    """Return the name that the keys have for a setting; the spelling itself if it means none of them, or several.

    >>> keys = [Key(graph="ring", alpha=0.1)]
    >>> setting_name(keys, "topology"), setting_name(keys, "task.partition.alpha")
    ('graph', 'alpha')
    """
    if not isinstance(spelling, str) or any(spelling in settings_of(key) for key in keys):
        return spelling
    paths = {name: dict(key.paths).get(name) for key in keys for name in settings_of(key)}
    asked = FULL_PATHS.get(spelling, spelling).removesuffix(".name")
    full = {name: (path or FULL_PATHS.get(name, name)).removesuffix(".name") for name, path in paths.items()}
    found = (
        [name for name, path in full.items() if path == asked]
        or [name for name, path in full.items() if path.endswith(f".{asked}")]
        # A grid names a setting freely, most often by the end of its path. Its seed is the run's, not the graph's.
        or [name for name, path in full.items() if not paths[name] and name != "seed" and asked.endswith(f".{path}")]
    )
    if len(found) > 1:  # a loaded run may have both the sweep's spelling and the recorded one
        found = [name for name in found if paths[name]]
    return found[0] if len(found) == 1 else spelling
