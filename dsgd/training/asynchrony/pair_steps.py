"""Take the events of AD-PSGD.

A replica takes its gradient at the model that it read at its last event. So a stretch of events in which no replica
acts twice is one ordinary step of those replicas, from what they have read, with a mixer that averages in pairs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.algorithms.ad_psgd import READ, AdPsgd
from dsgd.ensemble.params import Params
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import Memory, State, When
from dsgd.gossip.pairs import InPairs, average_pairs
from dsgd.gossip.shared_part import shared_part
from dsgd.stepping.step import Learner, channel_of, take_step
from dsgd.training.asynchrony.ready_rows import ReadyRows
from dsgd.training.fast.shortcuts import Shortcuts, traits_in_step
from dsgd.training.replicas import Replicas
from topologies.events import Event, Events, stretches

if TYPE_CHECKING:
    from torch import Tensor

CAUSE = "algorithm", "ad_psgd", "a synchronous algorithm"


class PairSteps:
    """The steps of AD-PSGD by its `events`, for one worker's replicas."""

    def __init__(self, host: Replicas, events: Events) -> None:
        self.host, run, network = host, host.run, host.feed.network
        assert isinstance(run.scheme, AdPsgd)
        self.run, self.equal_weights, self.traits = run, run.scheme.equal_weights, traits_in_step(run)
        self.events = events
        self.rows = ReadyRows(host, CAUSE)
        self.shared = shared_part(network.layout, run.local_parameters)
        self.shared_buffers = shared_part(network.statistics_layout, run.local_parameters)

    def advance(self, state: State, at: When) -> State:
        """Return the state after the events of a step. It overwrites `state`."""
        events = self.events.step(at.step)
        part, others = self.shared, {owner: own for owner, own in state.memory.items() if owner != "algorithm"}
        models, read = state.params.matrix, state.memory["algorithm"][READ]
        if part:  # a replica reads its local parameters as they are
            models, read = part.of(models).matrix, part.joined(Params(read, part.layout), part.rest_of(models)).matrix
        ready = State(state.params.like(read), state.buffers, others)
        for number, stretch in enumerate(stretches(events)):
            ready = self._take(ready, models, stretch, at, goes_on=number > 0)
        if self.run.running_statistics == "mix":
            self._average_buffers(ready.buffers, events)
        read = ready.params.matrix
        if part:
            models, read = part.joined(Params(models, part.layout), part.rest_of(read)).matrix, part.of(read).matrix
        return ready.at(state.params.like(models)).remember("algorithm", {READ: read})

    def _take(self, state: State, models: Tensor, events: Sequence[Event], at: When, goes_on: bool) -> State:
        """Take a stretch of events on the `models`. The parameters of `state`, before and after, are those read."""
        host, earlier = self.host, {event.node: event.earlier for event in events}
        ready = self.rows.select(state, earlier, at, goes_on)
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

    def _average_buffers(self, buffers: Memory, events: Sequence[Event]) -> None:
        """Average running statistics in the step's pairs, after all its passes. No gradient depends on them."""
        for kept in buffers.values():
            for columns in self.shared_buffers.columns(kept, local=False) if self.shared_buffers else [kept]:
                own = columns.contiguous()
                average_pairs(self.host.communicator, own, events)
                columns.copy_(own)
