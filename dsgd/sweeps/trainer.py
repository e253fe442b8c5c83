"""Train the runs that a folder of many runs lacks: for sweeps, tuning, the equivalence and studies."""

from __future__ import annotations

import shutil
from bdb import BdbQuit
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from dsgd.backends import Backend, BackendTraits, LocalBackend
from dsgd.backends.devices import gpus_of, holds_much_gpu_memory, release_gpu_memory
from dsgd.backends.groups import train_group
from dsgd.backends.pool import NoWorker, train_in_pool
from dsgd.backends.recording import replay
from dsgd.backends.restarts import Restartable
from dsgd.backends.session import reusing_workers
from dsgd.backends.supervisor import PlaceLost
from dsgd.data.changes import files_of
from dsgd.declarations import declared
from dsgd.diagnosis import INITIAL_LOSS
from dsgd.ensemble.gpu_errors import is_assertion, is_fatal
from dsgd.ensemble.threads import usable_cores
from dsgd.errors import WORKER_TRACEBACK, ConfigError, OtherModel
from dsgd.introspection.user_frames import describe_error, trace_of, version_advice
from dsgd.provenance.plugins import carried
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.checkpoints import generations
from dsgd.recording.display.console import say
from dsgd.recording.display.progress import Together, in_words
from dsgd.recording.job import Config, beside_run
from dsgd.recording.recorded import Listeners
from dsgd.recording.signals import Wish, wishing
from dsgd.recording.stacks import Member, RecordedStack, stack_of
from dsgd.recording.stored.policy import warn_of_reuse
from dsgd.recording.tracking import track_afterwards
from dsgd.result_columns import PROGRESS_COLUMNS
from dsgd.storage.files import read_if_intact
from dsgd.storage.locks import Busy, locked, refuse_busy
from dsgd.storage.mirror import mirror_of
from dsgd.storage.run_folder import has_summary, name_like, read_summary
from dsgd.storage.run_index import JobRecord, live_requests, names_in
from dsgd.storage.run_state import FINISHED, state_of
from dsgd.sweeps import RUNS_A_WORKER, Progress, StudyError
from dsgd.sweeps.catalog import add_to_catalog
from dsgd.sweeps.network_copies import Sources, copy_run, retime
from dsgd.sweeps.placement import Placed
from dsgd.sweeps.results.run_store import RESULTS, Contents, is_rival, is_tuning_run, read_contents, replacements
from dsgd.sweeps.shorter_runs import start_from_shorter
from dsgd.sweeps.time_left import Remaining
from dsgd.sweeps.upgrade import index_old_runs
from dsgd.sweeps.worker_count import WORKERS_ADVICE, automatic_workers, is_long_wait
from dsgd.training.hooks.early_stopping import BY_CALLBACK
from dsgd.training.hooks.initial_stability import UNSTABLE
from dsgd.training.loop import Observer, ObserverTraits
from dsgd.training.monitor import NOT_KEPT
from dsgd.training.observers import as_observers, stop_hooks, warn_of_hookless
from dsgd.training.run import Run

GPU_LOST = "this process has lost its GPU; start again in a new process, which trains the other runs first"
MOST_TRACKED = 16  # runs of a stack; each has threads and open files at its experiment logger
BY_TIME = Keeping(checkpoint_every=0)


