"""Read a run's ledger on a network: the simulated seconds and the bytes after each step.

`topologies.clock` has the rules of waiting. Here the ledger's messages become its transfers. A receiver waits for a
lost message as long as it would have taken, and then knows that it is lost. So only absence changes the seconds.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby, pairwise
from numbers import Integral
from typing import Any, NamedTuple

import numpy as np

from dsgd.ensemble.ledger import Ledger, Message, Messages
from dsgd.errors import InputError, bad_value
from dsgd.gossip.channel import Sent, transfers
from dsgd.gossip.edges import groups_of, tree_of
from dsgd.gossip.links.links import present_in
from dsgd.gossip.peers import CHOSEN, chosen_edges
from dsgd.settings.spec import RunSpec
from dsgd.stepping.clock.event_clock import events_of, refuse_other_speeds
from dsgd.stepping.clock.work import Work, work_of
from topologies import Identity, Mean, MixingMatrix, NetworkProfile
from topologies.arguments import about
from topologies.clock import AllReduce, Clock, Stage, Transfer, messages_among, transfer_of
from topologies.turns import Turns

MOST_KEPT = 64  # mixing matrices of a period, and steps whose transfers are prepared


@dataclass(frozen=True, eq=False)
class Timeline:
    """The simulated wall-clock time and the traffic after each step, which `dsgd.clock` returns.

    Attributes:
        seconds: The time at which the last node has finished t steps, for t from 0 to T, shape (T + 1,).
        bytes_sent: The bytes that all nodes have sent in these t steps, shape (T + 1,).
        network: The simulated network.
        steps: The number of steps T.

    >>> import dsgd
    >>> timeline = dsgd.clock(dsgd.Run(topology="ring", n=8, steps=100), "wan")
    >>> timeline.seconds.shape
    (101,)
    >>> seconds_per_step = timeline.at(100) / 100
    """

    seconds: np.ndarray
    bytes_sent: np.ndarray
    network: NetworkProfile

    @property
    def steps(self) -> int:
        return len(self.seconds) - 1

    def at(self, step: int) -> float:
        """Return the simulated seconds after a number of steps.

        Args:
            step: The number of steps, from 0 to `steps`.
        """
        if not (isinstance(step, Integral) and 0 <= step <= self.steps):
            raise bad_value("step", step, f"a whole number from 0 to {self.steps}")
        return float(self.seconds[step])

    def __repr__(self) -> str:
        return f"Timeline({self.steps} steps in {self.seconds[-1]:.6g} simulated seconds)"


@dataclass(frozen=True)
class Leg:
    """What all nodes send at once. `loads` are edges with the bytes on each; without any it is an all-reduce."""

    first: Message
    loads: tuple[tuple[MixingMatrix, int], ...] = ()
    reduced: int = 0

    def bytes_sent(self, met: Meeting) -> int:
        along_edges = sum(messages_among(edges, met.present) * size for edges, size in self.loads)
        return along_edges + 2 * max(0, met.members - 1) * self.reduced


class Meeting(NamedTuple):
    """A step's mixing matrix, as the schedule has it, and the nodes that are `present` (n,); None if all are."""

    w: MixingMatrix
    present: np.ndarray | None

    @property
    def members(self) -> int:
        return self.w.n if self.present is None else int(self.present.sum())


def meeting_of(run: RunSpec, step: int, w: MixingMatrix | None = None) -> Meeting:
    """Return the `attempted` messages of `run.round` in a form that takes no new matrix, and no draw of losses."""
    return Meeting(w or run.schedule(step), present_in(run.links, run.moment(step)))


