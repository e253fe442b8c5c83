"""Train a run in its folder from a program, and read the result that a folder holds."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.errors import ConfigError, UserError
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.job import BESIDE_RUN, Config
from dsgd.recording.recorded import Listeners, record, refuse_taken
from dsgd.recording.resumed import resume as resume_run
from dsgd.recording.tracking import check_trackers
from dsgd.storage.run_folder import (
    check_format,
    is_finished,
    name_like,
    read_ensemble,
    read_history,
    read_summary,
    steps_of,
)
from dsgd.storage.run_record import LATER_SETTINGS
from dsgd.storage.safe_yaml import read_file
from dsgd.training.engine.loop import Result
from dsgd.training.run import Run
from dsgd.training.validation.fit import rehearse

if TYPE_CHECKING:
    from dsgd.backends import Backend


def train_into(
    path: Path, run: Run, backend: Backend, listeners: Listeners, *, resume: bool, checkpoint_every: int
) -> Result:
    """Train a run in a new folder; with `resume`, train what is left of it where the folder holds it already."""
    config = Config(name_like(path.name), run, backend, Keeping(checkpoint_every))
    check_trackers(listeners.track)
    if resume and (path / "config.yaml").is_file():
        _refuse_another(config.run, path)
        if _finished(path) and steps_of(path) == run.steps:
            return load(path, run)
        _, error = resume_run(config, path, listeners, strict=False, other_version=False)
    else:
        refuse_taken(path)
        rehearse(run)
        _, error = record(config, path, listeners)
    if error is not None:
        raise error
    return load(path, run)


def _refuse_another(run: Run, path: Path) -> None:
    """Raise ConfigError if the folder holds another run, or this one with more steps."""
    check_format(path)
    kept = {name: value for name, value in read_file(path / "config.yaml").items() if name not in BESIDE_RUN}
    same = LATER_SETTINGS | kept | {"steps": run.steps} == run.describe()
    if not same and (there := _run_of(path)):
        same = replace(there, steps=run.steps) == run
    if not same or run.steps < kept["steps"]:
        raise ConfigError(f"out: got {path}, which holds another run; expected the folder of this one, or a new one")


def _finished(path: Path) -> bool:
    try:
        return is_finished(path, read_summary(path))
    except FileNotFoundError:
        return False


def load(folder: str | Path, run: Run | None = None) -> Result:
    """Return the result of a finished run from its folder.

    Args:
        folder: The run's folder.
        run: The run itself. `Result.model` needs it if the model is one of your own that no plug-in names.

    Returns:
        The trained replicas and the measurements, as `dsgd.train` returns them.

    Raises:
        ConfigError: The folder holds no finished run.
    """
    path = Path(folder)
    if not (path / "config.yaml").is_file():
        raise ConfigError(f"{path}: got no run; expected the folder of a finished run")
    check_format(path)
    if not _finished(path):
        raise ConfigError(f"{path}: got a run that is not finished; expected a finished run: continue it first")
    summary = read_summary(path)
    counts = {name: summary[name] for name in ("bytes_crossed", "dropped", "places", "kernels") if name in summary}
    found = summary.get("data_sha256") or ""
    run = run or _run_of(path)
    return Result(read_ensemble(path), read_history(path), summary["seconds"], found, **counts, run=run)


def _run_of(path: Path) -> Run | None:
    """Return the run that a folder describes; None if it has parts of the user's own without a name."""
    kept = {name: value for name, value in read_file(path / "config.yaml").items() if name not in BESIDE_RUN}
    try:
        return Run(**kept)
    except UserError:
        return None
