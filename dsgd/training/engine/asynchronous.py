"""Take the steps of an asynchronous run: replay the events of its clock, with the replicas that are ready.

A replica takes its gradient at the model that it read at its last event. So a stretch of events in which no replica
acts twice is one ordinary step of those replicas, from what they have read, with a mixer that averages in pairs.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.algorithms.ad_psgd import READ, AdPsgd
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import Memory, State, When, World, mapped
from dsgd.gossip import Communicator
from dsgd.gossip.pairs import InPairs, average_pairs
from dsgd.gossip.shared_part import shared_part
from dsgd.gradients import Asam, Gradient, Plain, Sam, Usam
from dsgd.training.clock.event_clock import bytes_in, events_of, pair_messages
from dsgd.training.clock.messages import ledger_after
from dsgd.training.engine.fast.shortcuts import Shortcuts, traits_in_step
from dsgd.training.engine.partial_participation import Attendance, is_seen
from dsgd.training.engine.replicas import Replicas
from dsgd.training.stepping.step import Learner, Simulated, channel_of, take_step
from topologies.events import Event, stretches

if TYPE_CHECKING:
    from torch import Tensor

ASYNCHRONY = "algorithm", "ad_psgd", "a synchronous algorithm"


class Replay:
    """The events of a run, for one worker's replicas."""

    def __init__(self, host: Replicas) -> None:
        self.host, run, network = host, host.run, host.feed.network
        assert isinstance(run.scheme, AdPsgd)
        self.run, self.equal_weights, self.traits = run, run.scheme.equal_weights, traits_in_step(run)
        self.messages = pair_messages(run, network.layout, network.statistics_layout)
        self.events = events_of(run, self.messages)
        self.shared = shared_part(network.layout, run.local_parameters)
        self.shared_buffers = shared_part(network.statistics_layout, run.local_parameters)
        # Replicas that have taken different numbers of gradients share a pass, unless it reads that number.
        draws = network.random or run.gradient_noise or run.augment or host.feed.lazy
        self.reads_count = bool(draws) or not _ignores_count(run.method)
        self._unshared: weakref.ref[Tensor] | None = None  # the parameters of a state that nobody else has seen

    def share(self) -> None:
        """Note that the latest state is handed out, so that the next step leaves it as it is."""
        self._unshared = None

    def advance(self, world: World, spend: bool) -> World:
        """Return the training state after the n events of a step. With `spend` it may overwrite one that it made."""
        state, at, events = world.ensemble, self.run.when(world.step), self.events.step(world.step)
        mine = self._unshared is not None and self._unshared() is state.params.matrix
        if not (spend and mine) or is_seen(self.run, at.step):
            state = mapped(state, _copy)
        part, others = self.shared, {owner: own for owner, own in state.memory.items() if owner != "algorithm"}
        models, read = state.params.matrix, state.memory["algorithm"][READ]
        if part:  # a replica reads its local parameters as they are
            models, read = part.of(models).matrix, part.joined(Params(read, part.layout), part.rest_of(models)).matrix
        ready = State(state.params.like(read), state.buffers, others)
        for number, stretch in enumerate(stretches(events)):
            ready = self._take(ready, models, stretch, at, goes_on=number > 0)
        if self.run.running_statistics == "mix":
            self._average_buffers(self.host.communicator, ready.buffers, events)
        read = ready.params.matrix
        if part:
            models, read = part.joined(Params(models, part.layout), part.rest_of(read)).matrix, part.of(read).matrix
        self._unshared = weakref.ref(models)
        assert isinstance(world.bytes_sent, int)
        return replace(
            world,
            step=at.step + 1,
            ensemble=ready.at(state.params.like(models)).remember("algorithm", {READ: read}),
            bytes_sent=world.bytes_sent + bytes_in(events, self.messages),
            traffic=ledger_after(self.run, world, self.messages),
        )

    def _take(self, state: State, models: Tensor, events: Sequence[Event], at: When, goes_on: bool) -> State:
        """Take a stretch of events on the `models`. The parameters of `state`, before and after, are those read."""
        host, earlier = self.host, {event.node: event.earlier for event in events}
        counts = np.array([earlier.get(replica, -1) for replica in host.communicator.rows])
        ready = _Ready(host, at, counts >= 0, True, counts == 0, goes_on=goes_on, cause=ASYNCHRONY)
        ready.prepare(host, counts[ready.places].clip(min=0), self.reads_count)
        # A node has had one gradient a step if it is as fast as the mean.
        weights = {i: (at.step + 1) / (count + 1) if self.equal_weights else 1.0 for i, count in earlier.items()}
        mixer = InPairs(host.communicator, models, ready.places, weights)
        if not self.shared:
            mixer.read, ready.written = state.params.matrix, True
        if host.feed.network.way == "plain":
            before = rows_of(state.params.matrix, ready.places)
            mixer.before = self.shared.of(before).matrix if self.shared else before

        def take(own: State, learner: Learner, plainly: bool) -> State:
            traits = replace(self.traits, updates_once=False) if plainly else self.traits
            channel = channel_of(self.run, traits, mixer, events, at)
            channel.mixes_buffers = False
            shortcuts = Shortcuts(self.run, traits, learner, channel, spend=True)
            return take_step(self.run.stepping, own, learner, channel, shortcuts.adapt)

        return ready.step(state, take, spend=True, unshared=True)

    def _average_buffers(self, communicator: Communicator, buffers: Memory, events: Sequence[Event]) -> None:
        """Average running statistics in the step's pairs, after all its passes. No gradient depends on them."""
        for kept in buffers.values():
            for columns in self.shared_buffers.columns(kept, local=False) if self.shared_buffers else [kept]:
                own = columns.contiguous()
                average_pairs(communicator, own, events)
                columns.copy_(own)


@dataclass
class _Ready(Attendance):
    """The rows held here that act in a stretch. Each takes the mini-batch and the noise of its own next gradient."""

    passes: list[tuple[list[int], Objective]] = field(default_factory=list)
    counts: list[int] = field(default_factory=list)

    def prepare(self, host: Replicas, counts: np.ndarray, by_count: bool) -> None:
        """Sort the rows into passes, by the size of their mini-batches, and perhaps `by_count` of their gradients."""
        replicas, earlier, alike = [replica for _, replica in self.rows], counts.tolist(), dict[object, list[int]]()
        for row, (replica, count) in enumerate(zip(replicas, earlier, strict=True)):
            alike.setdefault((host.feed.sampler.size_of(replica), by_count and count), []).append(row)
        for rows in alike.values():
            feed = host.feed.at_own_steps([replicas[row] for row in rows], [earlier[row] for row in rows])
            self.passes.append((rows, host.objective_on(feed, earlier[rows[0]])))
            self.counts.append(earlier[rows[0]])

    def objectives(self, step: int) -> Sequence[tuple[list[int], Objective]]:
        return self.passes

    def learner(self) -> Learner:
        return Simulated(self, self.run.method, self.at, self.counts)


def _ignores_count(method: Gradient) -> bool:
    """True for the usual gradient methods that neither draw random numbers nor read the step's number."""
    return type(method) in (Plain, Usam, Asam) or (type(method) is Sam and not method.milestones)


def _copy(tensor: Tensor) -> Tensor:
    return rows_of(tensor, np.arange(len(tensor)))
