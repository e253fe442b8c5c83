"""Record what a remote run reports to its observers, and replay it here."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from dsgd.backends.worker import Hello, check_versions, hello
from dsgd.metrics import Values
from dsgd.storage.snapshots import own_leaves
from dsgd.training.engine.loop import Observer, Result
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

    def stepped(self, step: int) -> None:
        """Ignore steps: when the recording is replayed, all steps are done."""

    def measured(self, row: Values) -> None:
        self.told.append(("measured", (row,)))

    def snapshotted(self, step: int, params: Mapping[str, Tensor]) -> None:
        self.told.append(("snapshotted", (step, own_leaves(params))))

    def event(self, event: str, **details: object) -> None:
        """Ignore events: a run in one process has none."""

    def tell(self, observer: Observer) -> None:
        """Replay the recording to an observer."""
        for method, arguments in self.told:
            getattr(observer, method)(*arguments)


def recorded(runs: Sequence[Run], device: str, threads: int, owner: Hello) -> list[Recorded]:
    """Train runs here as one batch and return their recordings. A failed run has its error as outcome.

    Raises:
        VersionError: The versions here would give other numbers than those of the `owner`.
    """
    import torch

    check_versions([owner, hello()])

    from dsgd.backends.local import LocalBackend
    from dsgd.storage.host import environment

    torch.set_num_threads(threads)
    backend, recordings = LocalBackend(device), [Recorded(environment=environment(device)) for _ in runs]
    outcomes: Sequence[Result | Exception]
    began = time.perf_counter()
    try:
        if len(runs) > 1:
            outcomes = backend.train_pack(runs, [[one] for one in recordings])
        else:
            outcomes = [backend.train(runs[0], recordings)]
    except Exception as error:
        outcomes = [error] * len(runs)
    for one, outcome in zip(recordings, outcomes, strict=True):
        if isinstance(outcome, Result):
            outcome = replace(outcome, params=own_leaves(outcome.params))
        one.outcome, one.seconds = outcome, (time.perf_counter() - began) / len(runs)
    return recordings
