"""`dsgd resume` for a folder of many runs: continue those that are unfinished, or give one or all more steps."""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

from dsgd.analysis.keys import Key
from dsgd.backends.session import reusing_workers
from dsgd.cli import output
from dsgd.cli.results.next_commands import CODE_OPTIONS, programs_in, rebuildable_requests, stored_command
from dsgd.cli.results.sweep_tables import read_outcome
from dsgd.cli.train import equivalence, tune
from dsgd.cli.train.jobs import execution_of, job_errors
from dsgd.cli.train.old_jobs import old_job
from dsgd.cli.train.resume import CHANGEABLE, refuse_other_settings
from dsgd.cli.train.study import show as show_study
from dsgd.cli.train.study import split_backend
from dsgd.cli.train.sweep import show_table
from dsgd.config_parsing import Config, ConfigError, load
from dsgd.config_parsing.download import split_download
from dsgd.config_parsing.plugins import unloaded_code
from dsgd.config_parsing.program_parts import program_parts
from dsgd.config_parsing.sweeps import file_name_of, key_of
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.data.download import with_download
from dsgd.errors import UserError
from dsgd.learning_task.task import TASKS
from dsgd.provenance.plugins import named
from dsgd.provenance.stored_configs import completed
from dsgd.recording.recorded import resume_command
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.policy import require_files
from dsgd.sam_equivalence.stored_answer import refuse_lacking_metrics
from dsgd.settings.run_fields import read_task
from dsgd.storage import host
from dsgd.storage.later_settings import OF_SINGLE_RUNS
from dsgd.storage.locks import refuse_busy
from dsgd.storage.run_folder import unit_of
from dsgd.storage.run_index import JOB, Request, read_job, refuse_reserved
from dsgd.study.discovery import find_study
from dsgd.sweeps.jobs import check_job, execute, kept_runs
from dsgd.sweeps.recorded_rounds import RecordedRounds, require_entry
from dsgd.sweeps.results.job_kinds import KINDS
from dsgd.sweeps.results.run_store import (
    LENGTHS,
    RESULTS,
    StoredRun,
    holds_runs,
    is_tuning_run,
    job_kind,
    read_requests,
    read_store,
    with_all_keys,
)
from dsgd.sweeps.sweep import SweepJob, Swept
from dsgd.sweeps.trainer import Execution
from dsgd.sweeps.tuning_job import TuningJob


@job_errors(refusals=())
def resume_all(
    folder: Path,
    overrides: Sequence[str],
    as_json: bool,
    track: Sequence[str],
    workers: int,
    only: str = "",
    study: str | None = None,
) -> None:
    """Build the folder's job again and execute it. Of a job that only its program can build, train the recorded runs.

    With `only`, the name of a run's folder in a sweep, the other runs stay as they are. `study` is the file of the
    user's own study. With 0 `workers`, their recorded number holds.
    """
    began, kind = time.perf_counter(), job_kind(folder) or ("sweep" if holds_runs(folder) else "tuning")
    changeable = [key for key in CHANGEABLE if key not in OF_SINGLE_RUNS and (kind == "sweep" or key not in LENGTHS)]
    refuse_other_settings(overrides, changeable)
    refuse_busy(folder)
    refuse_reserved(folder)
    if kind == "equivalence":
        refuse_lacking_metrics(folder)
    resume = Resume(folder, kind, overrides, track, workers, only)
    requests, _ = read_requests(folder / KINDS[kind].subfolder)
    if split_download(overrides)[0]:
        _download_data(requests)
    # The index of a sweep has the runs of all its commands and calls.
    is_indexed = kind == "sweep" and any(request.order for request in requests)
    outcome = (
        None if is_indexed else resume.continue_job(rebuildable_requests(folder, kind) or requests, study, as_json)
    )
    if outcome is not None and kind != "sweep":
        return
    outcomes = [outcome] if outcome else resume.continue_runs()
    error = next((swept.error for swept in outcomes if swept.error), None)
    if kind == "sweep":
        trained = None if error else sum(swept.trained or 0 for swept in outcomes)
        told: dict[str, Any] = {"command": resume_command(folder), "versions": host.versions(), "trained": trained}
        told["seconds"] = time.perf_counter() - began
        store = read_store(folder)
        output.say(*(f"warning: {sentence}" for sentence in store.warnings))
        show_table(read_outcome(folder, store.runs), told, error, as_json)
    elif error:
        raise error
    else:
        done = f"the runs of {folder} are finished; for the report, {resume.remedy(requests[-1])}"
        output.show({"folder": str(folder), "note": done}, done, as_json)


