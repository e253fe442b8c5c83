"""Record what a remote run reports to its observers, and replay it here."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from dsgd.backends.groups import Environment, Group, Outcome, Start
from dsgd.metrics import Values
from dsgd.storage.snapshots import own_leaves
from dsgd.training.loop import Observer, Result, complete
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor


@dataclass
class Recorded:
    """An observer that stores all events, and how the run ended, on which machine and after how many seconds."""

    told: list[tuple[str, tuple[Any, ...]]] = field(default_factory=list)
    outcome: Result | Exception | None = None
    environment: Mapping[str, Any] = field(default_factory=dict)
    seconds: float = 0.0
    events: list[tuple[str, dict[str, object]]] = field(default_factory=list)

    def stepped(self, step: int) -> None:
        """Ignore steps: when the recording is replayed, all steps are done."""

    def measured(self, row: Values) -> None:
        self.told.append(("measured", (row,)))

    def snapshotted(self, step: int, params: Mapping[str, Tensor]) -> None:
        self.told.append(("snapshotted", (step, own_leaves(params))))

    def event(self, event: str, **details: object) -> None:
        self.events.append((event, details))

    def tell(self, observer: Observer) -> None:
        """Replay the recording to an observer."""
        for event, details in self.events:
            observer.event(event, **details)
        for method, arguments in self.told:
            getattr(observer, method)(*arguments)


class RecordedGroup:
    """A `Group` without folders or checkpoints, whose runs report to `recordings`."""

    def __init__(self, runs: Sequence[Run]) -> None:
        self.runs, self.recordings = runs, list[Recorded]()

    def begin(self, environment: Environment) -> Start | None:
        if any(one.outcome for one in self.recordings):
            return None
        self.recordings = [Recorded(environment=environment or {}) for _ in self.runs]
        return Start([[one] for one in self.recordings])

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        for one, run, outcome in zip(self.recordings, self.runs, outcomes, strict=True):
            if outcome is not None:
                one.outcome = outcome
            if isinstance(outcome, Result):
                one.outcome, one.seconds = replace(outcome, run=run), outcome.seconds


def replay(recordings: Sequence[Recorded], group: Group) -> None:
    """Pass the recordings of ended runs to a group, as if it had trained them."""
    if start := group.begin(recordings[0].environment):
        for recording, observers in zip(recordings, start.observers, strict=True):
            for observer in complete(observers):
                recording.tell(observer)
        group.end([one.outcome for one in recordings if one.outcome])
