"""The clock of asynchronous gossip: the events (second, i, j) at which node i has a gradient and averages with j.

Node i begins a gradient at its last event. At that second it draws a neighbour j, by the weights of its row of W, and
the two send each other one message. The event is when the gradient is computed and both messages have arrived:

    arrival(a to b) = latency(a, b) + the second at which a's upload, b's download and their link have carried it
    next event(i)   = max(last event(i) + step time(i), arrival(i to j), arrival(j to i))

Uploads, downloads and links each carry their messages in turn. Node j answers while it computes, so a slow computer
delays nobody, and a slow link those who use it. A step is n events.

>>> from topologies import Static, Topology
>>> from topologies.networks import Custom
>>> speeds = Custom(step_time="1 s", stragglers=[0], slower=10).speeds(4)
>>> events = Events(speeds, Static(Topology("ring", 4)), size=1000)
>>> events.step(30)[-1].second, events.gradients(31).tolist()
(40.0, [4, 40, 40, 40])
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import lru_cache
from heapq import heappop, heappush
from typing import NamedTuple

import numpy as np

from topologies.clock import BLOCK, Speeds
from topologies.matrices import Mean, MixingMatrix
from topologies.randomness import generator
from topologies.schedules import Schedule

MOST_KEPT = 64  # graphs of a period


class Event(NamedTuple):
    """At this `second` the `node` has a gradient after `earlier` ones. Without an exchange it is its own `partner`."""

    second: float
    node: int
    partner: int
    earlier: int


class Events:
    """The events of a run, step by step. They depend on the arguments alone, and are made when they are asked for.

    Args:
        speeds: The network's numbers. Its seed also draws the partners, and the order of events at the same second.
        schedule: The graphs. A node draws its partner from that of the step after its last event's.
        size: The bytes of a message.
        every: A node averages at every so-manyth of its gradients; a graph then lasts so many steps.
    """

    def __init__(self, speeds: Speeds, schedule: Schedule, size: float, every: int = 1) -> None:
        self.speeds, self.schedule, self.size, self.every = speeds, schedule, size, every
        self._graphs: dict[int, _Partners] = {}
        self._period = schedule.period
        self._sending, self._receiving = ((size / rates).tolist() for rates in (speeds.upload, speeds.download))
        self._restart()

    def step(self, step: int) -> list[Event]:
        """Return the n events of a step, in order. Going back to an earlier step begins anew from the first."""
        if step < self._steps - 1:
            self._restart()
        while self._steps <= step:
            self._steps += 1
            partners, self._latest = self._partners(self._steps), []
            for _ in range(self.speeds.n):
                second, earlier, _, node, partner = heappop(self._coming)
                self._latest.append(Event(second, node, partner, earlier))
                self._begin(second, node, earlier + 1, partners)
        return self._latest

    def gradients(self, steps: int) -> np.ndarray:
        """Return the number of each node's gradients in so many steps (n,)."""
        counts = np.zeros(self.speeds.n, dtype=np.int64)
        if steps:
            self.step(steps - 1)
            for _, earlier, _, node, _ in self._coming:
                counts[node] = earlier
        return counts

    def _restart(self) -> None:
        n = self.speeds.n
        self._steps, self._latest = 0, list[Event]()
        self._coming: list[tuple[float, int, float, int, int]] = []  # a heap with each node's next event
        self._upload_free, self._download_free = [0.0] * n, [0.0] * n
        self._link_free: dict[tuple[int, int], float] = {}
        self._draws: list[list[list[float]]] = [[] for _ in range(n)]
        partners = self._partners(0)
        for node in generator(self.speeds.seed, "first events").permutation(n).tolist():
            self._begin(0.0, node, 0, partners)

    def _begin(self, now: float, node: int, earlier: int, partners: _Partners) -> None:
        """Let a node begin a gradient and an exchange, and note the event at which both have ended."""
        block, place = divmod(earlier, BLOCK)
        if place == 0:
            self._draws[node] = _draws_of(self.speeds, block)[:, node].tolist()
        computing, choice, rank = self._draws[node][place]
        partner = partners.of(node, choice) if (earlier + 1) % self.every == 0 else node
        second = now + computing
        if partner != node:
            second = max(second, self._arrival(now, node, partner), self._arrival(now, partner, node))
        heappush(self._coming, (second, earlier, rank, node, partner))

    def _arrival(self, now: float, source: int, target: int) -> float:
        """Queue a message, and return the second at which it arrives."""
        latency, rate, link = self.speeds.latency, self.speeds.link_bandwidth, (source, target)
        self.speeds.check_links([source], [target])
        sent = self._upload_free[source] = max(now, self._upload_free[source]) + self._sending[source]
        heard = self._download_free[target] = max(now, self._download_free[target]) + self._receiving[target]
        if carrying := self.size / (rate.item(link) if isinstance(rate, np.ndarray) else rate):
            carried = self._link_free[link] = max(now, self._link_free.get(link, 0.0)) + carrying
            heard = max(heard, carried)
        return max(sent, heard) + (latency.item(link) if isinstance(latency, np.ndarray) else latency)

    def _partners(self, step: int) -> _Partners:
        turn = step // self.every % self._period if self._period else step // self.every
        if turn not in self._graphs:
            if len(self._graphs) == (MOST_KEPT if self._period else 1):
                self._graphs.popitem()
            self._graphs[turn] = _Partners(self.schedule(turn))
        return self._graphs[turn]


