"""`dsgd.sweep`: train many runs from a program, and keep each in a folder."""

from __future__ import annotations

import shlex
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, cast

from dsgd.analysis.arms import rate_in, scaled_rates
from dsgd.analysis.names import Named, with_names, with_plain_names, with_sizes
from dsgd.analysis.selections import selection_of
from dsgd.checks.data_line import data_lines
from dsgd.checks.listed_rows import listed_rows_lines
from dsgd.checks.same_graphs import same_graphs_lines
from dsgd.diagnosis import count_symptoms
from dsgd.introspection.user_frames import with_short_traceback
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.display.console import say
from dsgd.recording.train_run import named_backend
from dsgd.settings.choices import completes_settings
from dsgd.storage.run_index import INDEX, Request
from dsgd.sweeps import StudyError
from dsgd.sweeps.jobs import Trainer, execute
from dsgd.sweeps.late_binding import check_late_binding
from dsgd.sweeps.placement import Placed, place
from dsgd.sweeps.results.by_name import ResultsByName
from dsgd.sweeps.results.results import Key, Results
from dsgd.sweeps.results.run_store import SWEEP, read_contents
from dsgd.sweeps.settings_grid import runs_by_name, runs_of, split_arguments
from dsgd.sweeps.stopping_callbacks import stop_digest
from dsgd.sweeps.trainer import Execution
from dsgd.sweeps.upgrade import index_old_runs
from dsgd.training.costs.workload import workloads
from dsgd.training.observers import as_observers
from dsgd.training.run import Run

if TYPE_CHECKING:
    from dsgd.backends import Backend, Observer


@completes_settings
@with_short_traceback
def sweep(
    runs: Run | Mapping[Key, Run] | Sequence[Run] | Mapping[str, Any] | None = None,
    out: str | Path | None = None,
    *,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = False,
    accepts_divergence: bool = False,
    observers: Sequence[Observer] | Callable[[Key], Sequence[Observer]] = (),
    track: Sequence[str] = (),
    checkpoint_every: int = 0,
    checkpoint_minutes: float = 10.0,
    final_state_mb: float = 32.0,
    storage: str | Path | None = None,
    **settings: Any,
) -> Results:
    """Train every combination of settings (a grid search), and return the results of all runs.

    Each run gets a subfolder of `out`, and finished runs are reused. Interrupted runs continue from their checkpoints,
    and longer runs from the final state of shorter runs where possible. A new run replaces an earlier run that differs
    only in length, evaluation, or the contents of code and data: the earlier run stays on disk, but `dsgd.load_runs`
    omits it by default. Runs with other settings are added.

    Args:
        runs: An optional base run, or the runs that `dsgd.tune` or `dsgd.grid` returns. To compare methods, pass
            `dsgd.named(ours=run, baseline=other)` or such a dict: the names become the setting `run`. It may also be a
            dict of `settings`, or a list of runs, which get the keys `Key(run=0)` and so on.
        out: The folder for all runs. It is required.
        backend: "local" (the default), "processes" or "ray", or a mapping such as `{"name": "ray", "actors": 4}`.
        workers: The maximum number of processes that train runs in parallel. dsgd starts one per GPU or one per 16
            runs, whichever is more. A script that sets `workers` needs `if __name__ == "__main__":` around its calls.
        progress: Show the progress.
        accepts_divergence: Return the results even if some runs diverge. Means exclude these runs.
        observers: Callbacks for all runs, or a function that maps a run's `Key` to its callbacks. Runs may train at the
            same time, so stateful callbacks need the function. See `Observer`.
        track: A list of experiment loggers: "tensorboard", "wandb" or "mlflow". Runs are logged separately, and grouped
            by the sweep.
        checkpoint_every: The number of steps between two checkpoints of a run; 0 saves none by steps.
        checkpoint_minutes: The longest time between two checkpoints; 0 saves none by time.
        final_state_mb: Keep a run's final training state if it has at most this many megabytes, so that a longer run
            can continue from it.
        storage: A shared path or a URL such as `s3://bucket/name`. It keeps a copy of `out`, from which the same call
            resumes on any machine.
        settings: Keywords of `dsgd.Run`, and dotted keys. They change a given run as `Run.with_settings` does. Lists,
            ranges and `dsgd.named` are swept.

    Returns:
        A `Results` object, which selects, compares, tabulates and plots the runs by their settings.

    Raises:
        StudyError: Some runs failed or diverged. The others are finished, and the next call trains the missing runs.

    >>> import dsgd
    >>> run = dsgd.Run(n=4, batch_size=8, steps=2)
    >>> results = dsgd.sweep(run, topology=["ring", "star"], seed=range(2), out="runs/graphs")
    >>> print(*results.select(topology="star"), sep=", ")
    topology=star seed=0, topology=star seed=1
    """
    if out is None:
        raise TypeError("sweep() missing 1 required argument: 'out'")
    first: Any = runs
    is_list = isinstance(runs, Iterable) and not isinstance(runs, Mapping | Named | str)
    if isinstance(runs, Named):
        first = {Key(run=name): run for name, run in runs_by_name("sweep", runs).items()}
    elif is_list:
        first = {Key(run=i): run for i, run in enumerate(first)}
    base, changes = split_arguments(sweep, first, settings)
    named = runs_of(base, changes)
    if Key() in named and not isinstance(runs, Mapping):  # a later call may add seeds
        named = {Key(seed=run.seed): run for run in named.values()}
    job = SweepJob.of(named, keyed=bool(settings) or not is_list, accepts_divergence=accepts_divergence)
    shared = () if callable(observers) else as_observers(observers)

    @cache  # the callbacks that choose a run's folder must be those that it trains with
    def observers_of(label: str) -> Sequence[Observer]:
        return as_observers(observers(job.keys[label])) if callable(observers) else shared

    execution = Execution(
        backend=named_backend(backend),
        workers=workers,
        keeping=Keeping(checkpoint_every, checkpoint_minutes=checkpoint_minutes, final_state_mb=final_state_mb),
        observers=observers_of,
        track=track,
        shows_progress=progress,
        storage=storage,
    )
    swept = execute(job, out, execution)
    if swept.error and swept.error.diverged:
        swept.error.args = (f"{swept.error}. With accepts_divergence=True, dsgd.sweep returns the other runs",)
    results = job.results(swept)
    if not any(isinstance(key, Key) for key in results):
        results = _by_name(job, swept)
    for sentence in count_symptoms(results._symptoms().values()):
        warnings.warn(sentence, stacklevel=3)
    return results