@dataclass(frozen=True, kw_only=True)
class Execution:
    """The options of a job that change no result.

    Args:
        backend: Trains the runs.
        workers: The most processes that train at the same time.
        runs_a_worker: The fewest missing runs for which a process is started.
        adapts_workers: On a CPU, also start processes for fewer runs if that pays, but only as many as fit the memory.
        keeping: The checkpoint settings of each run.
        observers: Returns the callbacks of the run with a label. They are called in this process.
        track: The names of experiment loggers.
        progress: Is called when a run ends; a `Together` also while the runs train.
        shows_progress: Show the progress on stderr instead.
        storage: The address of the folder's copy.
        is_command: The `dsgd` command runs the job, and no user's program.
        command: The words of the command that repeats the job, if one can.
        configs: The contents of that command's configuration file, by its name.
        resumed_by: The `dsgd resume` that runs the job, if one does.
    """

    backend: Backend
    workers: int = 1
    runs_a_worker: int = RUNS_A_WORKER
    adapts_workers: bool = False
    keeping: Keeping = BY_TIME
    observers: Callable[[str], Sequence[Observer]] = lambda label: ()
    track: Sequence[str] = ()
    progress: Progress = lambda done, total, label, left: None
    shows_progress: bool = False
    storage: str | Path | None = None
    is_command: bool = False
    command: Sequence[str] = ()
    configs: dict[str, Any] = field(default_factory=dict)
    resumed_by: str = ""


