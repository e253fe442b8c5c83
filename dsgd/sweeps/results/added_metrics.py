"""`Results.with_metrics`: measure finished runs from their saved weights, and keep the values in their folders."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.outcomes import diverged
from dsgd.errors import InputError, bad_value
from dsgd.introspection.digests import digest
from dsgd.metrics import METRICS
from dsgd.metrics.module_function import ModuleFunction
from dsgd.recording.into_folder import result_in
from dsgd.recording.partial_result import PartialResult
from dsgd.settings.description import describe, files_in
from dsgd.settings.registry import name_of
from dsgd.settings.run_fields import as_metrics
from dsgd.storage.added_metrics import AddedMetric, read_added, with_final_columns, write_added
from dsgd.storage.files import not_written
from dsgd.storage.run_folder import Row, is_finished, jsonable, read_config, read_history, read_summary
from dsgd.targets import SECONDS
from dsgd.training.results.finished_run import metric_of

if TYPE_CHECKING:
    import torch

    from dsgd.analysis.histories import History
    from dsgd.analysis.keys import Key
    from dsgd.metrics import Metric
    from dsgd.training.results.result import Result
    from dsgd.training.run import Run

SAME_VALUE = 1e-4  # relative; devices and backends agree this far in float32


@dataclass(frozen=True)
class Opening:
    """The user's code that opens the runs, as `result_in` takes it."""

    code: Mapping[str, Any]
    plugins: Sequence[str | Path]

    @cached_property
    def sha256(self) -> str:
        """Return the digest of the code and its files; empty without code."""
        if not (self.code or self.plugins):
            return ""
        named = [text.rpartition(":")[0] for text in self.code.values() if isinstance(text, str)]
        files = [Path(file) for file in (*named, *self.plugins)]
        return digest([dict(self.code), [file.read_bytes() for file in files if file.is_file()]])

    def result(self, folder: Path, run: Run | None) -> Result:
        return result_in(folder, None if self.sha256 else run, self.code, self.plugins)


@dataclass(frozen=True)
class _Addition:
    """A run's new columns after `steps` steps, the added columns that they outdate, and why they are not stored."""

    steps: int
    columns: Row
    outdated: set[str]
    unwritten: str


def histories_with(
    histories: Mapping[Key, History],
    recorded: Mapping[Key, tuple[Path, Run | None]],
    asked: Sequence[Any],
    parameters: Mapping[str, Any],
    device: str | torch.device | None,
    opening: Opening,
) -> dict[Key, History]:
    """Return the histories with the columns of the metrics that `Results.with_metrics` is asked for."""
    if any(key not in recorded for key in histories):
        raise InputError("got runs without folders; expected those of dsgd.sweep, dsgd.load_runs or a study")
    if not asked:
        raise InputError('metrics: got none; expected one or more, such as "curvature"')
    if parameters and len(asked) > 1:
        wanted = 'a mapping for each, such as {"name": "curvature", "examples": 64}'
        raise bad_value(next(iter(parameters)), "a parameter beside several metrics", wanted)
    metrics = as_metrics(tuple(metric_of(given, parameters) for given in asked))
    described = [(metric, _description(metric)) for metric in metrics]  # before a call changes a metric's state

    additions: dict[Path, _Addition] = {}  # by folder, since a run on several networks has several keys
    extended = dict(histories)
    for key, rows in histories.items():
        if diverged(rows):
            continue
        folder, run = recorded[key]
        if folder not in additions:
            try:
                additions[folder] = _measure_run(folder, run, rows, described, opening, device)
            except Exception as error:
                error.add_note(f"with_metrics stopped at the run in {folder}; the runs before it keep their values")
                raise
        addition = additions[folder]
        current = [_without(row, addition.outdated) for row in rows]
        extended[key] = with_final_columns(current, addition.steps, addition.columns)
    if unwritten := [addition.unwritten for addition in additions.values() if addition.unwritten]:
        count = f"{len(unwritten)} of {len(additions)} runs"
        warnings.warn(f"{unwritten[0]}; the new values of {count} are only in the returned results", stacklevel=3)
    return extended


