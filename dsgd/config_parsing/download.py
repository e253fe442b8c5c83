"""Separate the permission `task.download` from the typed settings that decide a job's results and folder."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd.config_parsing import changes
from dsgd.config_parsing.overrides import with_overrides
from dsgd.config_parsing.sweeps import key_of
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.data.download import DATA_KEYS, has_own_download
from dsgd.data.download import SETTING as DOWNLOAD
from dsgd.errors import ConfigError
from dsgd.learning_task.task import without_downloads
from dsgd.settings.parts import plain
from dsgd.storage.safe_yaml import read_text


def split_download(words: Sequence[str], keys: Sequence[str] = (DOWNLOAD,)) -> tuple[bool, list[str]]:
    """Return the value of `task.download`, which decides no result, and the other overrides."""
    download, others = False, []
    for word in words:
        if (key := key_of(word)) in keys:
            download = plain(bool, read_text(word.partition("=")[2], key, key), key)
        else:
            others.append(word)
    return download, others


def split_study_download(settings: Any, words: Sequence[str]) -> tuple[bool, list[str]]:
    """Split a study's overrides likewise. Most studies call their data set `data`, so `data.download` counts too."""
    keys = [f"{name}.download" for name in ("task", "data") if not _is_own(settings, name, words)]
    return split_download(words, keys)


def _is_own(settings: Any, name: str, words: Sequence[str]) -> bool:
    """True if the words set an ordinary parameter or key `download` in this setting of a study."""
    if f"{name}.download" not in map(key_of, words):
        return False
    try:
        value = changes(settings, words)[name]
    except ConfigError:
        return False
    return isinstance(value, Mapping) or has_own_download(type(value))


def refuse_swept_download(typed: TypedSettings) -> None:
    """Raise ConfigError if a sweep varies the permission."""
    if DOWNLOAD in typed.sweep.swept and _sets_download(typed):
        raise ConfigError(f"{DOWNLOAD}: got several values; expected one, since it does not change the results")


def _sets_download(typed: TypedSettings) -> bool:
    """True if the first run sets dsgd's `download`, and not a custom task's parameter of that name."""
    first, _ = with_overrides(typed.content, typed.sweep.overrides(next(typed.sweep.choices())))
    return bool(without_downloads(first) != first)


def fixed_settings(typed: TypedSettings) -> dict[str, Any]:
    """Return the settings that are not swept, as they would be typed without `task.download`."""
    words = typed.sweep.fixed()
    if _sets_download(typed):
        permissions = tuple(f"{key}.download" for key in DATA_KEYS)  # network.download is a bandwidth
        words = [word for word in words if not key_of(word).endswith(permissions)]
    given, _ = with_overrides(typed.content, words)
    settings = without_downloads(given)
    if settings.get("task") != given.get("task") and [*settings["task"]] == ["name"]:
        settings["task"] = settings["task"]["name"]
    return settings