class _Partners:
    """The neighbours of each node by a mixing matrix, with the running sum of their weights."""

    def __init__(self, w: MixingMatrix) -> None:
        self.n, self.everyone = w.n, isinstance(w, Mean)
        if not self.everyone:
            csr = w.sparse().sorted_indices()
            rows = np.repeat(np.arange(w.n), np.diff(csr.indptr))
            edges = (csr.indices != rows) & (csr.data != 0)
            self.starts: list[int] = np.searchsorted(rows[edges], np.arange(w.n + 1)).tolist()
            self.nodes: list[int] = csr.indices[edges].tolist()
            self.sums: list[float] = [0.0, *np.abs(csr.data[edges]).cumsum().tolist()]

    def of(self, node: int, choice: float) -> int:
        """Return the neighbour that a uniform number in [0, 1) chooses; the node itself if it has none."""
        if self.everyone:
            other = int(choice * (self.n - 1))
            return node if self.n == 1 else other + (other >= node)
        start, stop = self.starts[node], self.starts[node + 1]
        if start == stop:
            return node
        low, high = self.sums[start], self.sums[stop]
        return self.nodes[bisect_right(self.sums, low + choice * (high - low), start, stop) - 1]


@lru_cache(4)
def _draws_of(speeds: Speeds, block: int) -> np.ndarray:
    """Return the step time, the choice of a partner and the rank in a tie, for a block of gradients (BLOCK, n, 3)."""
    uniform = generator(speeds.seed, "events", block).random((BLOCK, speeds.n, 2))
    return np.concatenate([speeds.step_times(block)[..., None], uniform], axis=2)


def equal_speeds(n: int, seed: int) -> Speeds:
    """Return the numbers of n nodes that take one second a gradient, and no time for messages."""
    return Speeds(np.ones(n), np.full(n, np.inf), np.full(n, np.inf), seed=seed)


def stretches(events: Sequence[Event]) -> Iterator[Sequence[Event]]:
    """Cut events into the fewest stretches in which no node acts twice. A stretch's gradients are known before it."""
    start, acting = 0, set[int]()
    for place, event in enumerate(events):
        if event.node in acting:
            yield events[start:place]
            start, acting = place, set()
        acting.add(event.node)
    yield events[start:]


def levels(events: Sequence[Event]) -> list[list[Event]]:
    """Sort events into the fewest levels without a common node, so that each node meets its own in their order."""
    found: list[list[Event]] = []
    after: dict[int, int] = {}
    for event in events:
        level = max(after.get(event.node, 0), after.get(event.partner, 0))
        if level == len(found):
            found.append([])
        found[level].append(event)
        after[event.node] = after[event.partner] = level + 1
    return found