def _by_name(job: SweepJob, swept: Swept) -> Results:
    """Return the results of a dict whose keys are names, so that tables and figures show these as the setting `run`."""
    keys = {label: Key(run=job.keys[label]) for label in job.runs}
    runs = {str(key): job.runs[label] for label, key in keys.items()}
    keyed = SweepJob(runs, {str(key): key for key in keys.values()})
    folders = {str(key): swept.folders[label] for label, key in keys.items()}
    return cast("Results", ResultsByName(keyed.results(Swept(folders, swept.trained))))


class Swept(NamedTuple):
    """The folders of a sweep's runs by label, and the number that were trained or the error of those that failed."""

    folders: Mapping[str, Path]
    trained: int | None
    error: StudyError | None = None
    request: Request = Request()  # lists these runs, so that a job need not read the folder's index


@dataclass(frozen=True)
class SweepJob:
    """One round of runs. Its request describes it in full, so a resume builds it from the folder's index.

    Args:
        runs: The runs by their labels.
        keys: The key of each label. Keys that only number a list are not `keyed`, and are not recorded.
        unsupported: The reasons why combinations are skipped, by label.
        prefixes: The readable beginning of each new folder's name.
        request: Further fields of the `Request`.
        is_round: The runs are a round of another job, whose record stays.
    """

    kind: ClassVar[str] = "sweep"
    runs: Mapping[str, Run]
    keys: Mapping[str, Key]
    unsupported: Mapping[str, str] = field(default_factory=dict)
    prefixes: Mapping[str, str] | None = None
    request: Mapping[str, Any] = field(default_factory=dict)
    keyed: bool = True
    accepts_divergence: bool = True
    is_round: bool = False

    @classmethod
    def of(cls, named: Mapping[Key, Run], **fields: Any) -> SweepJob:
        """Return the job for the runs of `dsgd.grid`, in which an exception stands for a skipped combination."""
        named = with_names(named)
        skipped = {str(key): str(run) for key, run in named.items() if isinstance(run, Exception)}
        runs = {str(key): run for key, run in named.items() if str(key) not in skipped}
        check_late_binding(runs)
        say(*(f"skipped {label}: {reason}" for label, reason in skipped.items()))
        return cls(runs, {str(key): key for key in named}, skipped, **fields)

    def samples(self) -> Iterable[Run]:
        return {repr(replace(run, seed=0)): run for run in self.runs.values()}.values()

    def place(self, folder: Path, command: Sequence[str] = (), stop_digests: Mapping[str, str] | None = None) -> Placed:
        """Return the runs with their folders. This writes nothing."""
        request = {"command": shlex.join(command), **self.request}
        placed = place(folder, self.runs, self.keys if self.keyed else None, self.prefixes, stop_digests, **request)
        return placed.with_unsupported(self.unsupported, self.keys)

    def remarks(self) -> list[str]:
        """Return what the user should know before the runs train."""
        runs = self.runs.values()
        return [*same_graphs_lines(runs), *workloads(runs), *listed_rows_lines(runs)]

    def conduct(self, trainer: Trainer) -> Swept:
        say(*data_lines(self.runs.values() if self.prefixes else ()), *self.remarks())
        folder = trainer.kept.folder
        stop_digests = {label: stop_digest(trainer.kept.observers(label)) for label in self.runs}
        placed = self.place(folder, trainer.kept.command, stop_digests)
        if self.prefixes and not trainer.kept.resumed_by:  # only the command's sweep has a table in a file
            (folder / INDEX).mkdir(parents=True, exist_ok=True)  # first, so that other jobs know it for a sweep's
            index_old_runs(folder, placed.earlier)  # before the file below is replaced
            trainer.mark(SWEEP, {"command": placed.request.command, "finished": False})
        try:
            return Swept(placed.folders, trainer.train(placed, self.accepts_divergence), request=placed.request)
        except StudyError as error:
            return Swept(placed.folders, None, error, placed.request)

    def results(self, swept: Swept) -> Results:
        """Return the measurements of the runs. Raise StudyError if some have failed."""
        if swept.error:
            raise swept.error
        configs = {label: run.describe() for label, run in self.runs.items()}
        runs = with_sizes(_with_rates({self.keys[label]: run for label, run in self.runs.items()}, [*configs.values()]))
        recorded = {with_plain_names(key): (swept.folders[str(key)], run) for key, run in runs.items()}
        histories, selections = {}, {}
        for (key, (path, _)), config in zip(recorded.items(), configs.values(), strict=True):
            contents = read_contents(path)
            histories[key] = contents.rows
            selections[path] = selection_of(contents.rows, contents.summary, config)
        unsupported = {self.keys[label]: reason for label, reason in self.unsupported.items()}
        return Results(histories, recorded, unsupported=unsupported, selections=selections)

    def describe(self) -> dict[str, Any] | None:
        return None if self.is_round else {}

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> None:
        return None


def train_runs(named: Mapping[Key, Run], trainer: Trainer) -> Results:
    """Train one round of any job, and return its measurements. A diverged run is no error."""
    job = SweepJob.of(named)
    runs = trainer.with_defaults({job.keys[label]: run for label, run in job.runs.items()})
    job = replace(job, runs={str(key): run for key, run in runs.items()})
    return job.results(job.conduct(trainer))


def _with_rates(runs: Mapping[Key, Run], configs: Sequence[Mapping[str, Any]]) -> Mapping[Key, Run]:
    """Return the runs by keys that know their learning rates, for tables, unless a setting of the keys is the rate."""
    if not all(isinstance(key, Key) for key in runs):
        return runs
    rates = dict(zip(runs, map(rate_in, configs), strict=True))
    following = {"lr": [*rates.values()]} | scaled_rates(configs)
    names = {name for key in runs for name, _ in key.settings}
    if "lr" in names or any(all(key.fits({name: rate}) for key, rate in rates.items()) for name in names):
        del following["lr"]
    if not following:
        return runs
    return {
        key.followed_by(dict(key.following) | {name: values[i] for name, values in following.items()}): run
        for i, (key, run) in enumerate(runs.items())
    }
