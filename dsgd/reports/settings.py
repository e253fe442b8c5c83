"""Find the settings in which runs differ, and name them briefly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dsgd.reports.code_labels import code_labels
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.storage.later_settings import OF_EVALUATION
from dsgd.storage.run_record import flat
from dsgd.storage.stored_evaluation import with_current_evaluation

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

NOT_THE_RUN = frozenset(  # settings that do not affect curves
    {"name", "backend", "checkpoint_every", "on_full_disk", "checkpoint_minutes", "final_state_mb", *OF_EVALUATION}
)


def differences(configs: Sequence[Mapping[str, Any]]) -> tuple[dict[str, list[Any]], int]:
    """Return the settings that differ, with one value a configuration, and the number of equal settings.

    A setting that a configuration lacks is None there, unless `FIRST_SETTINGS` has a value for it.
    """
    if any("plugins" in config for config in configs):
        labels = code_labels(configs)
        configs = [{**config, "plugins": label or None} for config, label in zip(configs, labels, strict=True)]
    later = {name: value for name, value in FIRST_SETTINGS.items() if any(name in config for config in configs)}
    completed = [{**config, **{k: v for k, v in later.items() if k not in config}} for config in configs]
    flattened = [flat(with_current_evaluation(config)) for config in completed]
    named = {name for config in flattened for name in config if name.endswith(".name")}
    for config in flattened:  # a part may be a name in one configuration, and have parameters in another
        for name in [name for name in config if f"{name}.name" in named]:
            config[f"{name}.name"] = config.pop(name)
    names = _in_groups(name for config in flattened for name in config)
    settings = {name: [config.get(name) for config in flattened] for name in names}
    differing = {name: values for name, values in settings.items() if any(value != values[0] for value in values)}
    return differing, len(settings) - len(differing)


def of_the_run(differing: Mapping[str, Sequence[Any]]) -> dict[str, Sequence[Any]]:
    """Return the settings that affect what is measured."""
    return {name: values for name, values in differing.items() if name.split(".")[0] not in NOT_THE_RUN}


def with_whole_lists(
    differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Return the differing settings with a list of parts as one, such as `augment` with () and ("flip",).

    `differences` has a setting for each part and each of its parameters. A parameter stays here only if it differs
    among the runs that have its part.
    """
    lists = [dict(_lists_of_parts(config)) for config in configs]
    found: dict[str, Sequence[Any]] = {}
    for name, values in differing.items():
        path = next((path for own in lists for path in own if f"{name}.".startswith(f"{path}.")), None)
        if path is None:
            found[name] = values
            continue
        # An empty list, or one that names a part twice, is a setting of its own in `differences`.
        whole = differing.get(path, [None] * len(configs))
        parts = [own.get(path) if value is None else value for own, value in zip(lists, whole, strict=True)]
        if any(one != parts[0] for one in parts):
            found[path] = [None if one is None else tuple(map(as_typed, one)) for one in parts]
        part = name.removeprefix(f"{path}.").partition(".")[0]
        having = [value for value, own in zip(values, lists, strict=True) if part in own.get(path, ())]
        if name != path and any(value != having[0] for value in having):
            found[name] = values
    return found


def _lists_of_parts(config: Mapping[str, Any], above: str = "") -> Iterator[tuple[str, list[str]]]:
    """Yield the dotted name of each list of parts, with the names of its parts."""
    for name, value in config.items():
        if isinstance(value, dict):
            yield from _lists_of_parts(value, f"{above}{name}.")
        elif isinstance(value, list) and value and all(isinstance(part, dict) and "name" in part for part in value):
            yield f"{above}{name}", [str(part["name"]) for part in value]


def as_typed(value: Any) -> str:
    """Format a setting's value with brackets and braces as on the command line: [8], not (8,)."""
    if isinstance(value, dict):
        return f"{{{', '.join(f'{name}: {as_typed(inner)}' for name, inner in value.items())}}}"
    return f"[{', '.join(map(as_typed, value))}]" if isinstance(value, list | tuple) else str(value)


def short(name: str, others: Iterable[str]) -> str:
    """Return the shortest unambiguous end of a setting's name: `topology.graph.name` is graph."""
    parts = name.split(".")
    parts = parts[:-1] if parts[-1] == "name" and len(parts) > 1 else parts
    alike = [other for other in others if other.removesuffix(".name").split(".")[-1] == parts[-1]]
    return parts[-1] if len(alike) == 1 else ".".join(parts)


def _in_groups(names: Iterable[str]) -> list[str]:
    """Return the names without duplicates, those with the same first word together."""
    groups: dict[str, dict[str, None]] = {}
    for name in names:
        groups.setdefault(name.split(".")[0], {})[name] = None
    return [name for group in groups.values() for name in group]
