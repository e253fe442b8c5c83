"""The clock of stale gossip: nodes compute without pause, and use the newest messages that have arrived.

A node sends one message to all its neighbours in each turn with gossip. The message has the `version` v if the node has
finished v such turns before. Its age is the number of such turns that the sender has finished by now, minus v.

Turns of one step that end at the same second, after equally many earlier turns, are simultaneous: none counts as
finished for another, and they receive each other's instant messages. So equal nodes take a synchronous step.

>>> from topologies import Static, Topology
>>> from topologies.networks import Custom
>>> speeds = Custom(step_time="1 s", latency="2.5 s").speeds(4)
>>> turn = Broadcasts(speeds, Static(Topology("ring", 4)), size=1000, max_staleness=8, early=True).step(10)[0]
>>> turn.earlier, [message.version for message in turn.newest]
(10, [8, 8])
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from heapq import heappop, heappush
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

import numpy as np

from topologies.clock import Speeds, edges_of
from topologies.matrices import MixingMatrix
from topologies.schedules import Schedule
from topologies.turns import Event, Failures, Totals, Turns

ROUNDING = 1 + 1e-12  # two steps of 10 ms must last as long as a latency of 20 ms
NOTHING = -1  # in place of a version
PLANNED_ROUNDS = 64  # whose ages size the senders' memory before a run
SMALL_MESSAGE = 2**18  # bytes; below this the clock is much of a step's time, and more memory later is cheap
STEADY_ROUNDS = 4  # without a higher age end the planning for small messages

Receivers = list[list[tuple[int, float]]]  # of each sender, with their entries of W; 0 where the message is lost

_moment = attrgetter("second", "earlier")


class Delivery(NamedTuple):
    """A message that reaches one receiver, with the receiver's entry of W at the time of sending."""

    arrival: float
    sender: int
    version: int
    weight: float


class Turn(NamedTuple):
    """The end of one turn of a node.

    Args:
        second: The time.
        node: The node's number.
        earlier: The number of its earlier turns, idle ones included.
        present: False if the turn passes idle.
        gossips: False for a local step.
        posts: The version of the message that leaves now, or NOTHING.
        newest: The messages that count, at most one per sender, in the order of the senders.
        fresh: Those among them that the node has not used before.
    """

    second: float
    node: int
    earlier: int
    present: bool
    gossips: bool
    posts: int
    newest: Sequence[Delivery]
    fresh: Sequence[Delivery]


class _Links(NamedTuple):
    receivers: Receivers
    present: list[bool]


