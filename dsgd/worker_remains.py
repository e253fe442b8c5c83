"""Read a worker's output file, and end its frozen process.

After a loss, a new Ray task on the worker's node has only a few seconds for this. So the module stands outside
`dsgd.backends`, whose import alone takes about two.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path


def read_output(path: str, start: int) -> bytes:
    """Return what a worker has written after the first `start` bytes."""
    try:
        with open(path, "rb") as file:
            file.seek(start)
            return file.read()
    except OSError:
        return b""


def kill(pid: int, log: str, output_read: int) -> bytes:
    """Kill a frozen actor's process, if that process still belongs to Ray. Return the rest of its output."""
    with suppress(OSError):
        if b"RayRank" in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(pid, signal.SIGKILL)
    return read_output(log, output_read)
