"""Train a run in its folder from a program, and read the result that a folder holds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.errors import ConfigError
from dsgd.models.own import Own
from dsgd.recording.best_model import read_best
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.display.console import say
from dsgd.recording.input_files import has_only_copies, replaced_file
from dsgd.recording.job import Config
from dsgd.recording.kept_traffic import kept_ledger
from dsgd.recording.known_faults import EarlierResult, read_differently, warn_of_faults, with_recorded_loss
from dsgd.recording.parameter_order import in_order, parameter_names
from dsgd.recording.partial_result import PartialResult
from dsgd.recording.recorded import Listeners, record, refuse_taken
from dsgd.recording.reopening import reopen_run
from dsgd.recording.restoring import restore_files, warn_of_missing
from dsgd.recording.resumed import resume as resume_run
from dsgd.recording.same_run import in_unit_of, refuse_another_model, refuse_another_run, run_in
from dsgd.recording.sampling_rule import with_recorded_sampling, with_sampling
from dsgd.recording.saved_module import check_saved_weights
from dsgd.recording.timing import with_network
from dsgd.recording.tracking import check_trackers
from dsgd.recording.twin_models import read_twins
from dsgd.storage.input_hashes import check_inputs
from dsgd.storage.log_check import check_log, has_whole_log
from dsgd.storage.model_record import read_model_record
from dsgd.storage.run_folder import (
    check_format,
    has_config,
    has_summary,
    is_finished,
    name_like,
    read_config,
    read_ensemble,
    read_history,
    read_summary,
    steps_of,
)
from dsgd.storage.snapshots import TWINS
from dsgd.training.engine.loop import Result
from dsgd.training.provenance.old_tables import recorded_run
from dsgd.training.provenance.own_modules import temporary_imports
from dsgd.training.recipe.losses import OfTask
from dsgd.training.run import Run
from dsgd.training.validation.fit import rehearse

if TYPE_CHECKING:
    from dsgd.backends import Backend


def train_into(
    path: Path, run: Run, backend: Backend, listeners: Listeners, *, resume: bool, keeping: Keeping
) -> Result:
    """Train a run in a new folder; with `resume`, train what is left of it where the folder holds it already."""
    check_trackers(listeners.track)
    if begun := resume and has_config(path):
        check_format(path)
        run = recorded_run(path, in_unit_of(path, with_recorded_sampling(path, run)))
    else:
        run = with_sampling(run, legacy=False)  # it may be the run of an old result
    config = Config(name_like(path.name), run, backend, keeping)
    if begun:
        refuse_another_run(path, run)
        if _finished(path) and has_whole_log(path) and steps_of(path) == run.steps:
            warn_of_faults(path, run)
            warn_of_missing(restore_files(path, lambda: run))
            return with_network(result_in(path, run), path, run)
        run = with_recorded_loss(path, run, warns=False)  # the resume warns
        _, error = resume_run(config, path, listeners, strict=False, other_version=False)
    else:
        refuse_taken(path)
        rehearse(run)
        _, error = record(config, path, listeners)
    if error is not None:
        raise error
    return result_in(path, run)


def _finished(path: Path) -> bool:
    return has_summary(path) and is_finished(path, read_summary(path))


def load(folder: str | Path, run: Run | None = None) -> Result:
    """Return the result of a single finished run, as `dsgd.load` does."""
    path = Path(folder)
    if run is None or not has_config(path):
        return result_in(path, run)
    if isinstance(run.model, Own) and ".py:" in str(read_config(path).get("model")):
        # A command has described the model by its file and arguments, which no object of a program equals.
        code: dict[str, Any] = {"model": run.model, "data": run.task}
        if not isinstance(run.loss, OfTask):
            code["loss"] = run.loss
        return with_network(result_in(path, None, code), path, run)
    run = recorded_run(path, with_recorded_sampling(path, run))
    result = result_in(path, run)
    refuse_another_model(path, run, result.params, needs_data=False)
    if problem := replaced_file(path, run):
        say(f"warning: {problem}")
    warn_of_faults(path, run)
    return with_network(result, path, run)


def result_in(
    path: Path, run: Run | None, code: Mapping[str, Any] | None = None, plugin_files: Sequence[str | Path] = ()
) -> Result:
    """Return the result in a folder that is known to be this run's. Raise ConfigError if it is not finished.

    Without a run, the folder's is rebuilt, with the user's code as `reopen_run` takes it.
    """
    if not has_config(path):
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
    leaves = read_ensemble(path)

    if run is None:
        check_inputs(path)

    reopened = None
    needs_reopening = bool(code or plugin_files)
    if not (run or needs_reopening) and (run := run_in(path)):
        # Reopening takes the folder's copies of the files.
        needs_reopening = bool(replaced_file(path, run)) or has_only_copies(path, run)
    if needs_reopening:
        with temporary_imports():  # a constructor may import, too
            reopened = reopen_run(path, code or {}, plugin_files)
            check_saved_weights(path, reopened, leaves)
        if problem := replaced_file(path, reopened.run):
            say(f"warning: {problem}")
        run = None if reopened.missing else reopened.run
    elif run:
        run = with_recorded_loss(path, run)

    names = parameter_names(path, summary, run)
    counts |= read_best(path, summary, names)
    if (path / TWINS).is_file():
        counts |= {"twin_params": read_twins(path)}
    counts |= {"folder": path.resolve(), "model_record": read_model_record(path)}
    try:
        counts |= {"traffic": kept_ledger(path)}
    except (ValueError, OSError) as error:  # only the clock needs it
        say(f"warning: {error}")
    values = in_order(leaves, names), history, summary["seconds"], found
    if run is None:
        return PartialResult(*values, **counts, path=path, reopened=reopened)
    if doubt := read_differently(path, run):
        return EarlierResult(*values, **counts, run=run, doubt=doubt)
    return Result(*values, **counts, run=run)
