"""Train groups of runs side by side in several processes of this machine, each with a GPU or its part of the cores."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import get_context, parent_process
from multiprocessing.connection import Connection, wait
from threading import Thread
from typing import TYPE_CHECKING, Any

from dsgd.backends.groups import Group, Receiver, RemoteGroup, train_group
from dsgd.backends.processes import pickled
from dsgd.backends.supervisor import PlaceLost
from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.threads import usable_cores
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.platforms import leave_signals_to_parent, on_windows
from dsgd.storage.host import environment
from dsgd.training.provenance import plugins

if TYPE_CHECKING:
    from dsgd.backends import Backend

IDLE = b""  # the message by which a worker asks for the next group


def train_in_pool(
    groups: Sequence[Group],
    stopping: Callable[[], bool],
    backend: Backend,
    device: str,
    gpus: Sequence[int],
    count: int,
) -> None:
    """Train the groups in `count` processes; start no further group once `stopping`. Raise PlaceLost if one dies."""
    count = min(count, 61) if on_windows() else count  # the most that can be waited for there
    context, waiting, processes = get_context("spawn"), [*reversed(groups)], []
    receivers: dict[Any, Receiver | None] = {}
    setup = plugins.carried(), TorchFlags.current(), backend, device, max(1, usable_cores() // count)
    try:
        for number in range(min(count, len(groups))):
            ours, theirs = context.Pipe()
            process = context.Process(target=_work, args=(theirs, *setup, gpus[number % len(gpus)] if gpus else None))
            process.start()
            processes.append(process)
            theirs.close()
            receivers[ours] = None
        while any(receivers.values()) or (waiting and not stopping()):
            pipe: Any
            for pipe in wait([*receivers]):
                receiver, message = receivers[pipe], IDLE
                try:
                    with _connected():
                        message = pipe.recv_bytes()
                except PlaceLost:
                    if not stopping():  # else the signal has hit a worker that was starting, and the others must save
                        raise
                if receiver and message != IDLE:
                    reply = receiver.answer(message)
                elif waiting and not stopping():
                    receivers[pipe], reply = Receiver(waiting[-1]), pickled(waiting.pop().runs)
                else:
                    del receivers[pipe]
                    pipe.close()
                    continue
                with _connected():
                    pipe.send_bytes(reply)
    finally:
        for process in processes:
            process.kill()  # workers ignore SIGTERM, and write no files
            process.join()


@contextmanager
def _connected() -> Iterator[None]:
    try:
        yield
    except (EOFError, OSError):
        raise PlaceLost("a worker ended abruptly") from None


def _work(
    pipe: Connection, known: object, flags: TorchFlags, backend: Backend, device: str, threads: int, gpu: int | None
) -> None:
    """Train the groups that the driver sends. The `known` plug-ins were run as they arrived."""
    leave_signals_to_parent()
    Thread(target=_end_with_parent, daemon=True).start()

    import torch

    keep_freed_memory()
    torch.set_num_threads(threads)
    if gpu is not None:
        torch.cuda.set_device(gpu)

    def send(message: bytes) -> bytes:
        try:
            pipe.send_bytes(message)
            return pipe.recv_bytes()
        except (EOFError, OSError):  # the driver has no more groups, or is gone
            raise SystemExit from None

    with flags.applied():
        while True:
            train_group(backend, RemoteGroup(pickle.loads(send(IDLE)), send), environment(device))


def _end_with_parent() -> None:
    if parent := parent_process():
        parent.join()
        os._exit(1)
