"""Choose one run of each setting in a folder, for figures that show single models and no mean over seeds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dsgd.analysis.arms import SEED
from dsgd.analysis.keys import Key
from dsgd.analysis.panels import COMPARED
from dsgd.errors import InputError, bad_value
from dsgd.reports.settings import as_typed
from dsgd.result_columns import number_in
from dsgd.storage.run_folder import has_config
from dsgd.storage.run_record import Record, read_record
from dsgd.sweeps.results.loading import Reading
from dsgd.sweeps.results.run_store import EQUIVALENCE, State, holds_runs

TRAINED: tuple[State, ...] = ("finished", "stopped early")
TOTAL = "batch"  # the total batch size in the keys of an equivalence


class ChosenRun(NamedTuple):
    """A run's name in a figure, its folder, and the names of its twins."""

    label: str
    path: Path
    twins: Sequence[str]


def first_seeds(folder: Path, settings: Mapping[str, Any], title: str = "", alone: bool = True) -> list[ChosenRun]:
    """Return a single run, or the finished run with the lowest seed of each setting of a sweep or an equivalence.

    Args:
        folder: The folder.
        settings: The settings that select among many runs, as for `Results.select`.
        title: The start of each label. By default it is the folder's name, unless the settings suffice.
        alone: The figure shows no other folder.

    Raises:
        ValueError: The folder has no finished run with these settings.
    """
    name = folder.resolve().name
    if not holds_runs(folder):
        twins = read_record(folder).twins if has_config(folder) else ()
        return [ChosenRun(title or name, folder, twins)]

    reading = Reading([folder])
    reading.check(TRAINED)
    settings = dict(settings)
    total = settings.pop(TOTAL, None) if (folder / EQUIVALENCE).is_file() else None
    try:
        results = reading.results(TRAINED).select(**settings)
    except InputError as error:
        if "batch_size" not in settings or not (folder / EQUIVALENCE).is_file():
            raise
        raise InputError(f"{error} (per replica); {TOTAL}={settings['batch_size']} selects by the total") from None
    paths = {run.path for run in reading.runs if total in (None, run.entry.key.get(TOTAL))}
    records = {key: reading.records[path] for key in results if (path := results._recorded[key][0]) in paths}
    if not records:
        raise bad_value(TOTAL, total, "one of the equivalence's total batch sizes")
    prefix = title or ("" if alone else name)
    return labelled(records, prefix)


def labelled(records: Mapping[Key, Record], prefix: str = "") -> list[ChosenRun]:
    """Return the runs of `lowest_seeds`, with a prefix before each label."""
    return [
        ChosenRun(", ".join(filter(None, (prefix, label))), record.path, record.twins)
        for label, record in lowest_seeds(records).items()
    ]


def lowest_seeds(records: Mapping[Key, Record]) -> dict[str, Record]:
    """Return the run with the lowest seed of each setting, by a label of the settings in which these runs differ."""
    first: dict[str, tuple[dict[str, Any], Record]] = {}
    for key, record in sorted(records.items(), key=lambda item: number_in(item[1].config.get(SEED)) or 0):
        settings = _settings_of(key, record)
        first.setdefault(repr(settings), (settings, record))
    chosen = [*first.values()]
    names = dict.fromkeys(name for settings, _ in chosen for name in settings)
    differing = [name for name in names if len({repr(settings.get(name)) for settings, _ in chosen}) > 1]
    differing.sort(key=lambda name: name not in COMPARED)  # figures put the values of the first side by side
    orders = {name: _in_order([settings.get(name) for settings, _ in chosen]) for name in differing}
    chosen.sort(key=lambda one: [orders[name].index(one[0].get(name)) for name in (*differing[1:], *differing[:1])])

    # A setting whose first seed has diverged shows another seed, and says so.
    seeds_differ = len({repr(record.config.get(SEED)) for _, record in chosen}) > 1
    found = {}
    for settings, record in chosen:
        parts = [f"{name} = {as_typed(settings[name])}" for name in differing if settings.get(name) is not None]
        if seeds_differ:
            parts.append(f"seed = {record.config.get(SEED)}")
        found[", ".join(parts) or ("default" if differing else "")] = record
    return found


def of_equivalence(run: Path) -> bool:
    """True for the folder of a run that `dsgd equivalence` has trained."""
    return (run.resolve().parent.parent / EQUIVALENCE).is_file()


def _settings_of(key: Key, record: Record) -> dict[str, Any]:
    """Return the settings of a run beside the seed, as tables name them, without those that others decide."""
    decided = dict(key.following)
    settings = {name: value for name, value in key.shown if name != SEED and name not in decided}
    if of_equivalence(record.path) and "batch_size" in settings and TOTAL in dict(key.typed):
        del settings["batch_size"]
        settings["total batch"] = dict(key.typed)[TOTAL]
    return settings


def _in_order(values: Sequence[Any]) -> list[Any]:
    """Sort numbers. Other values stay in the order of the runs, as in the figures of `dsgd plot`."""
    if all(number_in(value) is not None for value in values):
        return sorted(values)
    return [*values]
