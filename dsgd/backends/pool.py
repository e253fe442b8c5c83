"""Train groups of runs side by side in several processes of this machine, each with a GPU or its part of the cores."""

from __future__ import annotations

import os
import pickle
import warnings
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from multiprocessing import get_context
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from threading import Thread
from typing import TYPE_CHECKING, Any

from dsgd.backends.devices import hiding_gpus
from dsgd.backends.groups import Group, Receiver, RemoteGroup, train_group
from dsgd.backends.processes import pickled
from dsgd.backends.restarts import Device, DeviceHealth, Restartable
from dsgd.backends.signals import end_with_parent
from dsgd.backends.supervisor import BackendError, PlaceLost
from dsgd.ensemble.gpu_errors import is_assertion
from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.ensemble.threads import on_cores, usable_cores
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import OtherModel
from dsgd.platforms import blocking_interrupts, leave_signals_to_parent, on_windows
from dsgd.provenance import plugins
from dsgd.provenance.call_start import RunningCode
from dsgd.storage.host import environment

if TYPE_CHECKING:
    from dsgd.backends import Backend

IDLE = b""  # the message by which a worker asks for the next group
SETUP = b"?"  # a worker's first message; `Process.start` would hang on large arguments that a dead worker leaves unread
WARNING = b"!"  # begins a message that needs no reply; no pickle begins so
WAIT_POLICY = "OMP_WAIT_POLICY"
LOST = "a worker ended abruptly, likely out of memory; try one worker: --workers 1, in Python workers=1"
SECONDS_FOR_TRACEBACK = 5.0  # a process that fails to start closes its pipe before it says why
SECONDS_TO_END = 30.0  # a process that hangs in a GPU's driver outlives a kill


class NoWorker(PlaceLost):
    """No process has survived its start, so no group has begun."""


