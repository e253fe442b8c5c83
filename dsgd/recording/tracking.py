"""Log a run to TensorBoard, Weights & Biases or MLflow."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from dsgd.errors import ConfigError
from dsgd.recording.display.console import say
from dsgd.recording.job import Config, resolved

if TYPE_CHECKING:
    from pathlib import Path

    from dsgd.recording.trackers import Tracker


def check_trackers(names: Sequence[str]) -> None:
    """Raise ConfigError for a tracker that is unknown or not installed."""
    from dsgd.recording.trackers import check_tracker

    for name in names:
        try:
            check_tracker(name)
        except (ValueError, ModuleNotFoundError) as error:
            raise ConfigError(f"track: {error}") from None


def start_trackers(
    track: Sequence[str],
    config: Config,
    folder: Path,
    names: tuple[str, str] | None,
    rows: Sequence[dict[str, Any]],
    step: int | None,
) -> list[Tracker]:
    """Open the trackers of a run whose log has these `rows`, up to `step`. One that is new to the run gets them all."""
    from dsgd.recording.trackers import Start, Tracker, known_ids

    trackers = []
    for name in dict.fromkeys(track):
        ids = known_ids(folder)
        start = Start(folder, resolved(config), step if name in ids else None, ids.get(name), *names or ())
        trackers.append(Tracker(name, start, config.run.steps, _warn))
        for row in () if name in ids else rows:
            trackers[-1].measured(row)
    return trackers


def track_afterwards(
    track: Sequence[str], config: Config, folder: Path, names: tuple[str, str], rows: Sequence[dict[str, Any]]
) -> None:
    """Log a run that has ended to those trackers that do not have it yet."""
    from dsgd.recording.trackers import known_ids

    new = [name for name in track if name not in known_ids(folder)]
    for tracker in start_trackers(new, config, folder, names, rows, None):
        tracker.close("failed" if rows and "diverged" in rows[-1] else "ok")


def _warn(sentence: str) -> None:
    say(f"warning: {sentence}")
