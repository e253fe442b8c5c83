"""Give runs the sampling rule of their folder. One that has recorded none keeps the legacy rule of dsgd 0.4."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.data.representatives import SHUFFLED, order_of
from dsgd.recording.display.console import say
from dsgd.recording.identity import SEEDED, recorded_identity, sampling_of
from dsgd.storage.run_folder import has_config
from dsgd.storage.run_index import Entry
from dsgd.training.run import Run
from dsgd.training.settings.description import describe
from dsgd.training.settings.run_fields import read_task
from dsgd.training.task import Task, has_legacy_rule, with_rule


def with_sampling(run: Run, legacy: bool) -> Run:
    """Return the run with the legacy rule or the seeded one; the same object if that changes nothing."""
    if has_legacy_rule(run.task) == legacy or not sampling_of(run):
        return run
    return replace(run, task=with_rule(run.task, legacy))


def recorded_task(path: Path, task: Task) -> Task:
    """Return the task with the validation splits that it has in a run's folder."""
    return with_rule(task, bool(_is_legacy(path)))


def with_recorded_sampling(path: Path, run: Run, warns: bool = True) -> Run:
    """Return the run with the rule of a run's folder, and warn if it thereby gets the legacy rule."""
    legacy = bool(_is_legacy(path))
    found = with_sampling(run, legacy)
    if warns and legacy and found is not run:
        _warn(path)
    return found


def with_shared_sampling(folder: Path, runs: Mapping[str, Run], entries: Iterable[Entry]) -> dict[str, Run]:
    """Return the runs with the rule of the folder's earlier runs on data of their name, so that no mean mixes rules."""
    names = {label: _data_name(describe(run.task.data)) for label, run in runs.items() if sampling_of(run)}
    undecided = {*names.values()}
    legacy = set()
    for entry in entries:
        if not undecided:
            break
        name = _data_name(entry.config.get("task"))
        if name not in undecided or _is_shuffled(entry.config):
            continue
        if (is_legacy := _is_legacy(folder / "runs" / entry.name)) is not None:
            undecided.remove(name)
            if is_legacy:
                legacy.add(name)
    if legacy:
        _warn(folder)
    return {label: with_sampling(run, names.get(label) in legacy) for label, run in runs.items()}


def _data_name(task: Any) -> str:
    """Return the name of the innermost data set in a task's configuration."""
    if not isinstance(task, Mapping):
        return ""
    return _data_name(task.get("source")) or str(task.get("name"))


def _is_shuffled(config: Mapping[str, Any]) -> bool:
    """Return True for a stored run that had no rule to record, such as one on the digits beside their long tail."""
    pretraining = config.get("pretraining")
    sources = [config["task"]]
    if isinstance(pretraining, Mapping) and "data" in pretraining:
        sources.append(pretraining["data"])
    with suppress(ValueError):  # only a program has its own data
        return all(order_of(read_task(source, "task").data) == SHUFFLED for source in sources)
    return False


def _is_legacy(path: Path) -> bool | None:
    """Return True unless a run's folder has recorded the seeded rule; None if it has not begun, or is damaged."""
    with suppress(OSError, ValueError):  # other readers report the damage
        if has_config(path):
            identity = recorded_identity(path)
            return identity is None or identity.sampling != SEEDED
    return None


def _warn(path: Path) -> None:
    say(
        f"warning: {path} keeps the sampling of dsgd 0.4 and earlier: metrics on a subset take the first examples, and "
        "held_out the last ones. If your examples are not shuffled, train in a new folder"
    )
