"""Derive the state of a run. Every status word that dsgd shows is a mapping from it."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal

RunState = Literal["running", "unfinished", "interrupted", "failed", "damaged", "diverged", "stopped early", "finished"]
FINISHED: Final = ("finished", "stopped early")
RESULTS: Final = ("finished", "stopped early", "diverged")  # the states that need no more training
LONGER = ".longer"  # in a finished run's folder: the folder of a longer run, until that has finished too


def state_of(summary: Mapping[str, Any], is_running: bool = False, planned_steps: int | None = None) -> RunState:
    """Return a run's state. Its summary is empty if it has none, and outdated if `planned_steps` were raised since."""
    status = summary.get("status")
    if is_running:
        return "running"
    if summary.get("diverged_after") is not None:
        return "diverged"
    if status in ("interrupted", "failed", "damaged"):
        return status
    reached = summary.get("planned_steps", summary.get("steps", planned_steps))  # they differ after early stopping
    if status != "ok" or planned_steps not in (None, reached):
        return "unfinished"
    return "stopped early" if summary.get("stopped_early") else "finished"


def status_word(state: RunState) -> str:
    """Return the word of `dsgd show` and `dsgd runs`."""
    return "ok" if state in FINISHED else state


def home_of(path: Path) -> Path:
    """Return the folder by which the user knows a run: for an unfinished longer run, that of the finished one."""
    return path.parent if path.name == LONGER else path
