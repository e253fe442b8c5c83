"""The worker processes of a torch DataLoader, which read what dsgd requests, in order and ahead of time."""

from __future__ import annotations

import gc
import multiprocessing
import os
import sys
import traceback
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from multiprocessing.connection import Connection, wait
from threading import Thread
from typing import Any

from dsgd.data.lazy.reader import Read, Reader, Request
from dsgd.errors import InputError
from dsgd.introspection.user_frames import keep_trace, trace_of
from dsgd.platforms import leave_signals_to_parent

SECONDS_TO_EXIT = 30.0  # for a worker that does not even run its threads


class Workers:
    """`count` processes that read with a `reader`. They start with the first call of `read`, and end in `close`."""

    def __init__(self, reader: Reader, count: int) -> None:
        self.reader, self.count = reader, count
        self._jobs = _Jobs()
        self._loader: Any = None
        self._running: Any = None
        self._pipe: tuple[Connection, ...] = ()

    def read(self, jobs: Iterable[Sequence[Request]]) -> Iterator[Read]:
        """Yield the examples of each job. The jobs of an earlier call are given up."""
        self._jobs.jobs = jobs
        for found in iter(self._loader) if self._loader is not None else self._start():
            if isinstance(found, InputError):
                raise found
            yield found

    def close(self) -> None:
        """End the processes, and wait for them."""
        # A DataLoader ends its workers when it is collected, which an error's traceback puts off.
        running, self._running, self._loader = self._running, None, None
        if running is None:
            return
        # Both names are private. Without them the pipe still ends the workers, but nothing waits for that.
        try:
            getattr(running, "_shutdown_workers", lambda: None)()
        finally:
            self._pipe[1].send(None)
            for process in getattr(running, "_workers", ()):
                process.join(SECONDS_TO_EXIT)
                process.kill()
            for end in self._pipe:
                end.close()

    def _start(self) -> Any:
        import torch
        from torch.utils.data import DataLoader

        # Forked workers start at once, and need no guard in the user's script. Only Linux forks safely.
        asked = next((part.start_method for part in self.reader.parts if part.start_method), None)
        context = torch.multiprocessing.get_context(asked or ("fork" if sys.platform == "linux" else "spawn"))
        self._pipe = context.Pipe(duplex=False)
        self._loader = DataLoader(
            _Answers(replace(self.reader)),  # type: ignore[arg-type]  # anything with __getitem__ will do
            batch_size=None,
            sampler=self._jobs,
            num_workers=self.count,
            collate_fn=_as_it_is,
            worker_init_fn=partial(_begin, self._pipe[0]),
            multiprocessing_context=context,
            generator=torch.Generator(),  # or it would draw a seed from the caller's
            persistent_workers=True,
        )
        # Python forbids a daemon, such as a backend's worker, children that it might leave behind. These end with it.
        process = multiprocessing.current_process()
        daemon, process.daemon = process.daemon, False
        try:
            self._running = iter(self._loader)
            return self._running
        finally:
            process.daemon = daemon


@dataclass
class _Jobs:
    """The loader's sampler. A loader does not take another one, so this one changes."""

    jobs: Iterable[Sequence[Request]] = ()

    def __iter__(self) -> Iterator[Sequence[Request]]:
        return iter(self.jobs)


@dataclass(frozen=True)
class _Answers:
    """The loader's data set. It returns an error, since torch would bury its message in a traceback."""

    reader: Reader

    def __getitem__(self, job: Sequence[Request]) -> Read | InputError:
        try:
            return self.reader.read_in_worker(job)
        except InputError as error:
            keep_trace(error)
            if error.__cause__ and not trace_of(error):  # an installed data set
                error.add_note(f"In a worker:\n{''.join(traceback.format_exception(error.__cause__))}")
            return error


def _as_it_is(found: Any) -> Any:
    return found


def _begin(closed: Connection, worker: int) -> None:
    """Leave Ctrl-C to the run, which saves before it stops. End at once if the parent dies, or has `closed`."""
    parent = multiprocessing.parent_process()
    assert parent is not None

    def watch() -> None:
        wait([closed, parent.sentinel])
        os._exit(0)

    leave_signals_to_parent()
    gc.freeze()  # a collection would write to all objects of the parent, and so copy their pages
    Thread(target=watch, daemon=True).start()
