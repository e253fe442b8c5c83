"""A mixer that looks at each message: attackers forge some, those that are not finite are lost, a rule combines them.

Each receiver does all this by itself, so the result does not depend on which replicas a process holds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

import numpy as np

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Params, Scaled, as_rows, finite
from dsgd.errors import KnobError
from dsgd.gossip.aggregation import Aggregation, is_robust
from dsgd.gossip.aggregation.combining import combine_into
from dsgd.gossip.channel import RUNNING_STATISTICS
from dsgd.gossip.inbox import NOBODY, Inbox
from dsgd.gossip.neighbourhoods import Heard, heard, neighbourhoods
from dsgd.gossip.quarantine import Quarantine
from topologies import Identity, MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor


class Carrier(Protocol):
    """The part of a communicator that brings messages to the replicas `rows`."""

    @property
    def rows(self) -> tuple[int, ...]: ...
    def mix(self, p: Params, w: MixingMatrix) -> Params: ...


@dataclass(frozen=True)
class Forgery:
    """The attack on one run: the numbers of its `attackers`, and the function that puts their messages in an inbox."""

    attackers: tuple[int, ...]
    forge: Callable[[Inbox], Inbox]


class Screened:
    """Mixes the rows of one step by a rule. It takes the W of one run, or a list with one for each of stacked runs.

    Args:
        rule: Combines each replica's messages.
        forgeries: The attack on each run; None if nobody forges messages.
        step: The number of the step.
        communicator: That of a single run; stacked runs have all their replicas here.
    """

    def __init__(
        self, rule: Aggregation, forgeries: Sequence[Forgery | None], step: int, communicator: Carrier | None
    ) -> None:
        self.rule, self.forgeries, self.step, self.turns = rule, forgeries, step, 0
        # A replica in quarantine sends what is not finite, which is lost here anyway.
        self.communicator = communicator.inner if isinstance(communicator, Quarantine) else communicator

    def begin(self, p: Params, w: Any) -> None:
        """Send nothing ahead: the messages travel one by one."""

    def mix(self, p: Params, w: Any, plus: Scaled | None = None) -> Params:
        if all(isinstance(one, Identity) for one in _each(w)):
            return p if plus is None else p + plus
        out = new_matrix(p.rows, p.matrix)
        for block, inbox in zip(
            _real(out).chunk(len(self.forgeries)), self._inboxes(p.like(_real(p.matrix)), w), strict=True
        ):
            combine_into(block, self.rule, inbox)
        return p.like(out if plus is None else out.add_(plus.params.matrix, alpha=plus.factor))

    def neighbours(self, p: Params, w: Any) -> Heard:
        """Return the messages as the attackers leave them, to an algorithm that is its own rule."""
        if is_robust(self.rule):
            refuse_bypass(self.rule, "step.neighbours")
        return heard_in([*self._inboxes(p, w)], p)

    def average(self, p: Params) -> Params:
        refuse_bypass(self.rule, "step.average")

    def trace_xi(self, p: Params) -> Tensor:
        refuse_bypass(self.rule, "Tr Xi of all replicas")

    def mean_of_finite(self, values: Tensor) -> Tensor:
        refuse_bypass(self.rule, "a mean over all replicas")

    def _inboxes(self, p: Params, w: Any) -> Iterator[Inbox]:
        """Yield each run's inbox, with only those messages that count."""
        turn, self.turns = self.turns, self.turns + 1
        blocks = p.matrix.chunk(len(self.forgeries))
        for block, one, forgery in zip(blocks, _each(w), self.forgeries, strict=True):
            inbox = replace(received(block, one, self.communicator), step=self.step, turn=turn)
            yield screened_vectors(inbox, forgery, p)


def refuse_bypass(rule: Aggregation, asked: str) -> NoReturn:
    """Raise KnobError for an operation that would bypass the rule, or else the attack."""
    key = "aggregation" if is_robust(rule) else "attack"
    raise KnobError(key, f"got one with a step that asks for {asked}, which would bypass it; expected step.mix")


