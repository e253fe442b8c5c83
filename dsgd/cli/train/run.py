"""`dsgd run`: check a run, train it, and print its summary; `dsgd resume` prints by it too."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from dsgd.analysis.selections import selection_fields
from dsgd.backends import BackendTraits
from dsgd.backends.devices import gpus_of
from dsgd.backends.preflight import check_backend, check_machine
from dsgd.backends.processes import ProcessesBackend
from dsgd.cli import output
from dsgd.cli.info.doctor import warn_of_gpu, warn_of_torch
from dsgd.cli.options import as_options
from dsgd.cli.train.resume import config_of, finished
from dsgd.data.changes import files_of
from dsgd.declarations import declared
from dsgd.diagnosis import diagnose_folder
from dsgd.platforms import on_windows
from dsgd.provenance.plugins import carried
from dsgd.recording.recorded import Listeners, record, refuse_taken, resume_command, single_run_folder
from dsgd.recording.resumed import resume
from dsgd.recording.signals import status_of
from dsgd.recording.stored.policy import ANY_EXAMPLES, Purpose, require
from dsgd.recording.tracking import check_trackers
from dsgd.storage.mirror import mirror_of, storage_option
from dsgd.storage.run_folder import LONGER, SUMMARY, has_longer, read_history, steps_of
from dsgd.sweeps.results.run_store import sweep_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.config_parsing import Config
    from dsgd.recording.recorded import Outcome


@as_options()
def train(
    config: Config, out: Path | None, as_json: bool, track: Sequence[str], storage: str | None, workers: int
) -> None:
    """Train a new run, in the folder `out` or in one with its name."""
    refuse_taken(out)
    check_trackers(track)
    config = on_all_gpus(config, workers)
    check_machine(config.run, config.backend)
    warn_of_torch()
    warn_of_gpu(config.backend)
    with single_run_folder(out, config.name, storage) as folder:
        _tell(record(config, folder, Listeners(track)), folder, as_json)


@as_options()
def go_on(
    folder: Path,
    overrides: Sequence[str],
    strict: bool,
    other_version: bool,
    as_json: bool,
    track: Sequence[str] = (),
    workers: int = 0,
) -> None:
    """Continue an interrupted run; print the summary of a finished one."""
    summary = finished(folder)
    opened, config = config_of(folder, overrides)
    if summary and config.run.steps == summary.get("planned_steps", summary["steps"]):
        output.say(f"{folder} is finished; nothing is left to do")
        if has_longer(folder):
            output.say(f"a longer run has not finished; to continue: {resume_command(folder / LONGER)}")
        if any(override.startswith("network") for override in overrides):
            output.say("warning: a finished run keeps its network; dsgd clock gives its seconds on another")
        with suppress(ValueError, OSError):  # the summary is right, whatever has become of the files
            require(opened, Purpose.SHOW, {} if files_of(config.run.task.data) else ANY_EXAMPLES)
        _print_summary(summary, folder, as_json)
        return
    check_trackers(track)
    is_longer = steps_of(folder) not in (None, config.run.steps)
    needs_own_folder = strict or other_version or mirror_of(folder)
    if is_longer and not needs_own_folder and (sweep := sweep_of(folder)):
        from dsgd.cli.train.resume_all import resume_all  # a single run starts without the code of sweeps

        resume_all(sweep, overrides, as_json, track, workers, only=folder.resolve().name)
        return
    check_machine(config.run, config.backend)
    warn_of_torch()
    warn_of_gpu(config.backend)
    _tell(resume(config, opened, Listeners(track), strict, other_version), folder, as_json)


def on_all_gpus(config: Config, workers: int) -> Config:
    """Return the configuration with a process for each GPU, if there are several and it names no backend.

    There are at most so many `workers`, unless that is 0. Windows has no such processes.
    """
    check_backend(config.backend)
    device = declared(BackendTraits, config.backend).device
    if config.names_backend or on_windows():
        return config
    count = min(config.run.n, len(gpus_of(device)))
    if workers:
        count = min(count, workers)
    if count < 2:
        return config
    if carried() and not workers:  # each process would run the user's files again
        output.say(f"with your Python files, the run uses one GPU; --workers {count} uses {count}")
        return config
    output.say(f"the run uses {count} GPUs, with a process for each; backend=local keeps it on one")
    return replace(config, backend=ProcessesBackend(actors=count if workers else 0, device=device))


def _print_summary(summary: dict[str, Any], folder: Path, as_json: bool) -> None:
    with suppress(OSError, ValueError):  # a log that cannot be read must not hide the summary
        summary = summary | output.symptom_fields(diagnose_folder(read_history(folder), folder))
    summary = summary | selection_fields(folder)
    output.show(summary, output.of_run(summary), as_json)


def _tell(outcome: Outcome, folder: Path, as_json: bool) -> None:
    """Print a run's summary, and raise the exception that ended it early; typer.Exit after a signal."""
    summary, error = outcome
    own_folder = Path(summary["run_dir"])  # a longer run that has failed is not in the finished run's folder
    _print_summary(summary, own_folder, as_json)
    if why := summary.get("unwritten"):
        output.say(f"warning: {own_folder / SUMMARY} could not be written ({why})")
    if isinstance(error, KeyboardInterrupt):
        output.say(
            f"interrupted after {summary['steps']} steps; to continue: {resume_command(own_folder)}"
            + storage_option(folder)
        )
        raise typer.Exit(status_of(error))
    if error is not None:
        raise error
