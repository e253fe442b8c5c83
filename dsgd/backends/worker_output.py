"""Bring the output of workers to the driver's stderr: prints, warnings, logs, and what libraries in C write.

A worker's stdout and stderr go to a file, which outlasts a crash of the worker.
"""

from __future__ import annotations

import ctypes
import io
import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from dsgd.errors import one_line

MOST_REMEMBERED = 100_000  # lines, to recognize repeats
# Ray's marks for its own logs, and torch's remark on a node without a name, which dsgd does not need
NOISE = re.compile(r"^:(job_id|task_name|actor_name|task_attempt_\w+):|The hostname of the client socket cannot be")
COLOUR = re.compile(r"\x1b\[[\d;]*m")
RAYS_COPY = re.compile(r"/\S*/working_dir_files/[^/\s]+/(dsgd-project/)?")  # of the project, which differs by node


@dataclass(frozen=True)
class OutputTraits:
    """The optional method of a worker's handle that returns the worker's output since the last call."""

    output: Callable[[], bytes] = bytes


def tell(line: str) -> None:
    """Print a line on stderr, with control characters escaped. Ignore a closed stderr."""
    with suppress(OSError):
        print(one_line(line), file=sys.stderr, flush=True)


@contextmanager
def output_to(path: str) -> Iterator[None]:
    """Append this process's stdout and stderr to a file during the block. Without that file they stay as they are."""
    try:
        file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    except OSError:
        file = None
    if file is None:
        yield
        return
    flush_output()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    originals = {number: os.dup(number) for number in (1, 2)}
    for number in originals:
        os.dup2(file, number)
    os.close(file)
    try:
        yield
    finally:
        flush_output()
        for number, original in originals.items():
            os.dup2(original, number)
            os.close(original)


def flush_output() -> None:
    """Write what Python and C hold back of this process's output."""
    ctypes.CDLL(None).fflush(None)
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # it is full, closed or missing
            stream.flush()


class Echo:
    """Prints the lines of workers with their numbers. A line that several workers write appears for the first only."""

    def __init__(self) -> None:
        self._followed: Mapping[int, Callable[[], bytes]] = {}
        self._unfinished: dict[int, bytes] = {}
        self._written = Counter[tuple[int, str]]()
        self._shown = Counter[str]()
        self._omitted = 0

    def follow(self, outputs: Mapping[int, Callable[[], bytes]]) -> None:
        """Let `poll` read these workers, by their numbers."""
        self._followed = outputs

    def poll(self) -> None:
        """Print the new lines of the workers that are followed."""
        for number, output in self._followed.items():
            self.show(number, output())

    def show(self, number: int, output: bytes) -> None:
        """Print the lines that a worker has completed."""
        *lines, rest = (self._unfinished.pop(number, b"") + output).split(b"\n")
        if rest:
            self._unfinished[number] = _redrawn(rest)
        for line in lines:
            self._show_line(number, _redrawn(line).decode(errors="replace").rstrip().expandtabs())

    def finish(self) -> None:
        """Print all that is left."""
        self.poll()
        for number in [*self._unfinished]:
            self.show(number, b"\n")
        if self._omitted:
            tell(f"workers: {self._omitted} repeated line{'s' * (self._omitted > 1)} of other workers not shown")
        self._omitted = 0

    def _show_line(self, number: int, line: str) -> None:
        if not line or NOISE.search(line):
            return
        line = COLOUR.sub("", RAYS_COPY.sub("", line))
        if len(self._written) > MOST_REMEMBERED:
            self._written.clear()
            self._shown.clear()
        self._written[number, line] += 1
        if self._written[number, line] <= self._shown[line]:
            self._omitted += 1
            return
        self._shown[line] += 1
        tell(f"worker {number}: {line}")


def _redrawn(line: bytes) -> bytes:
    """Return the last state of a line that a progress bar redraws."""
    return line[line.rstrip(b"\r").rfind(b"\r") + 1 :]