def heard_in(inboxes: Sequence[Inbox], p: Params) -> Heard:
    """Return the messages in the inboxes of equally many rows each, whose own vectors are `p`."""
    k, rows = max(one.places.shape[1] for one in inboxes), p.rows // len(inboxes)
    vectors, weights = p.matrix.repeat(k, 1, 1), np.zeros((k, p.rows))
    senders = np.tile(np.concatenate([one.receivers for one in inboxes]), (k, 1))
    for first, inbox in zip(range(0, p.rows, rows), inboxes, strict=True):
        block = np.s_[: inbox.places.shape[1], first : first + rows]
        vectors[block], weights[block] = inbox.vectors(inbox.places.T), inbox.weights.T
        senders[block] = np.where(inbox.filled.T, inbox.senders.T, senders[block])
    return heard(vectors, weights, senders)


def screened_vectors(inbox: Inbox, forgery: Forgery | None, p: Params) -> Inbox:
    """Return the `screened` inbox of vectors like `p`."""
    if forgery and p.layout.names == RUNNING_STATISTICS:
        # Such attackers send none: a forged variance below 0 would only make every evaluation NaN.
        return screened(inbox.without(np.isin(inbox.senders, forgery.attackers)), None)
    return screened(inbox, forgery)


def received(own: Tensor, w: MixingMatrix, communicator: Carrier | None) -> Inbox:
    """Return the inbox of the replicas held here, whose vectors are `own`. If these are all, it copies none."""
    found = neighbourhoods(w)
    rows = np.arange(w.n) if communicator is None else np.array(communicator.rows)
    sources, weights = found.sources.T[rows], found.weights.T[rows]
    senders = np.where(weights != 0, sources, NOBODY)
    if communicator is None or len(rows) == w.n:
        return Inbox(own, rows, senders, sources, weights)
    held = np.concatenate([rows, np.setdiff1d(sources, rows)])
    place = np.zeros(w.n, dtype=np.int64)
    place[held] = np.arange(len(held))
    pool = own.new_empty(len(held), own.shape[1])
    pool[: len(rows)] = own
    # One mix for each slot: every transport carries that, and each edge of W at most one vector.
    for pick, slot in zip(found.picks, sources.T, strict=True):
        arrived = communicator.mix(as_rows(own), pick).matrix
        for sender, row in zip(*np.unique(slot, return_index=True), strict=True):
            if place[sender] >= len(rows):
                pool[place[sender]] = arrived[row]
    return Inbox(pool, rows, senders, place[sources], weights)


def screened(inbox: Inbox, forgery: Forgery | None) -> Inbox:
    """Return the inbox after the attack, without the messages that are not finite: infinity times 0 would be NaN.

    A replica whose own vector is not finite hears nobody, and so keeps it.
    """
    sound = _finite_rows(inbox.pool)
    if not sound.all():
        # An attacker forges even if its own model has diverged.
        forging = np.isin(inbox.senders, forgery.attackers if forgery else ())
        is_deaf = ~sound[: len(inbox.receivers), None]
        inbox = inbox.without((inbox.filled & is_deaf) | (~sound[inbox.places] & ~forging))
    if forgery:
        inbox = forgery.forge(inbox)
    if inbox.forged is not None:
        sound = np.concatenate([sound, _finite_rows(inbox.forged)])
    return inbox.without(~sound[inbox.places])


def _finite_rows(matrix: Tensor) -> np.ndarray:
    """Return which rows are finite. A finite sum proves it in one pass; large numbers need a second look."""
    sound = matrix.sum(dim=1).isfinite().cpu().numpy()
    return sound if sound.all() else finite(as_rows(matrix)).cpu().numpy()


def _real(matrix: Tensor) -> Tensor:
    """Return a view with two real numbers for each complex one, as a rank's module may have them."""
    return matrix.view(matrix.real.dtype) if matrix.is_complex() else matrix


def _each(w: MixingMatrix | Sequence[MixingMatrix]) -> Sequence[MixingMatrix]:
    return w if isinstance(w, Sequence) else [w]
