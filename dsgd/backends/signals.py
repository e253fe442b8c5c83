"""Keep the signals that a scheduler sends to all processes of a job from ending workers before their parent."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import parent_process

from dsgd.platforms import leave_signals_to_parent as leave_signals_to_parent
from dsgd.platforms import signals_to_a_job


@contextmanager
def children_shielded() -> Iterator[None]:
    """Start programs during the block that never get the signals to a job. This thread gets them after the block.

    A blocked signal stays blocked in a child, even in one that installs a handler, as Ray's programs do.
    """
    # Ray blocks SIGINT in its programs itself, and here Ctrl-C must still end a start that hangs.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, set(signals_to_a_job()) - {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def end_with_parent() -> None:
    """Wait for the end of the process that has started this one, and then end this one."""
    if parent := parent_process():
        parent.join()
        os._exit(1)