@dataclass(frozen=True)
class KeptRuns(Execution):
    """A folder of many runs, which trains the missing ones. In a `temporary` one, a signal waits for no checkpoint."""

    folder: Path
    job: JobRecord | None = None
    accepts_divergence: bool = False
    temporary: bool = False

    def train_missing(self, placed: Placed) -> int:
        """Record the request, train the runs that have no result yet, and return their number.

        A run that differs from another one in a network that decides nothing is not trained, but copied.

        Raises:
            Busy: Another process is training some of these runs.
            KeyboardInterrupt: A signal has stopped the runs, after their checkpoints.
            StudyError: Some runs failed; the others are finished first.
            OSError: A folder cannot be written. This stops at once, because the other runs would fail too.
        """
        observers = {label: as_observers(self.observers(label)) for label in placed.runs}
        _refuse_unequal_callbacks(placed, observers)
        observer_by_type = {type(observer): observer for observer in chain.from_iterable(observers.values())}
        warn_of_hookless(observer_by_type.values())

        inventory = _Inventory(placed, observers)
        can_stop = any(map(stop_hooks, observers.values()))
        with self._reserved(placed, [*inventory.missing.values()], callbacks=can_stop):
            inventory.retime_finished()
            copied = inventory.sources_of_copies()
            labels = [label for label in inventory.runs if label not in copied]
            trained = {label: observers[label] for label in labels if label in inventory.missing}
            self._prepare_folders(inventory, copied, trained)
            errors, causes = self._train(placed, labels, trained)
            inventory.copy_runs(copied)
            failures, diverged = self._review_folders(inventory, trained, errors)
        if failures:
            label, message = _first_failure(failures, originals=set(labels))
            error = StudyError(message)
            error.diverged = diverged
            raise error from causes.get(label)
        return len(trained)

    def record(self, placed: Placed) -> None:
        """Write the request as the folder's latest, with the options that `dsgd resume` needs."""
        options = beside_run(self.backend, self.keeping) | {"track": [*self.track]}
        options["workers"] = int(self.workers) if self.runs_a_worker == 1 or self.workers == 1 else 0
        replace(placed.request, options=options, configs=self.configs).write(self.folder, self.job)
        add_to_catalog(self.folder, placed.request)

    @contextmanager
    def _reserved(self, placed: Placed, missing: Sequence[Path], callbacks: bool) -> Iterator[None]:
        """Write the request into the index, and keep other processes from the missing runs during the block."""
        names = [path.name for path in missing]
        request = replace(placed.request, callbacks=callbacks, trains=names)
        own = request.place_in(self.folder)

        def refuse_overlap() -> None:
            for other, busy in live_requests(self.folder, but=own):
                if {*names} & {*other.trains}:
                    raise Busy(self.folder, busy.holder, "it trains some of these runs; wait until it ends, or stop it")

        with ExitStack() as stack:
            try:
                stack.enter_context(locked(own))
            except Busy as busy:
                raise Busy(self.folder, busy.holder) from None
            for path in missing:
                refuse_busy(path)
            # The first check keeps a refused request out of the index. The second sees a job that has started with it.
            refuse_overlap()
            index_old_runs(self.folder, placed.earlier)
            self.record(replace(placed, request=request))
            refuse_overlap()
            gone = {*replacements(self.folder, [*placed.earlier, request])}
            if gone:
                gone -= {*replacements(self.folder, placed.earlier)}
            count = len(gone.intersection(names_in(self.folder / "runs")))
            are_trials = self.job is not None and self.job.kind == "tuning"  # which no table of results has
            if count and not are_trials:
                earlier = f"{count} earlier run{'s' * (count > 1)}"
                say(f"these runs replace {earlier} in tables and means; nothing is deleted from {self.folder}")
            yield

    def _prepare_folders(self, inventory: _Inventory, copied: Mapping[str, Path], trained: Collection[str]) -> None:
        """Make the folders ready for training, and tell the user what is reused and what is trained again."""
        runs, folders = inventory.runs, inventory.folders
        for label, contents in inventory.damaged.items():
            say(f"warning: {contents.reason}; {label} is trained again")
            if contents.is_config_damaged:  # a resume would keep that file
                shutil.rmtree(folders[label])
        say(*(start_from_shorter(inventory.placed, trained) if _takes_checkpoints(self.backend) else ()))
        warn_of_reuse(self.folder, {copied.get(label, folders[label]): run for label, run in runs.items()})
        if mirror := mirror_of(self.folder):
            mirror.upload(self.folder)
            saved = sum(bool(generations(folders[label])) for label in trained)
            found_there = f"{len(runs) - len(inventory.missing)} finished, {saved} to continue from a checkpoint"
            say(f"runs and reports are kept at {mirror.storage.address} ({found_there})")

    def _review_folders(
        self, inventory: _Inventory, trained: Collection[str], errors: Mapping[str, str]
    ) -> tuple[dict[str, str], bool]:
        """Read each folder after the training, and send the reused and copied runs to the experiment loggers.

        Return by label why runs have failed, and True if one of them has diverged.
        """
        failures, diverged = {}, False
        for label, path in inventory.folders.items():
            summary = read_if_intact(read_summary, path) or {}
            if state_of(summary) in FINISHED and not inventory.has_other_data(summary, label) and not self.track:
                continue  # its log, which takes longest to read, has just been written or checked
            contents = read_contents(path)
            if self.track and contents.state in RESULTS and label not in trained:
                config = self._config(inventory.placed, label)
                track_afterwards(self.track, config, path, self._names(label), contents.rows)
            if inventory.has_other_data(contents.summary, label):
                files = ", ".join(files_of(inventory.runs[label].task.data))
                failures[label] = f"task: got other examples in {files} than at the start; expected the same"
            elif contents.state == "diverged" and not self.accepts_divergence:
                failures[label], diverged = contents.reason, True
            elif contents.state not in RESULTS:
                failures[label] = errors.get(label, contents.reason)
        return failures, diverged

    def _train(
        self, placed: Placed, labels: Sequence[str], missing: Mapping[str, Sequence[Observer]]
    ) -> tuple[dict[str, str], dict[str, BaseException]]:
        """Train the `missing` runs among these, each with its callbacks.

        Return by label the messages of all errors, and the first error from a user's code.
        """
        saves = _takes_checkpoints(self.backend)
        tally = _Tally(self.progress, labels, {label: placed.runs[label] for label in missing})
        is_tuning = self._is_tuning(placed)
        split = "validation" if is_tuning else "test"
        # Tuning and an equivalence's rivals try unstable learning rates on purpose.
        trials = {entry.label for entry in placed.request.entries if is_tuning or is_rival(entry)}
        notices = _Notices(trials)

        def start_listening(label: str, step: int) -> Listeners:
            tally.remaining.starts(label, step)
            meter = ObserverTraits(
                stepped=partial(tally.note_step, label),
                measured=partial(tally.note_evaluation, label, split),
                event=partial(notices.note_event, label),
            )
            observers = (*missing[label], meter)
            return Listeners(
                self.track,
                observers,
                progress=False,
                in_python=not self.is_command,
                names=self._names(label),
                stop_digest=placed.stop_digests.get(label, ""),
            )

        def member(label: str) -> Member:
            listeners = partial(start_listening, label) if label in missing else None
            return Member(label, self._config(placed, label), placed.folders[label], listeners)

        tally.show_start(next(iter(missing), ""))
        if not missing:
            return {}, {}
        if not saves and self.keeping.checkpoint_every:
            say("warning: no checkpoint is saved: the backend's methods take no states and keepers")
        packs = self._packs(placed, labels, [*missing])
        signals = wishing("within a few steps") if saves and not self.temporary else nullcontext(Wish())
        with signals as wish, reusing_workers():
            stacks = [RecordedStack([*map(member, pack)], wish, tally.note_outcomes, saves) for pack in packs]
            try:
                self._train_stacks(stacks, len(missing), wish, tally)
            except PlaceLost as lost:
                if not wish.stated():
                    raise StudyError(str(lost)) from None
            finally:
                for stack in stacks:
                    stack.abort()
        if wish.stated():
            raise wish.error()
        return tally.errors, tally.causes

    def _is_tuning(self, placed: Placed) -> bool:
        """Return True if the request is a tuning's. Its first run stands for all."""
        first_entries = placed.request.entries[:1]
        return any(is_tuning_run(self.folder / "runs" / entry.name, entry.config) for entry in first_entries)

    def _train_stacks(self, stacks: Sequence[RecordedStack], runs: int, wish: Wish, tally: _Tally) -> None:
        """Train stacks with so many missing `runs`: by the backend's workers, by processes, or in this process."""
        traits = declared(BackendTraits, self.backend)
        if traits.spreads and traits.train_groups:
            traits.train_groups(stacks, wish.stated)
            return
        if traits.spreads and traits.spread:
            for index, recordings in traits.spread([stack.runs for stack in stacks]):
                replay(recordings, stacks[index])
            return

        gpus = _gpus(self.backend) if self.workers > 1 else []
        workers = self._count_workers([stack.runs for stack in stacks], runs, len(gpus))
        if workers > 1:
            if self.is_command and len(stacks) > 1:
                say(f"{min(workers, len(stacks))} processes train the runs; --workers sets their number")
            release_gpu_memory()
            try:
                train_in_pool(stacks, wish.stated, self.backend, traits.device, gpus, workers)
                return
            except NoWorker:
                if not self.adapts_workers or gpus:
                    raise
                say("warning: the processes failed to start, so this one trains the runs; --workers 1 starts none")
            except OtherModel:
                say("warning: your code builds another model in each process, so this one trains the runs")
                for stack in stacks:
                    stack.abort()
        self._train_here(stacks, wish, tally.errors)

    def _count_workers(self, stacks: Sequence[Sequence[Run]], runs: int, gpus: int) -> int:
        """Return the number of processes for stacks with so many missing `runs`."""
        is_automatic = self.is_command and self.runs_a_worker > 1
        # Each process would run the user's files again, and overwrite what the others write.
        if is_automatic and carried():
            if self.workers > 1 and is_long_wait(stacks):
                say(WORKERS_ADVICE)
            return 1
        by_runs = min(self.workers, max(runs // self.runs_a_worker, min(gpus, len(stacks))))
        if self.adapts_workers and not gpus:
            return automatic_workers(stacks, self.workers, by_runs)
        return by_runs

    def _train_here(self, stacks: Sequence[RecordedStack], wish: Wish, errors: Mapping[str, str]) -> None:
        """Train the stacks one after another. Once this process has lost its GPU, a worker takes over if it can."""
        # Where none can, a repeated call must get past the run that has ended the last one.
        stacks = sorted(stacks, key=_has_failed)
        for index, stack in enumerate(stacks):
            attempt = Restartable(stack)
            train_group(self.backend, attempt)
            if attempt.failure and is_fatal(attempt.failure) and isinstance(self.backend, LocalBackend):
                if not self._hand_over(attempt, stacks[index + 1 :], wish):
                    recorded = [attempt.failure, *errors.values()][-1]  # with the run's last checkpoint
                    raise StudyError(f"{GPU_LOST}. {recorded}") from attempt.failure
                return
            if attempt.failure:
                attempt.give_up(attempt.failure)

    def _hand_over(self, attempt: Restartable, rest: Sequence[RecordedStack], wish: Wish) -> bool:
        """Let a worker continue a failed attempt and train the rest. Return False if the rest must wait."""
        error = attempt.failure
        assert error is not None
        device = declared(BackendTraits, self.backend).device
        # A worker imports the user's script again, which a script that has asked for no workers may not expect.
        if (self.workers > 1 or self.is_command) and not holds_much_gpu_memory(device):
            if is_assertion(error):
                attempt.give_up(error)
            else:
                attempt.restart(error)
            with suppress(PlaceLost, OtherModel):  # a GPU in exclusive mode takes no second process
                train_in_pool([attempt.group, *rest], wish.stated, self.backend, device, _gpus(self.backend), 1)
                return True
        attempt.give_up(error)
        return not rest

    def _packs(self, placed: Placed, labels: Sequence[str], missing: Sequence[str]) -> list[list[str]]:
        """Group the runs that are trained together. A stack that has begun stays as it was, with its ended runs."""
        saves = _takes_checkpoints(self.backend)
        saved = [label for label in missing if saves and _has_begun(placed.folders[label])]
        stacks = {label: stack_of(placed.folders[label]) for label in labels} if saved else {}
        begun, wanted, kinds = {stacks[label] for label in saved}, {*missing}, defaultdict(list)
        for label in labels:
            if (kind := stacks[label] if stacks.get(label) in begun else "") or label in wanted:
                kinds[kind].append(label)
        waiting = kinds.pop("", [])
        found = [pack for some in kinds.values() for pack in self._packs_of(placed, some, len(some))]
        if self.track:
            # The pieces of a stack would not form again without those that have ended, so take them from all runs.
            unbegun = {*waiting}
            pieces = [piece for piece in self._packs_of(placed, labels, MOST_TRACKED) if unbegun.issuperset(piece)]
            found += pieces
            taken = {*chain.from_iterable(pieces)}
            waiting = [label for label in waiting if label not in taken]
        found += self._packs_of(placed, waiting, MOST_TRACKED if self.track else len(waiting))
        return [pack for pack in found if wanted.intersection(pack)]

    def _packs_of(self, placed: Placed, labels: Sequence[str], most: int) -> list[list[str]]:
        """Return the backend's stacks of these runs, in pieces of at most so many."""
        packs = declared(BackendTraits, self.backend).packs
        if packs is None or not labels:
            return [[label] for label in labels]
        pieces = []
        for pack in packs([placed.runs[label] for label in labels]):
            pieces += [[labels[k] for k in pack[first : first + most]] for first in range(0, len(pack), most)]
        return pieces

    def _config(self, placed: Placed, label: str) -> Config:
        keeping = replace(self.keeping, final_state_mb=0) if self.temporary else self.keeping
        return Config(name_like(self.folder.name), placed.runs[label], self.backend, keeping, names_checkpoints=False)

    def _names(self, label: str) -> tuple[str, str]:
        return self.folder.resolve().name, label


class _Inventory:
    """The distinct runs of a request: which need training, and the reuse of the others. All dicts are by label.

    Attributes:
        missing: The folders that hold no usable result.
        damaged: The contents of the damaged ones.
    """

    def __init__(self, placed: Placed, observers: Mapping[str, Sequence[Observer]]) -> None:
        self.placed, self._observers = placed, observers
        self.folders = _distinct_folders(placed)
        self.runs = {label: placed.runs[label] for label in self.folders}
        # A folder is named by the data as they were at the start, and a file may change before a later run reads it.
        self._hashes = {
            label: run.task.data.load().sha256 for label, run in self.runs.items() if files_of(run.task.data)
        }
        self._configs = {entry.label: entry.config for entry in placed.request.entries}
        self.damaged: dict[str, Contents] = {}
        self.missing = {label: path for label, path in self.folders.items() if not self._is_done(path, label)}

    def _is_done(self, path: Path, label: str) -> bool:
        """Return True if a folder holds a result for this label's run. Note if the run is damaged."""
        contents = read_contents(path, config=self._configs[label])
        if contents.state == "damaged" and path == self.folders[label]:
            if contents.may_be_intact:
                raise ConfigError(contents.reason)
            self.damaged[label] = contents
        if contents.reason == BY_CALLBACK and not stop_hooks(self._observers[label]):
            return False
        return contents.state in RESULTS and not self.has_other_data(contents.summary, label)

    def has_other_data(self, summary: Mapping[str, Any], label: str) -> bool:
        """Return True if a run was trained on other examples than its files held at the start."""
        if label not in self._hashes:
            return False
        return bool(summary.get("data_sha256", self._hashes[label]) != self._hashes[label])

    def retime_finished(self) -> None:
        """Give the finished runs the simulated seconds of their present networks."""
        for label in self.runs.keys() - self.missing.keys():
            retime(self.folders[label], self.runs[label])

    def sources_of_copies(self) -> dict[str, Path]:
        """Return the folder to copy for each missing run that needs no training."""
        # A callback may stop a run by its simulated seconds.
        copyable = {label: run for label, run in self.runs.items() if not stop_hooks(self._observers[label])}
        return Sources(copyable, self.folders, self._is_done).of(self.missing)

    def copy_runs(self, sources: Mapping[str, Path]) -> None:
        """Copy the runs whose sources have ended."""
        for label, source in sources.items():
            if has_summary(source):
                copy_run(source, self.folders[label], self.runs[label], label)


class _Tally:
    """Shows the progress of the runs with these `labels` while the `missing` ones train, and collects their errors.

    Attributes:
        errors: The messages of all errors, by label.
        causes: The first error from a user's code, by its label.
    """

    def __init__(self, progress: Progress, labels: Sequence[str], missing: Mapping[str, Run]) -> None:
        self._progress, self._labels = progress, labels
        self.remaining = Remaining(missing)
        self._done = len(labels) - len(missing)
        self._latest: dict[str, tuple[str, Mapping[str, Any]]] = {}  # each run's split, and its latest row to show
        self.errors: dict[str, str] = {}
        self.causes: dict[str, BaseException] = {}

    def show_start(self, first_label: str) -> None:
        self._progress(self._done, len(self._labels), first_label, None)

    def note_step(self, label: str, step: int) -> None:
        self.remaining.stepped(label, step)
        if isinstance(self._progress, Together) and self._progress.is_due():
            split, row = self._latest.get(label, ("", {}))
            caption = label + in_words(dict(row)).replace(" test ", f" {split} ")
            self._progress.advanced(self.remaining.share(), self.remaining.seconds(), caption)

    def note_evaluation(self, label: str, split: str, row: Mapping[str, Any]) -> None:
        if not row.keys().isdisjoint(PROGRESS_COLUMNS):
            self._latest[label] = split, row

    def note_outcomes(self, outcomes: Mapping[str, tuple[int, BaseException | None]]) -> None:
        """Count the runs that have ended, each with its steps and its error. Pass on a debugger's request to quit."""
        self.remaining.took({label: steps for label, (steps, _) in outcomes.items()})
        for label, (_, error) in outcomes.items():
            if isinstance(error, BdbQuit):
                raise error
            if error:
                self._note_error(label, error)
            self._done += 1
            self._progress(self._done, len(self._labels), label, self.remaining.seconds())

    def _note_error(self, label: str, error: BaseException) -> None:
        # An error holds the tensors of its frames, so only one is kept, and none after a lack of memory.
        is_first = all(self._labels.index(label) < self._labels.index(other) for other in self.causes)
        if is_first and not is_fatal(error) and _has_origin(error):
            self.causes.clear()
            self.causes[label] = error
        self.errors[label] = describe_error(error)


class _Notices:
    """Shows the advice and the warnings among the events of many runs, each once.

    Args:
        trials: The labels of the runs that get no advice on their learning rates.
    """

    def __init__(self, trials: Collection[str]) -> None:
        self._trials = trials
        self._shown: set[object] = set()

    def note_event(self, label: str, name: str, sentence: object = "", **details: object) -> None:
        # One run stands for all, whose numbers differ by seed.
        if name == UNSTABLE and label not in self._trials and name not in self._shown:
            self._shown.add(name)
            say(f"{sentence} (first in the run {label})")
        if name in (NOT_KEPT, INITIAL_LOSS, "place_lost", "scaling") and sentence not in self._shown:
            self._shown.add(sentence)
            say(str(sentence))


def _distinct_folders(placed: Placed) -> dict[str, Path]:
    """Return each folder once. Of equal runs, which share a folder, the last one gives the label."""
    last_labels = {path: label for label, path in placed.folders.items()}
    return {label: path for path, label in last_labels.items()}


def _refuse_unequal_callbacks(placed: Placed, observers: Mapping[str, Sequence[Observer]]) -> None:
    """Raise ConfigError if equal runs, which are trained once, have different stopping callbacks."""
    hooks = {path: stop_hooks(observers[label]) for label, path in _distinct_folders(placed).items()}
    if unequal := [label for label, path in placed.folders.items() if stop_hooks(observers[label]) != hooks[path]]:
        got = f"other stopping callbacks for {unequal[0]} than for an equal run"
        raise ConfigError(f"observers: got {got}; expected the same, or runs that differ in early_stopping")


def _first_failure(failures: Mapping[str, str], originals: Collection[str]) -> tuple[str, str]:
    """Return the first failed run's label, and the message for all. Copies count only if no original has failed."""
    failed = [label for label in failures if label in originals]
    if not failed:
        failed = [*failures]
    first = failed[0]
    opening = f"{len(failed)} of {len(originals)} runs failed, first" if len(failed) > 1 else "run"
    return first, f"{opening} {first!r}: {failures[first]}"


def _has_origin(error: BaseException) -> bool:
    """Return True if an error can show more than its message."""
    return bool(trace_of(error) or version_advice(error) or WORKER_TRACEBACK in vars(error))


def _has_begun(path: Path) -> bool:
    """True if a run has a checkpoint, or was killed before it had one."""
    return bool(generations(path)) or (path.is_dir() and not has_summary(path))


def _has_failed(stack: RecordedStack) -> bool:
    unfinished = (member.path for member in stack.members if member.listeners and member.path.exists())
    return any(read_contents(path).state == "failed" for path in unfinished)


def default_workers(backend: Backend) -> int:
    """Return one process a GPU, or else a core, for single-process runs; one in total if runs have several."""
    return (len(_gpus(backend)) or usable_cores()) if isinstance(backend, LocalBackend) else 1


def _gpus(backend: Backend) -> list[int]:
    return gpus_of(backend.device) if isinstance(backend, LocalBackend) else []


def _takes_checkpoints(backend: Backend) -> bool:
    """Return False for a backend that spreads runs, but not in groups that can be saved."""
    traits = declared(BackendTraits, backend)
    return not traits.spreads or traits.train_groups is not None