def _measure_run(
    folder: Path,
    run: Run | None,
    rows: History,
    metrics: Sequence[tuple[Metric, Row]],
    opening: Opening,
    device: str | torch.device | None,
) -> _Addition:
    """Measure the metrics that a run's folder lacks, each given with its description, and store each at once."""
    summary, log = read_summary(folder), read_history(folder)
    _check_unchanged(folder, summary, log, rows)
    trained = [_without_every(metric) for metric in read_config(folder).get("metrics", ())]
    open_result = cache(partial(opening.result, folder, run))
    stored = read_added(folder, summary)

    columns: Row = {}
    outdated = set[str]()
    unwritten = ""
    for metric, description in metrics:
        is_reusable = _is_built_in(metric) and not any(files_in(metric))
        if is_reusable and description in trained:
            continue
        earlier = [one for one in stored if one.metric == description and one.code == opening.sha256]
        if is_reusable and earlier:
            added = earlier[0]
        else:
            values = _measure(open_result, metric, device)
            added = AddedMetric(description, _unrecorded(description["name"], values, log), opening.sha256)
        if twice := columns.keys() & added.columns.keys():
            raise InputError(f"metrics: got two with the column {min(twice)}; expected each column once")
        columns |= added.columns
        if added in stored:
            continue

        replaced = [one for one in stored if one.metric == description or one.columns.keys() & added.columns.keys()]
        outdated.update(*(one.columns for one in replaced))
        stored = [*(one for one in stored if one not in replaced), added]
        try:
            write_added(folder, summary, stored)
        except OSError as error:
            unwritten = not_written(folder, error)
    return _Addition(summary["steps"], columns, outdated, unwritten)


def _check_unchanged(folder: Path, summary: Row, log: History, rows: History) -> None:
    """Raise InputError unless the folder still holds the finished run whose history is `rows`."""
    has_same_end = True
    if log and rows:
        has_same_end = all(rows[-1].get(name) == value for name, value in log[-1].items() if name != SECONDS)
    elif rows:
        has_same_end = rows[-1]["step"] == summary.get("steps")
    if not (has_same_end and is_finished(folder, summary)):
        got = "a run that has been extended or trained again since these results were read"
        raise InputError(f"{folder}: got {got}; expected the same run: read them again with dsgd.load_runs")


def _measure(open_result: Callable[[], Result], metric: Metric, device: str | torch.device | None) -> Row:
    result = open_result()
    if isinstance(result, PartialResult) and (lacking := result.code_lacking_for(metric)):
        remedy = (
            "pass it to with_metrics as model=, task=, loss= or plugins=; or repeat the call of dsgd.sweep, which "
            "trains nothing again, and use its results"
        )
        got = f"a run with a custom {' and '.join(lacking)}"
        raise InputError(f"{result.path}: got {got}; expected its code, since a folder runs none by itself: {remedy}")
    values: Row = jsonable(result.measure(metric, device=device))
    return values


def _unrecorded(metric: str, values: Row, log: History) -> Row:
    """Return the columns that the log lacks. Raise InputError if it has one of the others with another value."""
    taken = {"step", "diverged", SECONDS}.union(*log)
    last = log[-1] if log else {}
    for column in values:
        if column in taken and not (column in last and _agree(values[column], last[column])):
            got = f"the column {column}, which the training has recorded with another value"
            remedy = "results.result(...).measure(...) gives one run's values without storing them"
            raise InputError(f"metric {metric}: got {got}; expected new columns: {remedy}")
    return _without(values, taken)


def _agree(value: Any, other: Any) -> bool:
    if isinstance(value, list) and isinstance(other, list):
        return len(value) == len(other) and all(map(_agree, value, other))
    if isinstance(value, float) and isinstance(other, float):
        return math.isclose(value, other, rel_tol=SAME_VALUE)
    return bool(value == other)


def _is_built_in(metric: Metric) -> bool:
    return type(metric) in METRICS.values() and type(metric).__module__.startswith("dsgd.")


def _description(metric: Metric) -> Row:
    """Return the name and the parameters of a built-in metric, or the name and the digest of any other."""
    if _is_built_in(metric):
        return _without_every(jsonable(describe(metric)))
    if isinstance(metric, ModuleFunction):
        return {"name": metric.of, "sha256": metric.sha256}
    return {"name": name_of(metric), "sha256": digest(metric)}


def _without_every(metric: Any) -> Row:
    """Return a described metric without its frequency, which changes no value."""
    parameters = metric if isinstance(metric, Mapping) else {"name": metric}
    return _without(parameters, ["every"])


def _without(values: Mapping[str, Any], names: Collection[str]) -> Row:
    return {name: value for name, value in values.items() if name not in names}
