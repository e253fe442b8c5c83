"""Run independent parts of a computation in threads, and set the number of threads and cores.

Replicas are independent, so one thread for each block of rows keeps every core busy. Torch's own threads split one
operation at a time, and wait for each other. Torch and compiled loops release Python's global lock.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from itertools import pairwise
from threading import Lock, Thread

from dsgd.ensemble.resources import control_groups, lines_of

_LOCK, _ORIGINAL = Lock(), list[int]()  # torch has one number of threads for the whole process
_COUNT: ContextVar[int | None] = ContextVar("threads", default=None)
_CORES: ContextVar[int | None] = ContextVar("cores", default=None)


def usable_cores() -> int:
    """Return the number of cores that this process may use, by its CPU affinity and its control groups' quotas.

    A job or a container often has only a few of a machine's cores.
    """
    may_run_on = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([may_run_on, *_quotas()])


def _quotas() -> Iterator[int]:
    """Yield the cores, rounded up, that each control group's `cpu.max` allows."""
    for group in control_groups():
        match "".join(lines_of(group / "cpu.max")).split():
            case [quota, period] if quota != "max":
                yield math.ceil(int(quota) / int(period))


def over_parts(work: Callable[[int, int], None], size: int, together: bool = False) -> None:
    """Call work(start, stop) on ranges that make up range(size), one thread each, with one torch thread inside.

    `side_by_side` sets their number; the default is torch's number of threads. A single range uses all torch threads,
    and `together` asks for one.
    """
    threads = thread_count()
    count = 1 if together else min(threads, size)
    if count <= 1:
        with torch_threads(threads):
            work(0, size)
        return
    edges = [size * k // count for k in range(count + 1)]
    pool = _pool(min(count, _CORES.get() or count))
    with torch_threads(1):
        parts = [pool.submit(work, *ends) for ends in pairwise(edges)]
        try:
            for done in parts:
                done.result()
        finally:  # after a failure or Ctrl-C too: the caller may restore what the others still use
            wait(parts)


def thread_count() -> int:
    """Return the number of threads that `over_parts` has."""
    import torch

    return _COUNT.get() or torch.get_num_threads()


def in_thread[Done](work: Callable[[], Done]) -> Future[Done]:
    """Run `work` in a daemon thread that ends with the process, for calls that may never return."""
    done: Future[Done] = Future()

    def run() -> None:
        try:
            done.set_result(work())
        except BaseException as error:
            done.set_exception(error)

    Thread(target=run, daemon=True).start()
    return done


@contextmanager
def side_by_side(threads: int) -> Iterator[None]:
    """Let `over_parts` use that many threads during the block, and torch one, since its own would block them."""
    before = _COUNT.set(threads)
    try:
        with torch_threads(1):
            yield
    finally:
        _COUNT.reset(before)


@contextmanager
def on_cores(cores: int) -> Iterator[None]:
    """Let `over_parts` work on so many ranges at a time. The ranges, and so the rounding, stay the same."""
    before = _CORES.set(cores)
    try:
        yield
    finally:
        _CORES.reset(before)


@contextmanager
def torch_threads(count: int) -> Iterator[None]:
    """Set torch's number of threads during the block; restore it when the last such block of any thread ends."""
    import torch

    with _LOCK:
        before = torch.get_num_threads()
        _ORIGINAL.append(_ORIGINAL[0] if _ORIGINAL else before)
        torch.set_num_threads(count)
    try:
        yield
    finally:
        with _LOCK:
            original = _ORIGINAL.pop()
            torch.set_num_threads(before if _ORIGINAL else original)


@cache
def _pool(threads: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(threads, thread_name_prefix="dsgd")


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_pool.cache_clear)  # a forked process has none of the threads
