"""Count a worker's seconds by activity. Outside `Timesheet.counting` nothing is counted.

Each second goes to the innermost activity. The clock is the host's, and no step waits for a GPU.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import perf_counter
from typing import Any, Literal, get_args

Activity = Literal["start", "data", "computing", "waiting", "evaluation", "checkpoints"]
ACTIVITIES: tuple[Activity, ...] = get_args(Activity)

_CURRENT: ContextVar[Timesheet | None] = ContextVar("timesheet", default=None)


class Timesheet:
    """The seconds of one thread. All count as its start until `begin_training`.

    Attributes:
        seconds: The seconds of each activity.
        waits: The seconds of waiting for each peer's messages.
        synchronize: Waits for the GPU. It is called before evaluations and checkpoints, which would wait anyway, so
            that the steps in the GPU's queue count as computing.
    """

    def __init__(self) -> None:
        self.synchronize: Callable[[], None] | None = None
        self.reset()

    def reset(self) -> None:
        """Begin the start of another run."""
        self.seconds = dict.fromkeys(ACTIVITIES, 0.0)
        self.waits: dict[int, float] = defaultdict(float)
        self.activity: Activity = "start"
        self._since = perf_counter()

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count the activities of this thread during the block."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)

    def switch(self, activity: Activity) -> float:
        """End the present activity and begin another. Return the seconds that the ended one has lasted."""
        now = perf_counter()
        elapsed = now - self._since
        self.seconds[self.activity] += elapsed
        self.activity, self._since = activity, now
        return elapsed

    def row(self) -> dict[str, Any]:
        """Return the seconds until now, and as `waits_for` the peer that has caused most of the waiting, if any."""
        self.switch(self.activity)
        slowest = max(self.waits, key=self.waits.__getitem__, default=None)
        if slowest is not None and self.waits[slowest] < self.seconds["waiting"] / 2:  # as with averages over all
            slowest = None
        return {**{str(name): seconds for name, seconds in self.seconds.items()}, "waits_for": slowest}


def begin_training() -> None:
    """End the start. From now on, computing is all that has no other name."""
    if sheet := _CURRENT.get():
        sheet.switch("computing")


class Spending:
    """A block that counts as an activity; for waiting, `peer` is the worker that is waited for."""

    __slots__ = ("_activity", "_outer", "_peer", "_sheet")

    def __init__(self, activity: Activity, peer: int | None = None) -> None:
        self._activity, self._peer = activity, peer

    def __enter__(self) -> None:
        sheet = _CURRENT.get()
        if sheet is None or sheet.activity == "start":
            self._sheet = None
            return
        self._sheet, self._outer = sheet, sheet.activity
        if sheet.synchronize and self._activity in ("evaluation", "checkpoints"):
            sheet.synchronize()
        sheet.switch(self._activity)

    def __exit__(self, *_: object) -> None:
        if self._sheet is None:
            return
        elapsed = self._sheet.switch(self._outer)
        if self._peer is not None:
            self._sheet.waits[self._peer] += elapsed