def _download_data(requests: Sequence[Request]) -> None:
    """Download the data of the recorded runs, without which no job can be built again."""
    tasks = {str(entry.config.get("task")): entry.config.get("task") for one in requests for entry in one.entries}
    for task in tasks.values():
        if isinstance(task, dict) and task.get("name") in TASKS:
            with_download(read_task(task, "task")).data.load()


@dataclass(frozen=True)
class Resume:
    """The arguments of `dsgd resume` for the folder of a kind of job."""

    folder: Path
    kind: str
    overrides: Sequence[str]
    track: Sequence[str]
    workers: int
    only: str

    @property
    def is_longer(self) -> bool:
        return any(key_of(word) in LENGTHS for word in self.overrides)

    @job_errors()
    def continue_job(self, requests: Sequence[Request], study_file: str | None, as_json: bool) -> Any:
        """Execute the job behind the last request, and return its outcome; None if only its program can."""
        store, last = self.folder / KINDS[self.kind].subfolder, requests[-1] if requests else Request()
        words = _with_named_code(stored_command(self.folder, self.kind, last), study_file)
        words = _overridden(words, split_backend(self.overrides)[0] if self.kind == "study" else self.overrides)
        remedy = f"train with the present files by: {shlex.join(words)}" if words else self.remedy(last)
        if not requests:
            raise ConfigError(f"{self.folder}: got no record of its runs; {remedy}")
        require_files(Evidence(store, request=last), remedy)
        job, options = None, last.options
        if record := read_job(store, last):
            job = self._restore(record.description, f"{last.place_in(store) / JOB}: got a damaged job; {remedy}")
        elif words and self.kind != "equivalence":
            job, options = old_job(words, self.folder, last)
        if job is None and self.kind == "tuning":
            raise ConfigError(f"{self.folder}: got a tuning that needs the code of your program; {remedy}")
        if job is None:
            return None
        source = ", ".join(last.configs) or next((word for word in words[2:3] if Path(word).is_file()), "its job")
        # A tuning or a study requests its runs in several rounds, but an equivalence all at once.
        rounds = [last] if self.kind == "equivalence" else requests
        recorded = RecordedRounds(store, rounds, remedy, source)
        recorded.defaults = record.defaults if record else {}
        # With more steps, a sweep without an index asks for new runs.
        outcome = execute(
            job, self.folder, self._execution(options, words, last), recorded=None if self.is_longer else recorded
        )
        shows: dict[str, Callable[[Any], None]] = {
            "sweep": lambda swept: None,
            "tuning": partial(tune.show, job, self.folder, self._workers(options), as_json),
            "equivalence": partial(equivalence.show, as_json),
            "study": partial(show_study, self.folder, as_json),
        }
        shows.get(self.kind, print)(outcome)
        return outcome

    def _restore(self, description: Mapping[str, Any], damaged: str) -> Any:
        try:
            job = resolve_name(KINDS[self.kind].job).restore(description) if description else None
            if isinstance(job, TuningJob) and isinstance(job.make, TypedSettings):
                # The commands that it prints must have the new backend.
                job = replace(job, make=replace(job.make, words=_overridden(job.make.words, self.overrides)))
                next(job.samples())
            return job
        except UserError:
            raise
        except (TypeError, ValueError, LookupError, AttributeError, StopIteration) as error:
            raise ConfigError(damaged) from error

    def continue_runs(self) -> list[Swept]:
        """Execute a sweep for each request that has runs to train, from the configurations in the index."""
        by_request: dict[int, list[StoredRun]] = {}
        for run in sorted(with_all_keys(read_store(self.folder).runs), key=lambda run: run.request.order):
            if run.entry.name == self.only if self.only else run.state not in ("replaced", "unsupported"):
                by_request.setdefault(id(run.request), []).append(run)
        if not any(runs[0].entry.digest for runs in by_request.values()):
            raise ConfigError(f"{self.folder}: got no list of its runs; {self.remedy(Request())}")
        # All are checked before the first is trained.
        jobs = []
        for runs in by_request.values():
            if self.is_longer or self.track or any(run.state not in RESULTS for run in runs):
                jobs.append(self._sweep_of(runs))
        for index, (job, execution) in enumerate(jobs if self.overrides or self.track else ()):
            check_job(job, execution)
            placed = job.place(self.folder, execution.command)
            # After an interruption, all runs must have the new length and backend.
            kept_runs(job, self.folder, execution).record(placed)
            jobs[index] = replace(job, request={**job.request, "order": placed.request.order}), execution
            if self.only:
                output.say(*(f"the longer run has its own folder: {path}" for path in placed.folders.values()))
        with reusing_workers():
            return [execute(job, self.folder, execution) for job, execution in jobs]

    def _sweep_of(self, stored: Sequence[StoredRun]) -> tuple[SweepJob, Execution]:
        first, request = stored[0], stored[0].request
        remedy = self.remedy(request)
        # An edited plug-in is refused below, where its runs can name the edit.
        require_files(Evidence(self.folder, request=request), remedy, has_plugins=False)
        runs = {run.entry.label: _config(run, self.overrides, remedy).run for run in stored}
        keys = {run.entry.label: Key(**run.entry.key) for run in stored}
        prefixes = {run.entry.label: file_name_of(run.entry.key) for run in stored} if request.command else None
        words = stored_command(self.folder, "sweep", request)
        if words and self.only:
            chosen = {key: f"{key}={json.dumps(value)}" for key, value in first.entry.key.items()}
            words = [chosen.get(key_of(word), word) if "=" in word else word for word in words]
            words += [] if "--sweep" in words else ["--sweep"]
            words += [] if "--out" in words else ["--out", str(self.folder)]
        words = _overridden(words, self.overrides)
        fields = {"fixed": request.fixed, "command": shlex.join(words) or request.command, "named": request.named}
        fields["tuned"] = request.tuned
        is_round = self.kind != "sweep" or is_tuning_run(first.path, first.entry.config)
        job = SweepJob(runs, keys, {}, prefixes, fields, is_round=is_round)
        return job, self._execution(request.options, words, request)

    def _execution(self, options: Mapping[str, Any], words: Sequence[str], request: Request) -> Execution:
        path = self.folder / "runs" / self.only if self.only else self.folder
        fields = {"track": self.track or options.get("track", ()), "command": words, "configs": request.configs}
        resumed_by = " ".join([resume_command(path), *map(shlex.quote, self.overrides)])
        if self.workers:
            resumed_by += f" --workers {self.workers}"
        return execution_of(options, self.overrides, self._workers(options), resumed_by=resumed_by, **fields)

    def _workers(self, options: Mapping[str, Any]) -> int:
        recorded: int = options.get("workers", 0)
        return self.workers or recorded

    def remedy(self, request: Request) -> str:
        """Return the advice to repeat the command or the call that has made a request."""
        if words := stored_command(self.folder, self.kind, request):
            return f"repeat {shlex.join(words)}"
        return f"repeat the call in Python: {KINDS[self.kind].call.format(str(self.folder))}"


