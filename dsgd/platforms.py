"""Recognise Windows, and refuse there what needs Linux or macOS. Name the signals that a system sends to a job."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from dsgd.errors import InputError

TO_A_JOB = "SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2"  # by name: Windows has only the first two


def on_windows() -> bool:
    """True on Windows. It is recognised by a function that it lacks, so a test can imitate it beside Linux's torch."""
    return not hasattr(os, "setsid")


def needs_posix(what: str) -> None:
    """Raise ValueError on Windows, which has no sessions of processes and no pipes that can be polled.

    Args:
        what: The subject of the message, such as "backend=processes".
    """
    if on_windows():
        raise InputError(f"{what} needs Linux or macOS; on Windows, run dsgd inside WSL2 (wsl --install)")


def signals_to_a_job() -> list[signal.Signals]:
    """List the signals that a terminal or a scheduler sends to all processes of a job."""
    return [number for name, number in vars(signal).items() if name in TO_A_JOB]


def leave_signals_to_parent() -> None:
    """Ignore the signals to a job. The parent either handles one and ends this worker, or dies and takes it along."""
    for number in signals_to_a_job():
        signal.signal(number, signal.SIG_IGN)


@contextmanager
def blocking_interrupts() -> Iterator[None]:
    """Delay Ctrl-C in the block. A worker that is spawned in it inherits that, and is spared during its imports."""
    if on_windows():
        yield
        return
    from multiprocessing import resource_tracker

    resource_tracker.ensure_running()  # its start would unblock the signal
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