class Stopwatch:
    """The clock of one run on a network. It goes through each step once, however often it is read."""

    def __init__(self, run: RunSpec, network: NetworkProfile, work: Work) -> None:
        with about("network"):
            speeds = network.speeds(run.n, run.seed)
        self.run, self.network, self.work, self.speeds = run, network, work, work.by_batch_size(speeds)
        self.seconds, self.bytes_sent = [0.0], [0]
        self.longest_step = 0.0  # in seconds, of the synchronous steps so far
        self._clock, self._period = Clock(self.speeds), run.schedule.period
        self._matrices: dict[int, MixingMatrix] = {}
        self._prepared: dict[tuple[Messages, int], tuple[MixingMatrix, list[Stage], int]] = {}

    def at(self, ledger: Ledger, step: int) -> float:
        """Return the seconds after so many steps of the ledger."""
        if step >= len(self.seconds) == 1:
            # The ledger may still grow, and the last rounds of a schedule are its longest.
            delay = self.run.algorithm_traits.streaming.delay
            longest = self.run.gossip_every(sys.maxsize) if delay == "round" else delay
            self._clock = Clock(self.speeds, max(ledger.earliest, longest))
        for t in range(len(self.seconds) - 1, step):
            met = meeting_of(self.run, t, self._matrix(t))
            stages, sent = self._stages(ledger[t], met, ledger.all_reduces)
            stages = [self._within_round(one, t) if one.early else one for one in stages]
            self.seconds.append(self._clock.advance(stages, met.present, self.work.gradients(ledger, t)))
            self.longest_step = max(self.longest_step, self.seconds[-1] - self.seconds[-2])
            self.bytes_sent.append(self.bytes_sent[-1] + sent)
        return self.seconds[step]

    def timeline(self, ledger: Ledger, steps: int) -> Timeline:
        """Return the seconds and bytes of the ledger's first steps."""
        self.at(ledger, steps)
        return Timeline(np.array(self.seconds[: steps + 1]), np.array(self.bytes_sent[: steps + 1]), self.network)

    def _within_round(self, stage: Stage, step: int) -> Stage:
        """Shorten a whole round's delay in the first long round of `post_local`, which may lack some steps."""
        early, every = stage.early, self.run.gossip_every(step)
        if early == every - 1:
            while self.run.gossip_every(max(0, step - early)) != every:
                early -= 1
        return stage._replace(early=early)

    def _matrix(self, step: int) -> MixingMatrix:
        if self._period is None:
            return self.run.schedule(step)
        if (w := self._matrices.get(step % self._period)) is None:
            w = self.run.schedule(step)
            if len(self._matrices) < MOST_KEPT and not isinstance(w, Identity):
                self._matrices[step % self._period] = w
        return w

    def _stages(self, messages: Messages, met: Meeting, all_reduces: bool) -> tuple[list[Stage], int]:
        """Return the transfers of a step, and their bytes. Most steps are like an earlier one."""
        key = messages, id(met.w)
        if met.present is None and key in self._prepared:
            return self._prepared[key][1:]
        stages, sent, made = [], 0, dict[tuple[object, int], Transfer]()
        for leg in legs_of(messages, met, all_reduces):
            if (load := (leg.loads, leg.reduced)) not in made:
                made[load] = self._transfer(leg, met)
            stages.append(Stage(made[load], "after" if leg.first.when == "update" else leg.first.when, leg.first.early))
            sent += leg.bytes_sent(met)
        if met.present is None and self._period and not isinstance(met.w, Identity):
            if len(self._prepared) == MOST_KEPT:
                del self._prepared[next(iter(self._prepared))]
            self._prepared[key] = met.w, stages, sent  # the matrix is kept, so that its id is not reused
        return stages, sent

    def _transfer(self, leg: Leg, met: Meeting) -> Transfer:
        if leg.loads:
            return transfer_of(self.speeds, leg.loads, met.present)
        among = np.arange(self.speeds.n) if met.present is None else np.flatnonzero(met.present)
        return AllReduce(self.speeds, leg.reduced, among)