def train_in_pool(
    groups: Sequence[Group],
    stopping: Callable[[], bool],
    backend: Backend,
    device: str,
    gpus: Sequence[int],
    count: int,
) -> None:
    """Train the groups in `count` processes; start no further group once `stopping`.

    A worker that dies or meets a GPU error is replaced, and its group continues once from each checkpoint.

    Raises:
        PlaceLost: Workers die while they start; `NoWorker` if all have.
        OtherModel: A worker has built another model. The groups that had begun stay unfinished.
    """
    import torch

    count = min(count, 61) if on_windows() else count  # the most that can be waited for there
    cores = max(1, usable_cores() // max(1, min(count, len(groups))))
    # On a CPU the number of threads decides the rounding, so workers divide each step as this process would.
    threads = cores if gpus else torch.get_num_threads()
    setup = pickled(((RunningCode(), plugins.carried()), TorchFlags.current(), backend, device, threads, cores))
    pool = _Pool(groups, stopping, setup, gpus, count)
    try:
        while pool.has_work():
            pool.start_workers(on_cpu=device == "cpu")
            for pipe in wait([*pool.workers], timeout=1):
                pool.serve(pool.workers[pipe])
    finally:
        for worker in [*pool.workers.values()]:
            pool.end(worker)
        for process in pool.dismissed:
            process.join(SECONDS_TO_END)
            process.kill()  # a thread of the user's may keep it alive


@dataclass
class _Worker:
    """The driver's record of a process, with the group that it trains."""

    process: BaseProcess
    pipe: Connection
    device: Device
    group: Restartable | None = None


class _Pool:
    """The workers, and the groups that wait for them. `setup` has the pickled first arguments of `_train`."""

    def __init__(
        self,
        groups: Sequence[Group],
        stopping: Callable[[], bool],
        setup: bytes,
        gpus: Sequence[int],
        count: int,
    ) -> None:
        self.stopping = stopping
        self.setup = setup
        self.count = count
        self.waiting = deque(Restartable(group, movable=len(gpus) > 1, returnable=True) for group in groups)
        self.receivers = {group: Receiver(group) for group in self.waiting}
        self.health = DeviceHealth([*gpus] or [None])
        self.workers: dict[Any, _Worker] = {}  # by pipe
        self.dismissed: list[BaseProcess] = []
        self.failed_starts = 0  # in a row
        self.has_begun = False
        self.warned: set[bytes] = set()

    def has_work(self) -> bool:
        training = any(worker.group for worker in self.workers.values())
        return training or (bool(self.waiting) and not self.stopping())

    def start_workers(self, on_cpu: bool) -> None:
        """Start a worker for each waiting group, as far as the usable devices have room."""
        context = get_context("spawn")
        starting = sum(worker.group is None for worker in self.workers.values())
        wanted = 0 if self.stopping() else min(len(self.waiting) - starting, self.count - len(self.workers))
        for _ in range(wanted):
            taken = Counter(worker.device for worker in self.workers.values())
            device = min(filter(self._next_group, self.health.usable()), key=taken.__getitem__)
            if taken[device] >= self.count / len(self.health.devices):
                return
            ours, theirs = context.Pipe()
            process = context.Process(target=_work, args=(theirs, device))
            with PROCESS_STATE, hiding_gpus(on_cpu), _sleeping_threads(), blocking_interrupts():
                process.start()
            theirs.close()
            self.workers[ours] = _Worker(process, ours, device)

    def _next_group(self, device: Device) -> Restartable | None:
        return next((group for group in self.waiting if device in self.health.suitable(group)), None)

    def serve(self, worker: _Worker) -> None:
        """Answer a worker's next message, or replace the worker."""
        try:
            message = worker.pipe.recv_bytes()
        except EOFError, OSError:
            worker.process.join(SECONDS_FOR_TRACEBACK)
            self._replace(worker, BackendError(LOST))
            return

        if message[:1] == WARNING:
            if message not in self.warned:
                self.warned.add(message)
                warnings.showwarning(*pickle.loads(message[1:]))
            return
        if message == SETUP:
            reply = self.setup
        elif worker.group and message != IDLE:
            reply = self.receivers[worker.group].answer(message)
            if isinstance(worker.group.failure, OtherModel):
                raise worker.group.failure
            if worker.group.failure:
                self._replace(worker, worker.group.failure)
                return
        else:
            if worker.group:
                del self.receivers[worker.group]
                self.health.note_success(worker.device)
            worker.group = None if self.stopping() else self._next_group(worker.device)
            if worker.group is None:
                self.dismissed.append(self.workers.pop(worker.pipe).process)
                worker.pipe.close()  # it exits by itself, which flushes the files of the user's code
                return
            self.failed_starts = 0
            self.has_begun = True
            self.waiting.remove(worker.group)
            reply = pickled(worker.group.runs)
        with suppress(OSError):  # the next read finds that the worker is gone
            worker.pipe.send_bytes(reply)

    def end(self, worker: _Worker) -> None:
        del self.workers[worker.pipe]
        worker.process.kill()  # workers ignore SIGTERM
        worker.process.join(SECONDS_TO_END)
        worker.pipe.close()

    def _replace(self, worker: _Worker, error: Exception) -> None:
        """End a worker that has failed. Put its group back into the queue, or end that too."""
        self.end(worker)
        if self.stopping():  # the signal may have hit a worker that was starting, and the others must save
            return
        group = worker.group
        counts = self.health.note_failure(worker.device, group)
        if group is None:
            self.failed_starts += counts
            if self.failed_starts > 1:
                raise PlaceLost(LOST) if self.has_begun else NoWorker(LOST)
        elif is_assertion(error) or (not group.take_restart(self.receivers[group].saved_step) and counts):
            self.health.forgive(group)
            group.give_up(error)
        else:
            group.restart(error)
            self.waiting.appendleft(group)
        if worker.device not in self.health.usable():
            warnings.warn(f"cuda:{worker.device} fails repeatedly, so the other GPUs take its runs", stacklevel=1)


@contextmanager
def _sleeping_threads() -> Iterator[None]:
    """Let the idle threads of a process that starts in the block sleep. Spinning ones would stall the other workers."""
    is_chosen = WAIT_POLICY in os.environ
    os.environ.setdefault(WAIT_POLICY, "PASSIVE")
    try:
        yield
    finally:
        if not is_chosen:
            del os.environ[WAIT_POLICY]


def _work(pipe: Connection, gpu: int | None) -> None:
    try:
        pipe.send_bytes(SETUP)
        setup = pipe.recv_bytes()
    except EOFError, OSError:  # the driver is gone
        return
    _train(*pickle.loads(setup), pipe=pipe, gpu=gpu)


def _train(
    known: object,
    flags: TorchFlags,
    backend: Backend,
    device: str,
    threads: int,
    cores: int,
    *,
    pipe: Connection,
    gpu: int | None,
) -> None:
    """Train the groups that the driver sends. The `known` plug-ins were run as they arrived."""
    leave_signals_to_parent()
    Thread(target=end_with_parent, daemon=True).start()

    import torch

    keep_freed_memory()
    torch.set_num_threads(threads)
    if gpu is not None:
        torch.cuda.set_device(gpu)

    def send(message: bytes) -> bytes:
        try:
            if message == IDLE:  # a later group may end in a kill
                print(end="", flush=True)
            while raised:  # the driver shows each once, and in its own way
                warning = raised.pop(0)
                category = next(base for base in warning.category.__mro__ if base.__module__ == "builtins")
                shown = str(warning.message), category, warning.filename, warning.lineno
                pipe.send_bytes(WARNING + pickle.dumps(shown))
            pipe.send_bytes(message)
            return pipe.recv_bytes()
        except EOFError, OSError:  # the driver has no more groups, or is gone
            raise SystemExit from None

    recording = warnings.catch_warnings(record=True)  # noqa: TID251  # it encloses all threads of this process
    with flags.applied(), on_cores(cores), recording as raised:
        while True:
            train_group(backend, RemoteGroup(pickle.loads(send(IDLE)), send), environment(device))
