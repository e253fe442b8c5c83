"""Log a run to TensorBoard, Weights & Biases or MLflow."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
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


@contextmanager
def tracked(names: Sequence[str], config: Config, folder: Path, step: int | None) -> Iterator[list[Tracker]]:
    """Open the trackers of a run, which continues from `step` if given; close them with the run's outcome."""
    from dsgd.recording.trackers import track

    how: dict[str, Any] = {"config": resolved(config), "step": step, "tell": _warn}
    trackers = [track(name, config.run, folder, **how) for name in dict.fromkeys(names)]
    status = "ok"
    try:
        yield trackers
    except BaseException as error:
        from dsgd.training.engine.loop import Stopped

        status = "failed" if isinstance(error, Exception) and not isinstance(error, Stopped) else "interrupted"
        raise
    finally:
        for tracker in trackers:
            tracker.close(status)


def _warn(sentence: str) -> None:
    say(f"warning: {sentence}")
