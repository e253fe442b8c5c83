"""The clock of asynchronous training: nodes take turns at their own speeds, and a step is n turns.

A turn is one gradient of a node. Uploads, downloads and links each carry their messages one after another:

    arrival(a to b) = latency(a, b) + the second at which a's upload, b's download and their link have carried it

`topologies.events` and `topologies.broadcasts` say who sends what in a turn.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from functools import lru_cache
from heapq import heappop, heappush
from itertools import count
from typing import NamedTuple

import numpy as np

from topologies.clock import BLOCK, Speeds
from topologies.matrices import MixingMatrix
from topologies.randomness import generator
from topologies.schedules import Schedule

MOST_KEPT = 64  # graphs of a period
LATENCIES_AT_ONCE = 4096


# From a step and its W: the W of the messages that arrive, that of those that are sent, and the present nodes (n,).
Failures = Callable[[int, MixingMatrix], tuple[MixingMatrix, MixingMatrix, np.ndarray | None]]


class Event(NamedTuple):
    """At this `second` the `node` has a gradient after `earlier` ones. Without an exchange it is its own `partner`."""

    second: float
    node: int
    partner: int
    earlier: int


class Totals(NamedTuple):
    """The counts of a run's first steps.

    Args:
        second: The end of the last turn.
        sent: The messages that were sent, lost ones included.
        used: The stale messages that their receivers have used, each as often as it was used.
        ages: The sum of their ages.
        arrived: The stale messages that were new to their receivers.
        expired: Those among them that were too old.
    """

    second: float = 0.0
    sent: int = 0
    used: int = 0
    ages: int = 0
    arrived: int = 0
    expired: int = 0


class Queues:
    """The uploads, downloads and links of a network, for messages of `size` bytes."""

    def __init__(self, speeds: Speeds, size: float) -> None:
        self.speeds = speeds
        self.size = size
        self.upload_free = [0.0] * speeds.n
        self._download_free = [0.0] * speeds.n
        self._link_free: dict[tuple[int, int], float] = {}
        self._sending = (size / speeds.upload).tolist()
        self._receiving = (size / speeds.download).tolist()
        self._factors = _latency_factors(speeds)

    def carry(self, now: float, source: int, target: int) -> float:
        """Queue a message, and return the second at which its last byte is on the way."""
        if self.speeds.gaps:
            self.speeds.check_links([source], [target])
        sent = self.upload_free[source] = max(now, self.upload_free[source]) + self._sending[source]
        heard = self._download_free[target] = max(now, self._download_free[target]) + self._receiving[target]
        link = source, target
        rate = self.speeds.link_bandwidth
        if carrying := self.size / (rate.item(link) if isinstance(rate, np.ndarray) else rate):
            carried = self._link_free[link] = max(now, self._link_free.get(link, 0.0)) + carrying
            heard = max(heard, carried)
        return max(sent, heard)

    def latency(self, source: int, target: int) -> float:
        """Return the latency of the next message on a link."""
        latency = self.speeds.latency
        mean: float = latency.item(source, target) if isinstance(latency, np.ndarray) else latency
        return mean * next(self._factors) if self.speeds.latency_spread else mean


class Turns[T, G](ABC):
    """The turns of a run, step by step. They depend on the arguments alone, and are made when they are asked for.

    Args:
        speeds: The network's numbers. Its seed also draws the order of turns at the same second.
        schedule: The graphs. A turn that begins at the end of another has the graph of the next step.
        size: The bytes of a message.
        every: A node communicates in every so-manyth of its turns; a graph then lasts so many steps.
        failures: The failing links and absent nodes of a step. The turn of an absent node passes idle.
    """

    def __init__(
        self, speeds: Speeds, schedule: Schedule, size: float, every: int = 1, failures: Failures | None = None
    ) -> None:
        self.speeds = speeds
        self.schedule = schedule
        self.size = size
        self.every = every
        self.failures = failures
        self._period = schedule.period
        self._graphs: dict[int, tuple[MixingMatrix, G]] = {}
        self._totals = [Totals()]
        self._latest: list[T] = []
        self._restart()

    def step(self, step: int) -> list[T]:
        """Return the turns of a step, in order. Going back to an earlier step begins anew from the first."""
        if step < self._steps - 1:
            self._restart()
        while self._steps <= step:
            self._latest, totals = self._next_step(self._totals[self._steps])
            self._steps += 1
            if self._steps == len(self._totals):
                self._totals.append(totals)
        return self._latest

    def after(self, steps: int) -> Totals:
        """Return the counts of so many steps."""
        if steps >= len(self._totals):
            self.step(steps - 1)
        return self._totals[steps]

    def gradients(self, steps: int) -> np.ndarray:
        """Return the number of each node's gradients in so many steps (n,)."""
        if not steps:
            return np.zeros(self.speeds.n, dtype=np.int64)
        self.step(steps - 1)
        return np.array(self._gradients, dtype=np.int64)

    @abstractmethod
    def _start(self) -> None:
        """Begin the first turn of every node."""

    @abstractmethod
    def _next_step(self, before: Totals) -> tuple[list[T], Totals]:
        """Return the turns of the step `_steps`, and the counts after it."""

    @abstractmethod
    def _prepare(self, w: MixingMatrix) -> G:
        """Return what the turns read of a graph."""

    def _restart(self) -> None:
        n = self.speeds.n
        self._gradients = [0] * n
        self._steps = 0
        self._coming: list[tuple[float, int, float, int, int]] = []  # a heap with each node's next event
        self._draws: list[list[list[float]]] = [[] for _ in range(n)]
        self._queues = Queues(self.speeds, self.size)
        self._start()

    def _first_nodes(self) -> list[int]:
        """Return the nodes in the order in which they begin."""
        order: list[int] = generator(self.speeds.seed, "first events").permutation(self.speeds.n).tolist()
        return order

    def _draw(self, node: int, earlier: int) -> list[float]:
        """Return the step time, the choice of a partner and the rank in a tie, for a node's next turn."""
        block, place = divmod(earlier, BLOCK)
        if place == 0:
            self._draws[node] = _draws_of(self.speeds, block)[:, node].tolist()
        return self._draws[node][place]

    def _expect(self, second: float, node: int, partner: int, earlier: int, rank: float) -> None:
        heappush(self._coming, (second, earlier, rank, node, partner))

    def _next_event(self) -> Event:
        second, earlier, _, node, partner = heappop(self._coming)
        return Event(second, node, partner, earlier)

    def _graph(self, step: int) -> tuple[MixingMatrix, G]:
        """Return a step's W without failures, and its prepared form."""
        number = step // self.every
        if self._period:
            number %= self._period
        if number not in self._graphs:
            if len(self._graphs) == (MOST_KEPT if self._period else 1):
                self._graphs.popitem()
            w = self.schedule(number)
            self._graphs[number] = w, self._prepare(w)
        return self._graphs[number]


@lru_cache(4)
def _draws_of(speeds: Speeds, block: int) -> np.ndarray:
    """Return the step time, the choice of a partner and the rank in a tie, for a block of gradients (BLOCK, n, 3)."""
    uniform = generator(speeds.seed, "events", block).random((BLOCK, speeds.n, 2))
    return np.concatenate([speeds.step_times(block)[..., None], uniform], axis=2)


def _latency_factors(speeds: Speeds) -> Iterator[float]:
    for block in count():
        yield from speeds.latency_factors(LATENCIES_AT_ONCE, block).tolist()
