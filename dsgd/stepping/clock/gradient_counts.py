"""Count each replica's gradients without training. Churn and asynchrony make the counts differ."""

from __future__ import annotations

from copy import copy
from functools import cached_property
from typing import Any

import numpy as np

from dsgd.declarations import declared
from dsgd.gossip.links import LinksTraits
from dsgd.gossip.links.links import present_in
from dsgd.settings.spec import RunSpec
from dsgd.stepping.clock.budget import layouts_of
from dsgd.stepping.clock.dry_run import ledger_for
from dsgd.stepping.clock.event_clock import events_of
from topologies.turns import Turns


class GradientCounts:
    """Returns the gradients (n,) of each replica in a run's first steps. A call continues from the previous one."""

    def __init__(self, run: RunSpec) -> None:
        self.run = copy(run)  # the run keeps this object, and a cycle would keep its data in memory
        self._latest = 0, np.zeros(run.n, np.int64)

    def __call__(self, steps: int) -> np.ndarray:
        run = self.run
        if run.steps_by_events:
            return self.events.gradients(steps)
        if not declared(LinksTraits, run.links).absences:
            return np.full(run.n, steps)
        start, counts = self._latest if self._latest[0] <= steps else (0, np.zeros(run.n, np.int64))
        for step in range(start, steps):
            present = present_in(run.links, run.moment(step))
            counts = counts + (1 if present is None else present)
        self._latest = steps, counts
        return counts

    @cached_property
    def events(self) -> Turns[Any, Any]:
        """Return the turns of an asynchronous run. This loads the data and builds the model."""
        return events_of(self.run, ledger_for(self.run, 1, *layouts_of(self.run)))
