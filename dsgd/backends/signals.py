"""Keep the signals that a scheduler sends to all processes of a job from ending workers before their parent."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

TO_A_JOB = "SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2"  # by name: Windows has only the first two


def leave_signals_to_parent() -> None:
    """Ignore the signals to a job. The parent either handles one and ends this worker, or dies and takes it along."""
    for number in _numbers():
        signal.signal(number, signal.SIG_IGN)


@contextmanager
def children_shielded() -> Iterator[None]:
    """Start programs during the block that never get the signals to a job. This thread gets them after the block.

    A blocked signal stays blocked in a child, even in one that installs a handler, as Ray's programs do.
    """
    # Ray blocks SIGINT in its programs itself, and here Ctrl-C must still end a start that hangs.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, set(_numbers()) - {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _numbers() -> list[signal.Signals]:
    return [number for name, number in vars(signal).items() if name in TO_A_JOB]
