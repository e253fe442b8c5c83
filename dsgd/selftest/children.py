"""Call functions in a child process that may crash or hang."""

from __future__ import annotations

import os
import tempfile
import traceback
from collections.abc import Callable, Mapping
from multiprocessing import connection, get_context, parent_process
from pathlib import Path
from threading import Thread
from typing import Any

from dsgd.errors import cut, one_line

SECONDS_TO_END = 10.0
LOG = 4000  # characters of a child's output that are kept, from its end


class ChildFailed(Exception):
    """A child raised an error, ended, or did not answer in time."""


class ChildSilent(ChildFailed):
    """A child did not answer in time."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"no answer within {seconds:g} s")


class Child:
    """A new process, with more environment variables. It ends with the `with` block, or with this process."""

    def __init__(self, environment: Mapping[str, str] | None = None) -> None:
        spawn = get_context("spawn")
        self._folder = tempfile.TemporaryDirectory(prefix="dsgd-doctor-", ignore_cleanup_errors=True)
        self._pipe, theirs = spawn.Pipe()
        self._log = Path(self._folder.name, "log")
        self._log.touch()
        self._process = spawn.Process(target=_serve, args=(theirs, self._log, dict(environment or {})))
        self._process.start()
        theirs.close()
        self._busy = False

    def __enter__(self) -> Child:
        return self

    def __exit__(self, *_: object) -> None:
        self._pipe.close()
        self._process.join(0 if self._busy else SECONDS_TO_END)
        self._process.kill()
        self._process.join(SECONDS_TO_END)  # a process that hangs in a driver outlives even this
        self._folder.cleanup()

    def ask(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Begin a call of a function that the child can import."""
        self._busy = True
        self._pipe.send((function, arguments))

    def has_answered(self) -> bool:
        """True if `answer` would not wait."""
        return bool(connection.wait([self._pipe, self._process.sentinel], 0))

    def answer(self, seconds: float) -> Any:
        """Return the result of the call. Raise ChildFailed."""
        if not connection.wait([self._pipe, self._process.sentinel], seconds):
            raise ChildSilent(seconds)
        try:
            if not self._pipe.poll():
                raise EOFError
            result, error = self._pipe.recv()
        except EOFError, OSError:
            self._process.join(SECONDS_TO_END)
            last = self.printed().strip().rpartition("\n")[2]
            raise _failed(f"its process ended with status {self._process.exitcode}{last and ': '}{last}") from None
        self._busy = False
        if error:
            raise _failed(error)
        return result

    def printed(self) -> str:
        """Return the end of what the child has printed."""
        return self._log.read_text(encoding="utf-8", errors="replace")[-LOG:]


def _failed(sentence: str) -> ChildFailed:
    return ChildFailed(cut(one_line(" ".join(sentence.split()))))


def _serve(pipe: connection.Connection, log: Path, environment: dict[str, str]) -> None:
    """Answer calls until the pipe is closed. What libraries print goes into the log."""
    os.environ.update(environment)
    tempfile.tempdir = str(log.parent)  # the parent removes it, also after a kill
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    Thread(target=_end_with_parent, daemon=True).start()
    while True:
        try:
            function, arguments = pipe.recv()
        except EOFError, OSError:
            os._exit(0)  # a usual end would wait for NCCL
        try:
            pipe.send((function(*arguments), ""))
        except Exception as error:
            traceback.print_exc()
            pipe.send((None, f"{type(error).__name__}: {error}"))


def _end_with_parent() -> None:
    if parent := parent_process():
        parent.join()
        os._exit(1)
