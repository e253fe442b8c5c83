"""The table of a run's workers: where each has trained, and what it has spent its seconds on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dsgd.ensemble.timesheet import ACTIVITIES
from dsgd.storage.run_folder import WORKERS

COLUMNS = ("worker", "node", "device", "replicas", *ACTIVITIES, "waits_for")
CAPTION = (
    "Seconds of each worker since its last start. Waiting is for other workers and their messages; "
    "waits_for is the worker whose messages have caused most of it."
)


def worker_rows(summary: Mapping[str, Any]) -> list[list[str | float | None]]:
    """Return the cells of each worker under `COLUMNS`; none for a run in one process, or a damaged summary."""
    workers = summary.get(WORKERS)
    if not isinstance(workers, list):
        return []
    return [[_cell(worker.get(name)) for name in COLUMNS] for worker in workers if isinstance(worker, dict)]


def _cell(value: object) -> str | float | None:
    if isinstance(value, float):
        return round(value, 2)
    return value if isinstance(value, str | int) else None
