"""The replicas of an asynchronous run that take their turns together, each on its own next mini-batch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import Memory, State, When
from dsgd.gradients import Asam, Gradient, Plain, Sam, Usam
from dsgd.stepping.step import Learner, Simulated
from dsgd.training.partial_participation import Attendance
from dsgd.training.replicas import Replicas


@dataclass
class Ready(Attendance):
    """The rows held here that act together. Each takes the mini-batch and the noise of its own next turn."""

    passes: list[tuple[list[int], Objective]] = field(default_factory=list)
    counts: list[int] = field(default_factory=list)
    fresh: Memory = field(default_factory=dict)  # the optimizer's state before a first update

    def objectives(self, step: int) -> Sequence[tuple[list[int], Objective]]:
        return self.passes

    def learner(self) -> Learner:
        return Simulated(self, self.run.method, self.at, self.counts)

    def _fresh_memory(self, state: State) -> Memory | None:
        """Find the newcomers by their zeros in a torch optimizer's state: a turn need not have had an update."""
        begun = [tensor for name, tensor in state.memory["optimizer"].items() if name not in self.fresh]
        if not begun:
            return None
        blank = np.ones(len(self.places), dtype=bool)
        for tensor in sorted(begun, key=lambda one: one.numel()):
            blank &= ~rows_of(tensor, self.places).reshape(len(blank), -1).any(dim=1).cpu().numpy()
            if not blank.any():
                return None
        self.newcomers[self.places] = blank
        return self.fresh


class ReadyRows:
    """Selects the rows of `host` whose turns have ended. `cause` is that of `Attendance`."""

    def __init__(self, host: Replicas, cause: tuple[str, str, str]) -> None:
        self.host = host
        self.cause = cause
        self._fresh: Memory | None = None
        run = host.run
        # Replicas that have taken different numbers of turns share a pass, unless it reads that number.
        draws = host.feed.network.random or run.gradient_noise or run.augment or host.feed.lazy
        self.reads_count = bool(draws) or not _ignores_count(run.method)
        self.feed = host.feed if self.reads_count else host.step_feed  # padding pays only where it joins passes

    def select(self, state: State, earlier: Mapping[int, int], at: When, goes_on: bool) -> Ready:
        """Return the rows of the nodes in `earlier`, sorted into passes.

        Args:
            state: That of all rows here.
            earlier: The number of earlier turns of each node that acts.
            at: The run's step.
            goes_on: True if other rows have begun this step.
        """
        host = self.host
        held = host.communicator.rows
        present = np.array([node in earlier for node in held])
        if self._fresh is None:  # only its names are read
            self._fresh = dict.fromkeys(host.run.optimizer.init(state.params.row(0)), state.params.matrix.new_empty(0))
        ready = Ready(host, at, present, True, np.zeros_like(present), goes_on=goes_on, cause=self.cause)
        ready.fresh = self._fresh

        nodes = [node for _, node in ready.rows]
        counts = [earlier.get(node, 0) for node in nodes]
        alike: dict[object, list[int]] = {}
        for row, (node, count) in enumerate(zip(nodes, counts, strict=True)):
            alike.setdefault((self.feed.width_of(node), self.reads_count and count), []).append(row)
        for rows in alike.values():
            feed = self.feed.at_own_steps([nodes[row] for row in rows], [counts[row] for row in rows])
            ready.passes.append((rows, host.objective_on(feed, counts[rows[0]])))
            ready.counts.append(counts[rows[0]])
        return ready


def _ignores_count(method: Gradient) -> bool:
    """True for the usual gradient methods that neither draw random numbers nor read the step's number."""
    return type(method) in (Plain, Usam, Asam) or (type(method) is Sam and not method.milestones)