def _with_named_code(words: Sequence[str], study_file: str | None) -> list[str]:
    """Replace a command's Python files by those of the same names that the user gives. A folder never runs code."""
    given = {Path(value).name: value for value in filter(None, [*named()[1::2], study_file])}
    programs = programs_in(words)
    if any(Path(file).name not in given for file in programs):
        raise unloaded_code(word for file, option in programs.items() for word in (option, file))
    if study_file and "--study" in programs.values():
        find_study(study_file)
    replaced = []
    for word in words:
        option, _, value = word.partition("=")
        replaced += [option, value] if option in CODE_OPTIONS and value else [word]
    return [given[Path(word).name] if word in programs else word for word in replaced]


def _overridden(words: Sequence[str], overrides: Sequence[str]) -> list[str]:
    """Append overrides to a stored command. As in a file, another `backend=` discards the stored `backend.device=`."""
    stored_backend = next((word for word in reversed(words) if key_of(word) == "backend"), "backend=local")
    replaced = tuple(f"{key_of(word)}." for word in overrides if word != stored_backend)
    kept = [word for word in words if not ("=" in word and word.startswith(replaced))]
    return [*kept, *overrides] if words else []


def _config(run: StoredRun, overrides: Sequence[str], again: str) -> Config:
    """Return the configuration of a stored run. Raise ConfigError if it does not give the same run here."""
    entry, request = run.entry, run.request
    if own := [*program_parts(entry.config), *["callbacks"] * request.callbacks]:
        raise ConfigError(f"{run.path}: got a run whose {' and '.join(own)} only your program has; {again}")
    options = {name: value for name, value in request.options.items() if name not in ("track", "workers")}
    given = completed(entry.config) | options
    stored = load(given)
    require_entry(run.path.parents[1], request, entry, stored.run, again)
    config, unit = load(given, overrides) if overrides else stored, unit_of(entry.config)
    for word in (word for word in overrides if key_of(word) in LENGTHS):
        if key_of(word) != unit or unit in entry.key or config.run.steps < stored.run.steps:
            wanted = (
                f"a sweep that does not vary the {unit}"
                if unit in entry.key
                else f"at least {entry.config[unit]} {unit}"
            )
            raise ConfigError(f"{word}: got runs with {unit}={entry.config[unit]}; expected {wanted}")
    return config
