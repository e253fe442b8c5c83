"""Execute a job of many runs, whether a command, a Python call or `dsgd resume` has built it."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, Protocol

from dsgd.backends import BackendTraits
from dsgd.backends.preflight import check_backend, check_machine
from dsgd.backends.session import reusing_workers
from dsgd.declarations import declared
from dsgd.introspection.user_frames import ShortTraceback
from dsgd.provenance.call_start import one_call
from dsgd.provenance.stored_configs import changed_defaults
from dsgd.recording.display.progress import study_progress
from dsgd.recording.output_folder import output_folder
from dsgd.recording.recorded import resume_command
from dsgd.recording.signals import terminable
from dsgd.recording.tracking import check_trackers
from dsgd.storage.files import disk_error, is_unwritten, write_atomically
from dsgd.storage.locks import locked, refuse_busy
from dsgd.storage.mirror import mirrored, storage_option
from dsgd.storage.run_folder import jsonable, to_json
from dsgd.storage.run_index import JobRecord, read_job
from dsgd.sweeps import StudyError
from dsgd.sweeps.placement import Placed
from dsgd.sweeps.recorded_rounds import RecordedRounds
from dsgd.sweeps.results.job_kinds import KINDS
from dsgd.sweeps.results.run_store import RESULTS, job_kind, read_requests, read_store, refuse_foreign
from dsgd.sweeps.trainer import Execution, KeptRuns
from dsgd.training.run import Run


class Job[Outcome](Protocol):
    """A frozen value with all that decides the results of many runs. `kind` is its row in `KINDS`."""

    kind: ClassVar[str]

    def samples(self) -> Iterable[Run]:
        """Return the runs that a command checks against this machine before it trains any."""

    def conduct(self, trainer: Trainer) -> Outcome:
        """Request runs in one or more rounds, and return what follows from their results."""

    def describe(self) -> dict[str, Any] | None:
        """Return plain values for job.json, none if they cannot give the job. None leaves that file as it is."""

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> Job[Outcome] | None:
        """Return the described job, without running any user's file; None if the description cannot give it."""


@dataclass(frozen=True)
class Trainer:
    """Trains the rounds of one job. A resumed job is held to the `recorded` ones."""

    kept: KeptRuns
    recorded: RecordedRounds | None = None

    def train(self, placed: Placed, accepts_divergence: bool = True) -> int:
        """Train the runs that the folder lacks, and return their number."""
        if self.recorded:
            placed = self.recorded.check(placed)
        with study_progress() if self.kept.shows_progress else nullcontext(self.kept.progress) as progress:
            return replace(self.kept, accepts_divergence=accepts_divergence, progress=progress).train_missing(placed)

    def with_defaults(self, runs: Mapping[Any, Run]) -> dict[Any, Run]:
        """Return the runs of a round, by their keys or labels, with the defaults that the job began with."""
        return {key: self.recorded.with_defaults(key, run) if self.recorded else run for key, run in runs.items()}

    def mark(self, file: str, facts: Mapping[str, Any], outdated: Iterable[str] = ()) -> None:
        """Write the file that tells of a new job, and remove the `outdated` reports of the one before."""
        if not self.kept.resumed_by:
            write_atomically(self.kept.folder / file, to_json(facts) + "\n")
            for name in outdated:
                (self.kept.folder / name).unlink(missing_ok=True)


def execute[Outcome](
    job: Job[Outcome],
    out: str | Path | None,
    execution: Execution,
    report: Callable[[Outcome], None] | None = None,
    recorded: RecordedRounds | None = None,
) -> Outcome:
    """Conduct a job in the folder `out`, or in a temporary one. The files that `report` writes are mirrored too."""
    check_job(job, execution)
    with ShortTraceback(), one_call(may_refuse=not execution.is_command), ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="dsgd-")) if out is None else out)
        kept = replace(kept_runs(job, folder, execution, recorded), temporary=out is None)
        if out is not None:
            stack.enter_context(_advising(job.kind, folder, kept))
        stack.enter_context((mirrored if out is None else output_folder)(folder, execution.storage, job.kind))
        is_shared = KINDS[job.kind].shared
        # A program may keep files of its own beside a sweep.
        if not execution.resumed_by and (execution.is_command or not is_shared):
            refuse_foreign(folder, job.kind)
        refuse_busy(folder)
        with nullcontext() if is_shared else locked(folder), reusing_workers():
            outcome = job.conduct(Trainer(kept, recorded))
        if report:
            report(outcome)
    return outcome


def check_job(job: Job[Any], execution: Execution) -> None:
    """Raise ConfigError for what this machine cannot do. In Python such a run fails alone, and the others finish."""
    check_trackers(execution.track)
    if execution.is_command:
        check_backend(execution.backend)
        for run in job.samples():
            check_machine(run, execution.backend)
    if check_system := declared(BackendTraits, execution.backend).check_system:
        check_system()


def kept_runs(job: Job[Any], folder: Path, execution: Execution, recorded: RecordedRounds | None = None) -> KeptRuns:
    """Return the store of a job's runs, which records the job beside each of its requests."""
    description = jsonable(job.describe())
    defaults = recorded.defaults if recorded else changed_defaults()
    record = None if description is None else JobRecord(job.kind, [*execution.command], description, defaults)
    return KeptRuns(folder / KINDS[job.kind].subfolder, record, **vars(execution))


@contextmanager
def _advising(kind: str, folder: Path, kept: KeptRuns) -> Iterator[None]:
    """Say how to continue, in a note on the exception, if a signal or a disk error ends the block."""
    try:
        with terminable() if kept.is_command else nullcontext():
            yield
    except KeyboardInterrupt as error:
        states = [run.state for run in read_store(kept.folder).runs if run.state not in ("replaced", "unsupported")]
        finished = f"{sum(state in RESULTS for state in states)} of {len(states)} runs are finished"
        error.add_note(f"interrupted; {finished}; to continue: {_continuation(kind, folder, kept)}")
        raise
    except OSError as error:
        if is_unwritten(error, folder):
            advice = f"{disk_error(folder, error)}, then {_continuation(kind, folder, kept)}"
            if kept.is_command:
                raise StudyError(advice) from None
            error.add_note(advice)
        raise


def _continuation(kind: str, folder: Path, kept: KeptRuns) -> str:
    """Return the call or command that continues a job: its own, unless that reads a file which the user may edit."""
    if not kept.is_command:
        return KINDS[kind].call.format(str(folder))
    command = shlex.join(kept.command)
    jobs = (read_job(kept.folder, request) for request in read_requests(kept.folder)[0])
    # Once a tuning's folder has final runs, `dsgd resume` continues those.
    if kept.configs and job_kind(folder) in (kind, None) and kept.job in jobs:
        command = resume_command(folder)
    return (kept.resumed_by or command) + storage_option(folder)