class Broadcasts(Turns[Turn, Receivers]):
    """The turns of stale gossip. `Turns` explains the first arguments.

    Args:
        max_staleness: The highest age of a message that counts.
        early: True if a message leaves at the start of its turn, False if at the end.
        reuses: True if a message counts again until a newer one arrives. On a time-varying graph it never does.
    """

    def __init__(
        self,
        speeds: Speeds,
        schedule: Schedule,
        size: float,
        every: int = 1,
        failures: Failures | None = None,
        *,
        max_staleness: int,
        early: bool,
        reuses: bool = True,
    ) -> None:
        self.max_staleness = max_staleness
        self.early = early
        self.reuses = reuses and schedule.period == 1
        super().__init__(speeds, schedule, size, every, failures)

    @property
    def max_depth(self) -> int:
        """Return the `depth` that suffices on every network."""
        return self.max_staleness + 2

    def depth(self, step: int) -> int:
        """Return how many versions each sender must keep in a step, for its turns and for those of any later step."""
        now = self.step(step)[-1].second
        # One more than count, since a sender may write its next version before an earlier turn has read.
        depth = self._oldest_used + 2
        for node in range(self.speeds.n):
            if self._has_heard_all(node, min(depth - 1, self.max_staleness)):
                continue
            for message in self._usable(node, now):
                age = self._finished[message.sender] - message.version
                if depth <= age <= self.max_staleness:
                    depth = age + 1
        return depth

    def planned_depth(self, steps: int) -> int:
        """Return the highest `depth` at the beginning of a run of so many steps. Later steps may need more."""
        depth = 2
        last_rise = 0
        for step in range(min(steps, PLANNED_ROUNDS * self.every)):
            if (needed := self.depth(step)) > depth:
                depth, last_rise = needed, step
            steady = step - last_rise >= STEADY_ROUNDS * self.every
            if depth == self.max_depth or (steady and self.size < SMALL_MESSAGE):
                break
        return depth

    def versions_before(self, step: int) -> list[int]:
        """Return the highest version that each node may have sent before a step."""
        self.step(step)
        return self._finished_before

    @cached_property
    def _in_degrees(self) -> list[int]:
        _, targets = edges_of(self.schedule(0))
        degrees: list[int] = np.bincount(targets, minlength=self.speeds.n).tolist()
        return degrees

    def _has_heard_all(self, node: int, age: int) -> bool:
        """True if a node has a message of at most this age from every possible sender. It will use no older one."""
        kept = self._kept[node]
        if not self.reuses or len(kept) < self._in_degrees[node]:
            return False
        finished = self._finished
        return all(finished[sender] - message.version <= age for sender, message in kept.items())

    def _usable(self, node: int, now: float) -> Iterator[Delivery]:
        """Yield the messages that a node may still use: those on their way, and each sender's newest arrival."""
        newest = dict(self._kept[node]) if self.reuses else {}
        for message in self._travelling[node]:
            if message.arrival > now:
                yield message
            elif message.version >= newest.get(message.sender, message).version:
                newest[message.sender] = message
        yield from newest.values()

    def _start(self) -> None:
        n = self.speeds.n
        self._oldest_used = 0  # the highest age so far
        self._finished = [0] * n  # turns with gossip
        self._sent = [0] * n  # messages of each node's current turn
        self._travelling: list[list[Delivery]] = [[] for _ in range(n)]  # a heap for each receiver
        self._kept: list[dict[int, Delivery]] = [{} for _ in range(n)]  # the newest from each sender
        self._busy: list[dict[int, float]] = [{} for _ in range(n)]  # until when a sender's link carries its message
        self._links = self._links_in(0)
        for node in self._first_nodes():
            self._begin(0.0, node, 0)
            if self.early:
                self._send(0.0, node, 0, self._links)

    def _next_step(self, before: Totals) -> tuple[list[Turn], Totals]:
        self._finished_before = list(self._finished)
        events = []
        for _ in range(self.speeds.n):
            event = self._next_event()
            self._begin(event.second, event.node, event.earlier + 1)
            events.append(event)

        links = self._links
        self._links = self._links_in(self._steps + 1)
        _, self._total_sent, self._used, self._ages, self._arrived, self._expired = before
        turns = []
        for _, group in groupby(events, _moment):
            simultaneous = list(group)
            if not self.early:
                for second, node, _, earlier in simultaneous:
                    self._send(second, node, earlier, links)
            turns += [self._end(event, links.present) for event in simultaneous]
            for second, node, _, earlier in simultaneous:
                self._finished[node] = (earlier + 1) // self.every
                if self.early:
                    self._send(second, node, earlier + 1, self._links)
        return turns, Totals(events[-1].second, self._total_sent, self._used, self._ages, self._arrived, self._expired)

    def _begin(self, now: float, node: int, earlier: int) -> None:
        computing, _, rank = self._draw(node, earlier)
        self._expect(now + computing, node, node, earlier, rank)

    def _version(self, earlier: int) -> int:
        """Return the version of the message of a turn; NOTHING for a local step."""
        return NOTHING if (earlier + 1) % self.every else earlier // self.every

    def _send(self, now: float, node: int, earlier: int, links: _Links) -> None:
        """Send the message of a node's turn. A busy upload skips it, and so does a link that carries the last one."""
        queues = self._queues
        version = self._version(earlier)
        self._sent[node] = 0
        if version == NOTHING or queues.upload_free[node] > now * ROUNDING:
            return
        busy = self._busy[node]
        for receiver, weight in links.receivers[node]:
            if busy.get(receiver, 0.0) > now * ROUNDING:
                continue
            carried = busy[receiver] = queues.carry(now, node, receiver)
            arrival = carried + queues.latency(node, receiver)
            self._sent[node] += 1
            if weight:
                heappush(self._travelling[receiver], Delivery(arrival, node, version, weight))

    def _end(self, event: Event, present: list[bool]) -> Turn:
        """Return a turn with the messages that count at its end."""
        second, node, _, earlier = event
        gossips = self._version(earlier) != NOTHING
        posts = self._version(earlier + self.early)
        self._total_sent += self._sent[node]
        if present[node]:
            self._gradients[node] += 1
        if not (present[node] and gossips):
            return Turn(second, node, earlier, present[node], gossips, posts, (), ())

        arrivals = self._receive(node, second)
        kept = self._kept[node]
        newest, fresh = [], []
        for sender in sorted(kept if self.reuses else arrivals):
            message = kept[sender]
            age = self._finished[sender] - message.version
            if age > self.max_staleness:
                self._expired += sender in arrivals
            elif present[sender]:
                self._ages += age
                if age > self._oldest_used:
                    self._oldest_used = age
                newest.append(message)
                if sender in arrivals:
                    fresh.append(message)
        self._used += len(newest)
        self._arrived += len(arrivals)
        return Turn(second, node, earlier, True, True, posts, newest, fresh)

    def _receive(self, node: int, now: float) -> set[int]:
        """Keep the messages that have arrived, unless they were overtaken, and return their senders."""
        travelling = self._travelling[node]
        kept = self._kept[node]
        senders = set()
        while travelling and travelling[0].arrival <= now * ROUNDING:
            message = heappop(travelling)
            sender = message.sender
            if sender not in kept or kept[sender].version < message.version:
                kept[sender] = message
                senders.add(sender)
        return senders

    def _links_in(self, step: int) -> _Links:
        w, receivers = self._graph(step)
        present = None
        if self.failures:
            arriving, sent, present = self.failures(step, w)
            receivers = _receivers(sent, arriving)
        return _Links(receivers, [True] * w.n if present is None else present.tolist())

    def _prepare(self, w: MixingMatrix) -> Receivers:
        return _receivers(w, w)


