"""Keep the metrics that were measured on a run's saved weights, in a file beside the log of its training.

The file names the training by the steps and the exact seconds of its summary. So the values move with a copy of the
folder, and no longer count once the run is extended or trained again. Readers need no weights to tell.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from dsgd.storage.files import canonical, json_in, read_if_intact, write_atomically
from dsgd.storage.run_folder import Row, read_summary, to_json
from dsgd.storage.run_state import FINISHED, state_of

ADDED_METRICS = "added_metrics.json"


@dataclass(frozen=True)
class AddedMetric:
    """A metric's name and parameters, its columns, and the digest of any code that was passed to open the run."""

    metric: dict[str, Any]
    columns: Row
    code: str = ""


def read_added(path: Path, summary: Mapping[str, Any]) -> list[AddedMetric]:
    """Return the metrics that were added to the finished run with this summary. A damaged file gives a warning."""
    file = path / ADDED_METRICS
    if state_of(summary) not in FINISHED or not file.exists():
        return []
    try:
        stored = json_in(file)
        if stored["training"] != _training(summary):
            return []
        return [AddedMetric({**entry["metric"]}, {**entry["columns"]}, entry["code"]) for entry in stored["metrics"]]
    except OSError, ValueError, LookupError, TypeError:
        remedy = "its columns are left out until with_metrics measures them again"
        warnings.warn(f"{file}: got an unreadable file; expected the one that dsgd wrote: {remedy}", stacklevel=1)
        return []


def write_added(path: Path, summary: Mapping[str, Any], added: Sequence[AddedMetric]) -> None:
    stored = {"training": _training(summary), "metrics": [*map(asdict, added)]}
    write_atomically(path / ADDED_METRICS, to_json(stored) + "\n")


def _training(summary: Mapping[str, Any]) -> Row:
    return {name: summary.get(name) for name in ("steps", "seconds")}


def with_added(path: Path, summary: Mapping[str, Any], rows: list[Row]) -> list[Row]:
    """Return a run's log with the columns of its added metrics in the row of the last step."""
    for added in read_added(path, summary):
        rows = with_final_columns(rows, summary["steps"], added.columns)
    return rows


def with_final_columns(rows: list[Row], steps: int, columns: Row) -> list[Row]:
    """Return the rows with more columns at the last step. A run with `metrics=[]` gets its only row."""
    if not columns or (rows and rows[-1]["step"] > steps):  # a longer run's log arrives before its summary
        return rows
    if rows and rows[-1]["step"] == steps:
        return [*rows[:-1], rows[-1] | columns]
    return [*rows, {"step": steps} | columns]


def metrics_by_column(path: Path) -> dict[str, str]:
    """Return the name and parameters, as one text, of the metric behind each added column of a run."""
    if not (path / ADDED_METRICS).exists():
        return {}
    stored = read_added(path, read_if_intact(read_summary, path) or {})
    return {column: canonical(added.metric) for added in stored for column in added.columns}
