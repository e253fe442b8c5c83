"""Train a run in its folder from a program, and read the result that a folder holds."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.errors import ConfigError
from dsgd.recording.best_model import read_best
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.job import Config
from dsgd.recording.kept_traffic import kept_ledger
from dsgd.recording.known_faults import EarlierResult, read_differently, warn_of_faults
from dsgd.recording.parameter_order import in_order, parameter_names
from dsgd.recording.recorded import Listeners, record, refuse_taken
from dsgd.recording.resumed import resume as resume_run
from dsgd.recording.same_run import in_unit_of, refuse_another_model, refuse_another_run, run_in
from dsgd.recording.timing import with_network
from dsgd.recording.tracking import check_trackers
from dsgd.storage.log_check import check_log, has_whole_log
from dsgd.storage.run_folder import (
    check_format,
    is_finished,
    name_like,
    read_ensemble,
    read_history,
    read_summary,
    steps_of,
)
from dsgd.training.engine.loop import Result
from dsgd.training.provenance.old_tables import recorded_run
from dsgd.training.run import Run
from dsgd.training.validation.fit import rehearse

if TYPE_CHECKING:
    from dsgd.backends import Backend


def train_into(
    path: Path, run: Run, backend: Backend, listeners: Listeners, *, resume: bool, keeping: Keeping
) -> Result:
    """Train a run in a new folder; with `resume`, train what is left of it where the folder holds it already."""
    check_trackers(listeners.track)
    if begun := resume and (path / "config.yaml").is_file():
        check_format(path)
        run = recorded_run(path, in_unit_of(path, run))
    config = Config(name_like(path.name), run, backend, keeping)
    if begun:
        refuse_another_run(path, run)
        if _finished(path) and has_whole_log(path) and steps_of(path) == run.steps:
            warn_of_faults(path, run)
            return with_network(result_in(path, run), path, run)
        _, error = resume_run(config, path, listeners, strict=False, other_version=False)
    else:
        refuse_taken(path)
        rehearse(run)
        _, error = record(config, path, listeners)
    if error is not None:
        raise error
    return result_in(path, run)


def _finished(path: Path) -> bool:
    try:
        return is_finished(path, read_summary(path))
    except FileNotFoundError:
        return False


def load(folder: str | Path, run: Run | None = None) -> Result:
    """Return the result of a finished run from its folder.

    Args:
        folder: The run's folder.
        run: The run itself. `Result.model` needs it if the model is one of your own that no plug-in names. If it has a
            network, the measurements get that network's seconds.

    Returns:
        The trained replicas and the measurements, as `dsgd.train` returns them.

    Raises:
        ConfigError: The folder holds no finished run, or one with another model or other data than `run`.
    """
    if run is not None and (Path(folder) / "config.yaml").is_file():
        run = recorded_run(Path(folder), run)
    result = result_in(Path(folder), run)
    if run is not None:
        refuse_another_model(Path(folder), run, result.params, needs_data=False)
        warn_of_faults(Path(folder), run)
        return with_network(result, Path(folder), run)
    return result


def result_in(path: Path, run: Run | None) -> Result:
    """Return the result in a folder that is known to be this run's. Raise ConfigError if it is not finished."""
    if not (path / "config.yaml").is_file():
        hint = f" (did you mean dsgd.load_runs({str(path)!r})?)" * (path / "runs").is_dir()
        raise ConfigError(f"{path}: got no run{hint}; expected the folder of a finished run")
    check_format(path)
    if not _finished(path):
        raise ConfigError(f"{path}: got a run that is not finished; expected a finished run: continue it first")
    summary = read_summary(path)
    check_log(path, summary, history := read_history(path))
    kept = "bytes_crossed", "dropped", "places", "kernels", "execution", "check", "data", "stopped_early"
    counts = {name: summary[name] for name in kept if name in summary}
    found = summary.get("data_sha256") or ""
    run = run or run_in(path)
    names = parameter_names(path, summary, run)
    counts |= read_best(path, summary, names)
    counts |= {"folder": path.resolve()}
    with suppress(ValueError, OSError):  # the clock reads the folder again, and names the damage
        counts |= {"traffic": kept_ledger(path)}
    result = partial(EarlierResult, doubt=doubt) if run and (doubt := read_differently(path, run)) else Result
    return result(in_order(read_ensemble(path), names), history, summary["seconds"], found, **counts, run=run)