def _receivers(sent: MixingMatrix, arriving: MixingMatrix) -> Receivers:
    found: Receivers = [[] for _ in range(sent.n)]
    sources, targets = edges_of(sent)
    if len(sources):
        weights = np.asarray(arriving.sparse()[targets, sources])
        for source, target, weight in zip(sources.tolist(), targets.tolist(), weights.tolist(), strict=True):
            found[source].append((target, weight))
    return found


def stretches(turns: Sequence[Turn]) -> Iterator[list[Turn]]:
    """Cut turns into stretches in which no node acts twice, and never between simultaneous turns."""
    stretch: list[Turn] = []
    acting: set[int] = set()
    for _, group in groupby(turns, _moment):
        simultaneous = list(group)
        nodes = {turn.node for turn in simultaneous}
        if acting & nodes:
            yield stretch
            stretch, acting = [], set()
        stretch += simultaneous
        acting |= nodes
    yield stretch


def levels(stretch: Sequence[Turn]) -> list[list[Turn]]:
    """Sort a stretch into levels, so that a turn follows those whose messages it uses, unless they are simultaneous."""
    found: list[list[Turn]] = []
    posted: dict[tuple[int, int], int] = {}  # the level that has made a sender's version
    for _, group in groupby(stretch, _moment):
        simultaneous = list(group)
        level = 0
        for turn in simultaneous:
            for message in turn.newest:
                level = max(level, posted.get((message.sender, message.version), -1) + 1)
        if level == len(found):
            found.append([])
        found[level] += simultaneous
        for turn in simultaneous:
            posted[turn.node, turn.posts] = level
    return found
