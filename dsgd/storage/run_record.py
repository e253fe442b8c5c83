"""Read the folder of a run, finished or not: configuration, measurements, events, machine and final replicas."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.state import numbered
from dsgd.errors import InputError
from dsgd.result_columns import BESIDE_METRICS, number_in
from dsgd.storage.added_metrics import with_added
from dsgd.storage.files import read_if_intact
from dsgd.storage.locks import Busy, is_locked
from dsgd.storage.log_check import check_log
from dsgd.storage.run_folder import (
    CONFIG,
    Row,
    check_format,
    planned_steps,
    read_config,
    read_environment,
    read_events,
    read_history,
    read_summary,
)
from dsgd.storage.run_index import TUNING, refuse_reserved
from dsgd.storage.run_state import state_of, status_word

if TYPE_CHECKING:
    from collections.abc import Mapping


@dataclass(frozen=True)
class Record:
    """The contents of a run's folder, as `read_record` returns it.

    Args:
        path: The folder.
        config: The full configuration.
        rows: The measurements, oldest first, with the metrics that were added after the training.
        events: The events, such as "started" and "resumed", with their time.
        environment: The machine, and the versions of packages.
        summary: The summary; empty if the run has not ended, or was killed.
        running: True if a process is training the run.
    """

    path: Path
    config: dict[str, Any]
    rows: list[Row]
    events: list[Row]
    environment: dict[str, Any]
    summary: dict[str, Any]
    running: bool

    @property
    def name(self) -> str:
        return self.path.resolve().name

    @property
    def twins(self) -> tuple[str, ...]:
        """Return the names with which the columns of the run's twins begin."""
        return numbered(str(twin.get("name")) for twin in self.config.get("twins") or [] if isinstance(twin, dict))

    @property
    def status(self) -> str:
        """Return ok, failed, interrupted, damaged, running, or unfinished if the run was killed."""
        state = state_of(self.summary, self.running)
        return "failed" if state == "diverged" else status_word(state)

    @property
    def steps(self) -> int:
        """Return the number of steps taken, from the summary or from the last measurement."""
        done = 0 if self.running else self.summary.get("steps")
        return done if isinstance(done, int) and done else int(self.rows[-1]["step"]) if self.rows else 0

    @property
    def planned_steps(self) -> int | None:
        """Return the number of steps of the whole run; None if the folder does not say it."""
        return planned_steps(self.config, self.events)

    def latest(self) -> dict[str, tuple[Any, int]]:
        """Return each column's latest value that is not missing, and its step."""
        found: dict[str, tuple[Any, int]] = {}
        for row in self.rows:
            new = {name: (value, row["step"]) for name, value in row.items() if name not in BESIDE_METRICS}
            found |= {name: pair for name, pair in new.items() if pair[0] is not None or name not in found}
        return found

    def newest(self, column: str) -> float | None:
        """Return the latest value of a column as a number; None if there is none."""
        return number_in(self.latest().get(column, (None, 0))[0])


def read_record(path: Path) -> Record:
    """Read the folder of a run, finished or not.

    Raises:
        FileNotFoundError: The folder does not hold a run.
        ValueError: A file is damaged; the message names it.
    """
    if not path.is_dir():
        raise FileNotFoundError(f"{path}: no such folder; expected that of a run")
    if lacking := [name for name in (CONFIG, "metrics.jsonl") if not (path / name).is_file()]:
        if (path / TUNING / "runs").is_dir() and not (path / "runs").is_dir():
            remedy = f"in Python, dsgd.sweep(tuned, out=...) trains them; or see dsgd show {shlex.quote(str(path))}"
            raise FileNotFoundError(f"{path}: got only tuning runs; expected runs with the best values; {remedy}")
        raise FileNotFoundError(f"{path}: got a folder without {' and '.join(lacking)}; expected that of a run")
    check_format(path)
    summary = _summary(path)  # before the log, which is then complete even if the run ends meanwhile
    config, rows = read_config(path), read_history(path)
    for number, row in enumerate(rows, start=1):
        if type(row.get("step")) is not int:
            raise InputError(f"{path / 'metrics.jsonl'}, line {number}, has no step that is a whole number")
    try:
        check_log(path, summary, rows)
    except InputError as error:
        summary = {"status": "damaged", "error": str(error)}
    events, environment = (read_if_intact(read, path) for read in (read_events, read_environment))
    rows = with_added(path, summary, rows)
    return Record(path, config, rows, events or [], environment or {}, summary, is_running(path))


def _summary(path: Path) -> dict[str, Any]:
    """Return the summary of a run, empty if there is none yet. For a damaged one return that status and the reason."""
    try:
        return read_summary(path)
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        return {"status": "damaged", "error": str(error)}


def is_running(path: Path) -> bool:
    """True if a process is using the folder: alone, or as one of many runs, or for the runs in it."""
    try:
        refuse_reserved(path)
    except Busy:
        return True
    return is_locked(path)


def flat(values: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """Flatten nested mappings to dotted names, and lists of parts by their names, as `metrics.curvature.every`."""
    found: dict[str, Any] = {}
    for name, value in values.items():
        inner = value if isinstance(value, dict) else _by_name(value)
        found |= flat(inner, f"{above}{name}.") if inner else {f"{above}{name}": value}
    return found


def _by_name(parts: Any) -> dict[str, Any]:
    """Return the parts in a list by name; empty if it is no such list, or a name occurs twice."""
    if not isinstance(parts, list) or not all(isinstance(part, dict) and "name" in part for part in parts):
        return {}
    named = {str(part["name"]): part for part in parts}
    return named if len(named) == len(parts) else {}
