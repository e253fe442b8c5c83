"""Take the turns of a run with `max_staleness`.

Turns that do not depend on each other are one ordinary step of their replicas, with a mixer that reads stale messages.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from operator import attrgetter

import numpy as np

from dsgd.algorithms import Consensus, Step
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import STATISTICS, State, When
from dsgd.errors import KnobError
from dsgd.gossip.mailbox import Levels, Mailbox, Outbox
from dsgd.gossip.shared_part import shared_part
from dsgd.gossip.strategies import Once
from dsgd.settings.registry import name_of
from dsgd.stepping.modifiers.aggregation import forgery_of
from dsgd.stepping.step import Learner, channel_of, take_step
from dsgd.training.asynchrony.ready_rows import ReadyRows
from dsgd.training.fast.shortcuts import Shortcuts, traits_in_step
from dsgd.training.replicas import Replicas
from topologies.broadcasts import Broadcasts, Turn, levels, stretches

OUTBOX = "outbox"  # the owner of the sent vectors in a state's memory
CAUSE = "max_staleness", "a limit", "no max_staleness"
GROWTH = 1.25  # of an outbox at least, so that steadily rising ages do not copy it in every step

_node = attrgetter("node")
_count = attrgetter("earlier")


class StaleSteps:
    """The steps of a mixing algorithm by the turns of `events`, for one worker's replicas."""

    def __init__(self, host: Replicas, events: Broadcasts) -> None:
        run = host.run
        network = host.feed.network
        self.host = host
        self.run = run
        self.events = events
        self.first_depth: int | None = None  # of a new outbox; by default the clock plans it
        self.traits = traits_in_step(run)
        self.rows = ReadyRows(host, CAUSE)
        self.rule = run.aggregation
        self.forgery = forgery_of(run)
        self.shared = shared_part(network.layout, run.local_parameters)
        self.shared_buffers = shared_part(network.statistics_layout, run.local_parameters)
        self.by_count = not self.traits.ignores_step
        self.posts = "" if events.early else "input"
        # Here no gradient waits for a message, and the mix is the next message. So one pass serves all levels.
        if type(run.scheme) is Consensus and type(run.gossip) is Once:
            self.posts = "result"

    def advance(self, state: State, at: When) -> State:
        """Return the state after the turns of a step. It overwrites `state`."""
        outbox = self._outbox(state, at.step)
        state = replace(state, memory={owner: own for owner, own in state.memory.items() if owner != OUTBOX})
        turns = self.events.step(at.step)
        if self.events.early and not outbox.rings:
            self._post_models(outbox, state, [turns[0]._replace(node=node, posts=0) for node in outbox.place_of])

        goes_on = False
        for stretch in stretches(turns):
            if self.events.early:
                self._post_models(outbox, state, [turn for turn in stretch if not turn.present])
            for together in self._passes([turn for turn in stretch if turn.present]):
                state = self._take(state, outbox, together, at, goes_on)
                goes_on = True
                if not self.posts:
                    self._post_models(outbox, state, together[0])
        return state.remember(OUTBOX, outbox.rings)

    def _outbox(self, state: State, step: int) -> Outbox:
        """Return the state's outbox, deep enough for this step. The clock gives every worker the same depth."""
        events = self.events
        rings = dict(state.memory.get(OUTBOX, {}))
        if rings:
            depth = next(iter(rings.values())).shape[1]
        else:
            # Deepening holds the old and the new rings together, so begin with room for the ages to come.
            depth = self.first_depth = self.first_depth or events.planned_depth(self.run.steps)
        outbox = Outbox(self.host.communicator, depth, rings)
        if depth < events.max_depth and (needed := events.depth(step)) > depth:
            grown = min(events.max_depth, math.ceil(GROWTH * depth))
            outbox.deepen(max(needed, grown), events.versions_before(step))
        return outbox

    def _passes(self, stretch: list[Turn]) -> Iterator[Levels]:
        """Yield the turns that take one step of the algorithm together. There is one even if nobody is present."""
        if not stretch or (self.posts == "input" and not self.by_count):  # all post before anybody reads
            yield [sorted(stretch, key=_node)]
            return
        in_order = [sorted(level, key=_node) for level in levels(stretch)]
        if self.posts == "result":
            yield in_order
            return
        for level in in_order:
            if self.by_count:
                yield from ([[*alike]] for _, alike in groupby(sorted(level, key=_count), _count))
            else:
                yield [level]

    def _take(self, state: State, outbox: Outbox, together: Levels, at: When, goes_on: bool) -> State:
        """Return the state after these turns."""
        run = self.run
        earlier = {turn.node: turn.earlier for level in together for turn in level}
        ready = self.rows.select(state, earlier, at, goes_on)
        nodes = [node for _, node in ready.rows]
        mixer = Mailbox(outbox, nodes, self.rule, self.forgery, at.step, self.posts)

        def take(own: State, learner: Learner, plainly: bool) -> State:
            traits = replace(self.traits, updates_once=False) if plainly else self.traits
            channel = channel_of(run, traits, mixer, together, at, self.shared_buffers)
            shortcuts = Shortcuts(run, traits, learner, channel, spend=True)

            def adapt(start: State, step: Step) -> Step:
                if self.by_count and earlier:
                    step = replace(step, at=replace(at, step=together[0][0].earlier))
                return shortcuts.adapt(start, step)

            after = take_step(run.stepping, own, learner, channel, adapt)
            if gossiping := [turn for turn in together[0] if turn.gossips]:
                self._check_size(sum(one.size for one in channel.sent), gossiping[0])
            return after

        return ready.step(state, take, spend=True, unshared=True)

    def _check_size(self, size: int, turn: Turn) -> None:
        if size != self.events.size:
            got = f"got {name_of(self.run.scheme)}, which sends {size:,} bytes per neighbour in its turn {turn.earlier}"
            remedy = "with max_staleness, send the same in each turn with step.gossips, and pause by local_steps"
            wanted = f"{self.events.size:,} as in a dry run of its first gossip: {remedy}"
            raise KnobError("algorithm", f"{got}; expected {wanted}")

    def _post_models(self, outbox: Outbox, state: State, turns: Sequence[Turn]) -> None:
        """Send the models with which the next turns of these nodes begin."""
        if not turns:
            return
        vectors = [(state.params.matrix, self.shared)]
        if state.buffers and self.run.running_statistics == "mix":
            vectors.append((state.buffers[STATISTICS], self.shared_buffers))
        nodes = sorted(turn.node for turn in turns if turn.node in outbox.place_of)
        for number, (matrix, part) in enumerate(vectors):
            if part is None:
                outbox.post(number, turns, matrix, outbox.place_of)
            elif part.layout.d and nodes:
                own = rows_of(matrix, np.array([outbox.place_of[node] for node in nodes]))
                outbox.post(number, turns, part.of(own).matrix, {node: row for row, node in enumerate(nodes)})
