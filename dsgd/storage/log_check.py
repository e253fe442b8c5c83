"""Notice a log that has lost its end, as in an incomplete copy, by comparing it with the run's summary."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from dsgd.errors import InputError
from dsgd.storage.run_folder import METRICS, Row, _step, is_finished, read_history
from dsgd.storage.run_state import RESULTS, state_of


def check_log(path: Path, summary: Mapping[str, Any], rows: Sequence[Row]) -> None:
    """Raise ValueError if the log of a run that has ended lacks the last row that its summary names."""
    log = path / METRICS
    steps = [_step(log, *row) for row in enumerate(rows, start=1)]
    last = summary.get("metrics") if state_of(summary) in RESULTS else None
    if isinstance(last, dict) and "step" in last and last["step"] not in steps:
        got = f"a log that ends at step {steps[-1]}" if steps else "an empty log"
        raise InputError(f"{log}: got {got}; expected step {last['step']}, as in summary.json")


def is_complete(path: Path, summary: Mapping[str, Any]) -> bool:
    """Return True if a resume has nothing to train: the run is finished, and its log is whole."""
    try:
        check_log(path, summary, read_history(path))
    except OSError, ValueError:
        return False
    return is_finished(path, summary)
