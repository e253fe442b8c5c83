"""Store a study's runs in folders named by their key, and train the missing ones, in several processes if wanted."""

from __future__ import annotations

import errno
import os
import shutil
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context, parent_process
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.threads import usable_cores
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import UserError
from dsgd.platforms import on_windows
from dsgd.storage import run_folder
from dsgd.storage.files import FULL, REMEDIES
from dsgd.study.sweeps.time_left import Remaining
from dsgd.training.provenance import plugins

if TYPE_CHECKING:
    from multiprocessing.queues import SimpleQueue

    from dsgd.backends import Backend, BackendTraits
    from dsgd.training.engine.loop import Observer, Result
    from dsgd.training.run import Run

Progress = Callable[[int, int, str, float | None], None]
Missing = Mapping[str, tuple["Run", Path]]
Part = list[tuple[str, "Run", Path]]
Outcomes = list[tuple[str, str | None]]  # labels of runs that were trained together, each with an error or None

ONE_WORKER = "try one worker: --workers 1, in Python workers=1"
RUNS_A_WORKER = 16  # with fewer, starting a process costs more than it saves, unless it brings a GPU


class StudyError(UserError, RuntimeError):
    """Some runs of a study failed; the message names the first and its error."""


@dataclass(frozen=True)
class KeptRuns:
    """The runs of a study on disk, with the backend and processes that train the missing ones.

    `advanced` gets the share of the examples that are done and the seconds left, after each step in this process.
    """

    folder: Path
    backend: Backend
    observers: tuple[Observer, ...]
    progress: Progress
    key: Callable[[Run], str]
    workers: int = 1
    accepts_divergence: bool = False
    runs_a_worker: int = RUNS_A_WORKER
    advanced: Callable[[float, float | None], None] | None = None

    def __post_init__(self) -> None:
        if check_system := _traits(self.backend).check_system:
            check_system()

    def folders(self, runs: Mapping[str, Run]) -> dict[str, Path]:
        """Return the folder of each run, by label; equal runs share one.

        Raise FileNotFoundError if a run's data are missing.
        """
        from dsgd.recording.same_run import distinct_folders
        from dsgd.study.sweeps.network_copies import folder_name

        names = {label: folder_name(run, self.key(run)) for label, run in runs.items()}
        return distinct_folders(runs, {label: self.folder / "runs" / name for label, name in names.items()})

    def train_missing(self, runs: Mapping[str, Run], folders: Mapping[str, Path]) -> int:
        """Train the runs that are not finished, and return their number.

        A run that differs from another one in a network that decides nothing is not trained, but copied.

        Raises:
            StudyError: Some runs failed; the others are finished first.
            OSError: A folder cannot be written. This stops at once, because the other runs would fail too.
        """
        from dsgd.data.changes import files_of  # it loads networkx and scipy, which `import dsgd.study` must not
        from dsgd.study.sweeps.network_copies import Sources, copy_run, retime

        distinct = {folder: label for label, folder in folders.items()}
        # A folder is named by the data as they were at the start, and a file may change before a later run reads it.
        sources = {label: runs[label].task.data for label in distinct.values()}
        hashes = {label: source.load().sha256 for label, source in sources.items() if files_of(source)}

        def is_done(folder: Path, label: str) -> bool:
            return self._finished(folder) and not _had_other_data(folder, hashes.get(label))

        every = {label: (runs[label], folder) for folder, label in distinct.items()}
        missing = {label: (run, folder) for label, (run, folder) in every.items() if not is_done(folder, label)}
        for label in every.keys() - missing.keys():
            retime(folders[label], runs[label])
        copied = Sources({label: runs[label] for label in every}, folders, self.key, is_done).of(missing)
        missing = {label: one for label, one in missing.items() if label not in copied}
        failures = self._train(missing, len(every) - len(copied), hashes)
        for label, source in copied.items():
            if (source / "summary.json").is_file():
                copy_run(source, folders[label], runs[label], label)
        if failures:
            label, error = failures[0]
            many = f"{len(failures)} of {len(every) - len(copied)} runs failed, first " if len(failures) > 1 else "run "
            raise StudyError(f"{many}{label!r}: {error}")
        return len(missing)

    def _train(self, missing: Missing, total: int, hashes: Mapping[str, str]) -> list[tuple[str, str]]:
        """Train these of `total` runs; return the label and the error of each that failed."""
        from dsgd.data.changes import files_of

        finished, failures = total - len(missing), []
        left = Remaining({label: run for label, (run, _) in missing.items()})
        workers = min(self.workers, len(missing) // self.runs_a_worker)
        if missing and self.workers > 1 and (gpus := _gpus(self.backend)):
            workers = max(workers, min(self.workers, len(gpus), len(self._parts(missing))))
        if _traits(self.backend).spreads:
            outcomes = self._spread(missing)
        else:
            outcomes = self._side_by_side(missing, workers) if workers > 1 else self._in_turn(missing, left)
        self.progress(finished, total, next(iter(missing), ""), None)
        with closing(outcomes):  # an interrupt in this loop must end the workers too
            for part in outcomes:
                left.took({label: _steps_taken(*missing[label], error) for label, error in part})
                for label, error in part:
                    finished += 1
                    self.progress(finished, total, label, left.seconds())
                    if error is not None and not self._finished(missing[label][1]):
                        failures.append((label, error))
                    elif _had_other_data(missing[label][1], hashes.get(label)):
                        changed = (
                            f"other examples in {', '.join(files_of(missing[label][0].task.data))} than at the start"
                        )
                        failures.append((label, f"task: got {changed}; expected the same"))
        return failures

    def _finished(self, folder: Path) -> bool:
        return is_finished(folder, self.accepts_divergence)

    def _in_turn(self, missing: Missing, left: Remaining) -> Generator[Outcomes, None, None]:
        from dsgd.training.engine.loop import ObserverTraits

        def stepped(label: str, step: int) -> None:
            left.stepped(label, step)
            if self.advanced:
                self.advanced(left.share(), left.seconds())

        for part in self._parts(missing):
            observers = [(*self.observers, ObserverTraits(partial(stepped, label))) for label, _, _ in part]
            yield trained_into(part, self.backend, observers)

    def _side_by_side(self, missing: Missing, workers: int) -> Generator[Outcomes, None, None]:
        """Train in several processes, each with its share of the cores. Observers get no steps."""
        workers = min(workers, 61) if on_windows() else workers  # the most that a pool can wait for there
        threads = max(1, usable_cores() // workers)
        beginning = threads, plugins.carried(), _turns(_gpus(self.backend), workers)
        pool = ProcessPoolExecutor(workers, get_context("spawn"), _begin_worker, beginning)
        try:
            flags = TorchFlags.current()
            waiting = [pool.submit(_trained_under, flags, part, self.backend) for part in self._parts(missing)]
            for done in as_completed(waiting):
                yield done.result()
        except BrokenProcessPool:
            _end_workers(pool)
            raise StudyError(f"a worker ended abruptly, likely out of memory; {ONE_WORKER}") from None
        except BaseException:
            _end_workers(pool)
            raise
        finally:
            pool.shutdown(cancel_futures=True)

    def _spread(self, missing: Missing) -> Generator[Outcomes, None, None]:
        """Train on a backend that runs many at a time elsewhere, and record here what they measured."""
        parts = self._parts(missing)
        if not parts:
            return
        spread = _traits(self.backend).spread
        assert spread is not None, "a backend that `spreads` has `spread`"
        for place, recordings in spread([[run for _, run, _ in part] for part in parts]):
            outcomes: Outcomes = []
            for (label, run, path), recorded in zip(parts[place], recordings, strict=True):
                folder = _folder_of(run, path, self.backend, recorded.environment)
                assert recorded.outcome is not None  # the run has ended
                recorded.tell(folder)
                outcomes.append((label, _closed(folder, label, run, recorded.outcome, recorded.seconds)))
            yield outcomes

    def _parts(self, missing: Missing) -> list[Part]:
        """Group the runs that are trained together."""
        items = [(label, *run_and_folder) for label, run_and_folder in missing.items()]
        runs = [run for _, run, _ in items]
        packs = _traits(self.backend).packs
        groups = packs(runs) if packs else [[i] for i in range(len(runs))]
        return [[items[i] for i in part] for part in groups]


def is_finished(folder: Path, accepts_divergence: bool) -> bool:
    """True if the folder holds a run that need not be trained again."""
    try:
        run_folder.read_history(folder)
        summary = run_folder.read_summary(folder)
        return summary["status"] == "ok" or (accepts_divergence and "diverged_after" in summary)
    except (OSError, ValueError, KeyError):
        return False


def _steps_taken(run: Run, folder: Path, error: str | None) -> int:
    """Return the steps of a run that has ended; 0 if it failed and its folder does not say when."""
    if error is None:
        return run.steps
    try:
        return int(run_folder.read_summary(folder).get("diverged_after", 0))
    except (OSError, ValueError):
        return 0


def _had_other_data(folder: Path, sha256: str | None) -> bool:
    """True if the run in a folder has ended with another hash of its data than `sha256`, where that is known."""
    return sha256 is not None and run_folder.read_summary(folder).get("data_sha256", sha256) != sha256


def trained_into(part: Part, backend: Backend, observers: Sequence[Sequence[Observer]] = ()) -> Outcomes:
    """Train runs into their folders, each with its own `observers`. Replace unfinished folders.

    Returns:
        Each label with an error message or None.
    """
    kept = [_folder_of(run, folder, backend) for _, run, folder in part]
    began = time.perf_counter()
    told = [(folder, *own) for folder, own in zip(kept, observers or [()] * len(part), strict=True)]
    outcomes = _outcomes([run for _, run, _ in part], backend, told, part[0][2].parent)
    seconds = (time.perf_counter() - began) / len(part)
    return [
        (label, _closed(folder, label, run, outcome, seconds))
        for (label, run, _), folder, outcome in zip(part, kept, outcomes, strict=True)
    ]


def _trained_under(flags: TorchFlags, part: Part, backend: Backend) -> Outcomes:
    """Train runs into their folders in a worker, which starts with torch's default flags."""
    with flags.applied():
        return trained_into(part, backend)


def _closed(
    folder: run_folder.RunFolder, label: str, run: Run, outcome: Result | Exception, seconds: float
) -> str | None:
    """Finish a run's folder; return an error message if it failed."""
    facts = {"label": label, "seconds": seconds}
    if isinstance(outcome, Exception):
        folder.fail(outcome, **facts)
        return run_folder.describe_error(outcome)
    from dsgd.recording.best_model import write_best

    facts |= write_best(folder.path, run, outcome)
    folder.finish(
        outcome.params, outcome.traffic, **facts, steps=run.steps, data_sha256=outcome.data_sha256, data=outcome.data
    )
    return None


def _folder_of(
    run: Run, folder: Path, backend: Backend, computed_on: Mapping[str, object] | None = None
) -> run_folder.RunFolder:
    """Create a new folder in place of an old one; `computed_on` describes the machine if it is not this one."""
    from dsgd.recording.identity import identity_of
    from dsgd.training import modifiers
    from dsgd.training.provenance.own_parts import described

    if folder.exists():
        shutil.rmtree(folder)
    device = _traits(backend).device
    config, identity = described(run) | plugins.recorded(), identity_of(run).record()
    return run_folder.RunFolder.create(
        folder,
        config,
        device=device,
        computed_on=computed_on,
        files=run.inputs(),
        identity=identity,
        steps=run.steps,
        attackers=modifiers.excluded(run),
    )


def _outcomes(
    runs: list[Run], backend: Backend, observers: list[tuple[Observer, ...]], folder: Path
) -> Sequence[Result | Exception]:
    """Return each run's result, or the error with which it ended. Raise OSError if `folder` cannot be written."""
    try:
        if len(runs) > 1:
            train_pack = _traits(backend).train_pack
            assert train_pack is not None, "a backend with `packs` has `train_pack`"
            return train_pack(runs, observers)
        return [backend.train(runs[0], observers[0])]
    except Exception as error:
        if is_unwritten(error, folder):
            raise
        return [error] * len(runs)


def is_unwritten(error: BaseException, folder: Path) -> bool:
    """True if an error means that `folder` could not be written, or that a disk is full."""
    if not isinstance(error, OSError) or error.errno not in REMEDIES:
        return False
    if error.errno in (*FULL, errno.EFBIG) or not isinstance(error.filename, str | bytes):
        return True
    file, here = Path(os.fsdecode(error.filename)).absolute(), folder.absolute()
    return file.is_relative_to(here) or here.is_relative_to(file)


def default_workers(backend: Backend) -> int:
    """Return one process a GPU, or else a core, for single-process runs; one in total if runs have several."""
    from dsgd.backends.local import LocalBackend

    return (len(_gpus(backend)) or usable_cores()) if isinstance(backend, LocalBackend) else 1


def _traits(backend: Backend) -> BackendTraits:
    from dsgd.backends import BackendTraits  # late, so that a study's report is read without scipy and networkx

    return declared(BackendTraits, backend)


def _gpus(backend: Backend) -> list[int]:
    from dsgd.backends.devices import gpus_of
    from dsgd.backends.local import LocalBackend

    return gpus_of(backend.device) if isinstance(backend, LocalBackend) else []


def _begin_worker(threads: int, known: tuple[plugins.Plugin, ...] = (), gpus: SimpleQueue[int] | None = None) -> None:
    """Limit torch's threads, take the next of the GPUs, and end this process with its parent, however that ends.

    The plug-ins that it needs were run as they arrived.
    """
    from dsgd.backends.signals import leave_signals_to_parent

    leave_signals_to_parent()
    Thread(target=_end_with_parent, daemon=True).start()

    import torch

    torch.set_num_threads(threads)
    if gpus:
        torch.cuda.set_device(gpus.get())


def _turns(gpus: Sequence[int], workers: int) -> SimpleQueue[int] | None:
    """Return a queue with the GPU of each worker; None without GPUs."""
    if not gpus:
        return None
    queue = get_context("spawn").SimpleQueue()
    for worker in range(workers):
        queue.put(gpus[worker % len(gpus)])
    return queue


def _end_workers(pool: ProcessPoolExecutor) -> None:
    """End the workers at once: unfinished runs are trained again. They ignore the SIGTERM that the pool sends."""
    processes = getattr(pool, "_processes", None) or {}  # public as kill_workers from Python 3.14 on
    for process in list(processes.values()):
        process.kill()


def _end_with_parent() -> None:
    if parent := parent_process():
        parent.join()
        os._exit(1)