class EventWatch(Stopwatch):
    """The clock of an asynchronous run, on its own network alone. A step ends with its last event."""

    def __init__(self, run: RunSpec, network: NetworkProfile, work: Work, events: Turns[Any, Any] | None) -> None:
        super().__init__(run, network, work)
        self._events = events

    def at(self, ledger: Ledger, step: int) -> float:
        for t in range(len(self.seconds) - 1, step):
            self._events = self._events or events_of(self.run, ledger, self.work)
            totals = self._events.after(t + 1)
            self.seconds.append(totals.second)
            self.bytes_sent.append(totals.sent * ledger[t][0].size)
        return self.seconds[step]

    def timeline(self, ledger: Ledger, steps: int) -> Timeline:
        refuse_other_speeds(self.run, self.network, ledger, self.work)
        return super().timeline(ledger, steps)


def stopwatch_of(
    run: RunSpec, network: NetworkProfile, events: Turns[Any, Any] | None = None, work: Work | None = None
) -> Stopwatch:
    """Return the clock of a run on a network.

    `events` are those of an asynchronous run, if its engine makes them anyway. `work` is that of a folder, whose run
    may lack the data and the gradient method.
    """
    work = work or work_of(run)
    return EventWatch(run, network, work, events) if run.steps_by_events else Stopwatch(run, network, work)


def legs_of(messages: Messages, met: Meeting, all_reduces: bool) -> list[Leg]:
    """Return what travels in a step, in order."""
    return [leg for legs, times in _rounds_of(messages, met, all_reduces) for leg in legs * times]


def bytes_of(messages: Messages, met: Meeting, all_reduces: bool) -> int:
    """Return the bytes that all nodes send in a step, at a cost that does not grow with its rounds."""
    return sum(times * leg.bytes_sent(met) for legs, times in _rounds_of(messages, met, all_reduces) for leg in legs)


def _rounds_of(messages: Messages, met: Meeting, all_reduces: bool) -> Iterator[tuple[list[Leg], int]]:
    """Yield the legs of a round, and the number of such rounds that follow each other.

    Messages that follow each other on the same kind of way travel together, and pay one latency a round. Those to
    newly chosen peers wait for the earlier ones, on which the choice may depend.
    """
    w, n = met.w, met.w.n
    exact = all_reduces and isinstance(w, Mean)

    def bundle(one: Message) -> tuple[str, str, bool]:
        peers = one.edges if one.edges.startswith(CHOSEN) else ""
        return one.when, peers, one.route == "all_reduce" or (one.route == "gossip" and exact)

    for (_, _, reduced), alike in groupby(messages, bundle):
        if isinstance(w, Identity) and not reduced:
            continue
        together = list(alike)
        spans: list[tuple[range, MixingMatrix | None, int]] = []  # rounds, edges (None in an all-reduce) and bytes
        for one in together:
            assert isinstance(one.rounds, int)
            start, sent = 0, Sent(one.size, "gossip", [one.rounds], dense=one.dense)
            for size, times, way in transfers(sent, reduced, met.members):
                edges = None if way == "all_reduce" else Mean(n) if way == "all_gather" else _edges(w, one.edges)
                spans.append((range(start, start := start + times), edges, size))
        for start, stop in pairwise(sorted({0, *(rounds.stop for rounds, _, _ in spans)})):
            sizes: dict[MixingMatrix | None, int] = {}
            for rounds, edges, size in spans:
                if start in rounds:
                    sizes[edges] = sizes.get(edges, 0) + size
            loads = tuple((edges, size) for edges, size in sizes.items() if edges is not None)
            legs = [Leg(together[0], loads)] if loads else []
            yield legs + ([Leg(together[0], reduced=sizes[None])] if None in sizes else []), stop - start


def _edges(w: MixingMatrix, name: str) -> MixingMatrix:
    """Return the edges of W that a message names."""
    if not name:
        return w
    if name.startswith(CHOSEN):
        return chosen_edges(name, w.n)
    if name in ("parents", "children") and (tree := tree_of(w)):
        return tree.parents if name == "parents" else tree.children
    if name.isdecimal() and int(name) < len(groups := groups_of(w)):
        group: MixingMatrix = groups[int(name)]
        return group
    raise InputError("algorithm: got messages on edges that the graph does not name; expected step.exchange(vectors)")
