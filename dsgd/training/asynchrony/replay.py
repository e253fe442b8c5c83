"""Take the steps of an asynchronous run: replay the turns of its clock, with the replicas that are ready.

The clock orders the turns without training. `pair_steps` takes those of AD-PSGD, and `stale_steps` all others.
"""

from __future__ import annotations

import warnings
import weakref
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.ledger import Ledger
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import State, World, mapped
from dsgd.result_columns import MESSAGE_AGE
from dsgd.stepping.clock.dry_run import turn_of
from dsgd.stepping.clock.event_clock import events_of
from dsgd.stepping.clock.messages import ledger_after
from dsgd.training.asynchrony.pair_steps import PairSteps
from dsgd.training.asynchrony.stale_steps import OUTBOX, StaleSteps
from dsgd.training.partial_participation import is_seen
from dsgd.training.replicas import Replicas
from topologies.broadcasts import Broadcasts

if TYPE_CHECKING:
    from torch import Tensor

MOST_EXPIRED = 0.5  # of the messages that arrive, without a warning


class Replay:
    """The turns of a run, for one worker's replicas."""

    def __init__(self, host: Replicas) -> None:
        network = host.feed.network
        self.run = host.run
        self.messages, self.gradients = turn_of(self.run, network.layout, network.statistics_layout)
        self.events = events = events_of(self.run, Ledger().after(self.messages, self.gradients))
        self._steps = StaleSteps(host, events) if isinstance(events, Broadcasts) else PairSteps(host, events)
        self._unshared: weakref.ref[Tensor] | None = None  # the parameters of a state that nobody else has seen

    def share(self) -> None:
        """Note that the latest state is handed out, so that the next step leaves it as it is."""
        self._unshared = None

    def reserve(self, depth: int) -> None:
        """Let stale gossip begin with room for so many messages per replica, whatever ages its clock has."""
        if isinstance(self._steps, StaleSteps):
            self._steps.first_depth = depth

    def advance(self, world: World, spend: bool) -> World:
        """Return the training state after the n turns of a step. With `spend` it may overwrite one that it made."""
        state = world.ensemble
        mine = self._unshared is not None and self._unshared() is state.params.matrix
        if not (spend and mine):
            state = mapped(state, _copy)
        elif is_seen(self.run, world.step):
            state = _copy_of_seen(state)
        state = self._steps.advance(state, self.run.when(world.step))
        self._unshared = weakref.ref(state.params.matrix)
        sent = self.events.after(world.step + 1).sent - self.events.after(world.step).sent
        assert isinstance(world.bytes_sent, int)
        return replace(
            world,
            step=world.step + 1,
            ensemble=state,
            bytes_sent=world.bytes_sent + sent * self.messages[0].size,
            traffic=ledger_after(self.run, world, self.messages, self.gradients),
        )

    def columns(self, step: int) -> dict[str, float | None]:
        """Return the mean age of the messages that were used in so many steps, for a run with `max_staleness`."""
        if not isinstance(self.events, Broadcasts):
            return {}
        totals = self.events.after(step)
        return {MESSAGE_AGE: totals.ages / totals.used if totals.used else None}

    def warn_if_expired(self, step: int) -> None:
        """Warn if the replicas have hardly mixed in so many steps, because their messages were too old."""
        totals = self.events.after(step)
        if isinstance(self.events, Broadcasts) and totals.expired > MOST_EXPIRED * totals.arrived:
            warnings.warn(
                f"max_staleness: got {self.events.max_staleness}, but {totals.expired / totals.arrived:.0%} of the "
                "messages were older than that when they arrived, and were left out; raise it to let the replicas mix",
                stacklevel=2,
            )


def _copy_of_seen(state: State) -> State:
    """Copy all that metrics and observers may have kept. They never see the outbox, which is the largest part."""
    seen = {owner: own for owner, own in state.memory.items() if owner != OUTBOX}
    copied = mapped(replace(state, memory=seen), _copy)
    return replace(copied, memory={**state.memory, **copied.memory})


def _copy(tensor: Tensor) -> Tensor:
    return rows_of(tensor, np.arange(len(tensor)))
