"""Give a run the defaults that its folder began with, where the user left a setting to its default then and now."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import MISSING
from fnmatch import fnmatchcase
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import UserError
from dsgd.provenance.own_parts import described
from dsgd.provenance.stored_configs import DEFAULT_RATE, changed_defaults, completed
from dsgd.recording.stored.evidence import Evidence
from dsgd.settings.dotted_keys import with_value
from dsgd.settings.named_settings import named_in
from dsgd.settings.optimizer_rate import follows_optimizer
from dsgd.settings.run_fields import LISTS
from dsgd.settings.task_defaults import task_defaults
from dsgd.storage.first_defaults import FIRST_DEFAULTS, FIRST_SETTINGS
from dsgd.training.run import Run, derive

Settings = Mapping[str, Any]
Keys = tuple[Any, ...]  # the way to a value in a configuration: names, and positions in lists


def with_folder_defaults(path: Path, run: Run) -> Run:
    """Return a program's run with the defaults of the single run in a folder."""
    evidence = Evidence(path)
    return with_defaults(run, evidence.first_event("started").get("defaults", {}), [evidence.config])


def with_defaults(run: Run, then: Settings, configs: Sequence[Settings], named: Collection[str] | None = None) -> Run:
    """Return the run with an earlier default in place of today's, wherever a stored configuration has that default.

    Args:
        run: The run as today's defaults have completed it.
        then: The `changed_defaults` at the time when the configurations were written.
        configs: The stored configurations.
        named: The `named_paths` that stay as they are; by default the run's own.
    """
    if then == changed_defaults():
        return run
    named = [*(named_in(run) if named is None else named), *task_defaults(run.task)]
    stored = [completed(config) for config in configs]
    lr = then.get(DEFAULT_RATE, FIRST_DEFAULTS[DEFAULT_RATE])
    stored_rates = [_at(config, ("learning_rate", "lr")) for config in stored]
    if follows_optimizer(run) and lr != run.lr and lr in stored_rates:
        run = derive(run, {"lr": lr})
    # One at a time, since a default may follow from another, as that of `measure_every` does from `evaluation`.
    while change := _next_change(run, then, stored, named):
        named.append(change[0])
        with suppress(UserError), filtered_warnings("ignore"):  # the comparison reports what remains
            run = derive(run, change[1])
    return run


def _next_change(run: Run, then: Settings, stored: Sequence[Settings], named: Sequence[str]) -> tuple[str, Any] | None:
    """Return the path of a value that is to get its earlier default, and the keywords that set it."""
    present = completed(described(run))
    unvisited: list[Keys] = [(name,) for name in FIRST_SETTINGS]
    while unvisited:
        keys = unvisited.pop()
        value, path = _at(present, keys), ".".join(map(str, keys))
        other_values = [_at(config, keys) for config in stored if _at(config, keys) != value]
        if not other_values:
            continue
        is_named = any(fnmatchcase(path, pattern) for pattern in named)
        is_left = not is_named and value == _default_at(present, keys, changed_defaults())
        if is_left and (earlier := _default_at(present, keys, then)) in other_values:
            if keys[0] not in LISTS or len(keys) == 1:
                return path, {path: earlier}
            items = [*getattr(run, keys[0])]
            items[keys[1]] = with_value(_at(present, keys[:2]), [*keys[2:]], earlier)
            return path, {keys[0]: items}
        if isinstance(value, dict):
            unvisited += [(*keys, name) for name in value if name != "name"]
        elif path in LISTS:
            unvisited += [(path, index) for index in range(len(value))]
    return None


def _default_at(config: Settings, keys: Keys, changed: Settings) -> Any:
    """Return the value that these `changed_defaults` give to a key that is left out."""
    if isinstance(keys[-1], int):
        return MISSING
    config = deepcopy(config)
    del _at(config, keys[:-1])[keys[-1]]
    return _at(completed(config, {**FIRST_DEFAULTS, **changed}), keys)


def _at(config: Settings, keys: Keys) -> Any:
    with suppress(LookupError, TypeError):
        return reduce(getitem, keys, config)
    return MISSING
