"""Find a folder's custom components whose names now mean built-in ones, because their code is not loaded."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from dsgd.errors import ConfigError
from dsgd.recording.stored.evidence import Evidence
from dsgd.settings.registry import KINDS, OURS


def namesakes(evidence: Evidence, supplied: Collection[str] = ()) -> dict[str, str]:
    """Return the settings that would get another component than they were trained with, each with the reason.

    `supplied` names the objects that the user has given: model, loss or data.
    """
    reasons = {}
    for place in evidence.identity.parts:
        kind, keys = _kind_and_keys(place)
        if kind not in KINDS or place == "task":  # a subclass of Task is stored by the name of its data
            continue
        if place.removeprefix("task.").partition(".")[0] in supplied:
            continue
        name = _name_at(evidence.config, keys)
        component = KINDS[kind].table.get(name)
        if component and component.__module__.partition(".")[0] in OURS:
            got = f"got the built-in {name}; expected the custom {kind} of that name, with which {evidence.path} ran"
            reasons[keys[0]] = f"{'.'.join(keys)}: {got}: import its file, or name it with --plugin"
    return reasons


def refuse_namesakes(evidence: Evidence, settings: Collection[str]) -> None:
    """Raise ConfigError if one of these settings is among the `namesakes`."""
    if reasons := [reason for name, reason in namesakes(evidence).items() if name in settings]:
        raise ConfigError(*reasons)


def _kind_and_keys(place: str) -> tuple[str, list[str]]:
    """Translate a path of a run's attributes into the kind of component there, and its keys in the configuration."""
    first, *rest = keys = place.split(".")
    if keys[:2] == ["task", "data"]:
        return "task", ["task", *keys[2:]]
    if first != "topology":
        return keys[-1], keys
    if keys[-1] in ("graph", "weights"):
        return keys[-1], ["topology", keys[-1]]
    return "schedule", ["topology", "schedule", *rest]


def _name_at(value: Any, keys: list[str]) -> str:
    """Return the name of a component; nothing for a user's function, which has a digest and no registered name."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    if not isinstance(value, Mapping):
        return str(value)
    return "" if "sha256" in value else str(value.get("name"))
