"""Find a run's best step and its epsilon of the full length in what the run has recorded."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.errors import KnobError
from dsgd.reports.selection import Row, reported_columns, selection_notes
from dsgd.reports.selection import Selection as Selection
from dsgd.result_columns import FULL_EPSILON, number_in
from dsgd.settings.best import criterion_of
from dsgd.storage.run_folder import has_config, read_config, read_summary
from dsgd.storage.run_record import Record, read_record
from dsgd.storage.run_state import FINISHED, state_of


def selection_of(rows: Sequence[Row], summary: Row, config: Row) -> Selection:
    """Return the selection of a run; an empty one unless the run has finished."""
    if state_of(summary) not in FINISHED:
        return Selection()
    # While a run is extended, its summary may be that of the shorter run.
    if rows and rows[-1]["step"] > (number_in(summary.get("steps")) or math.inf):
        return Selection()
    found = Selection(stopped=bool(summary.get("stopped_early")))

    if rows and is_private(config) and (spent := number_in(rows[-1].get("epsilon"))) is not None:
        epsilon = number_in(summary.get(FULL_EPSILON)) if found.stopped else spent
        found = replace(found, private=True, epsilon=epsilon)

    best = summary.get("best")
    if isinstance(best, Mapping) and isinstance(best.get("step"), int):
        return replace(found, step=best["step"], column=str(best.get("column")), kept=True)

    rule = config.get("early_stopping")
    with suppress(KnobError):  # a stored configuration may hold something else under this name
        if isinstance(rule, Mapping) and (criterion := criterion_of(rule.get("monitor"))):
            column, better = criterion
            scores = {row["step"]: better * row[column] for row in rows if number_in(row.get(column)) is not None}
            return replace(found, step=max(scores, key=scores.__getitem__, default=None), column=column)
    return found


def is_private(config: Row) -> bool:
    """True if the column `epsilon` of this run is a privacy budget, and no custom metric."""
    method = config.get("gradient")
    return isinstance(method, Mapping) and method.get("name") in ("dp_sgd", "decor")


def recorded_selection(record: Record) -> Selection:
    """Return the selection of a record."""
    return selection_of(record.rows, record.summary, record.config)


def read_selection(folder: Path, rows: Sequence[Row]) -> Selection:
    """Return the selection of the run in a folder; an empty one if the folder is gone or damaged."""
    with suppress(OSError, ValueError):
        config = read_config(folder) if has_config(folder) else {}
        return selection_of(rows, read_summary(folder), config)
    return Selection()


def selection_fields(folder: Path) -> dict[str, Any]:
    """Return the keys that the JSON object of the run in a folder gains; none if the folder cannot be read."""
    with suppress(OSError, ValueError):
        record = read_record(folder)
        return recorded_selection(record).fields(record.rows)
    return {}


def reported_numbers(
    selection: Selection, rows: Sequence[Row], last: Mapping[str, float]
) -> tuple[dict[str, float], list[str]]:
    """Return the numbers that a result prints in place of these last ones, and the notes on them."""
    values = {**last, **selection.columns(rows)}
    names = reported_columns(last, [selection], [values])
    return {name: values[name] for name in names}, selection_notes(names, [selection])
