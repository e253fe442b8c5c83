"""The messages that the replicas of one run have received in one round of gossip, before they are combined."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.transfers import to_device

if TYPE_CHECKING:
    from torch import Tensor

NOBODY = -1  # the sender in an empty slot


@dataclass(frozen=True, eq=False)
class Inbox:
    """The messages of the `rows` replicas held here. Each has k slots, in the order of the senders' numbers.

    A vector is stored once, however many replicas have received it. An empty slot has the sender `NOBODY`, the weight 0
    and the place of the replica's own vector. The replica's own weight is 1 minus the sum of the others.

    Args:
        pool: The vectors as they were sent (m, d). The first `rows` are the receivers' own. Never write to it.
        receivers: The numbers of the replicas held here (rows,).
        senders: The number of the sender in each slot (rows, k).
        places: The row of each slot's vector (rows, k): in `pool`, or from m on in `forged`.
        weights: The slots' entries of W (rows, k), in float64.
        step: The number of the step.
        turn: The number of rounds of gossip that the step has had before this one, for any vector.
        forged: The vectors that an attack has put in the place of others, if any.
    """

    pool: Tensor
    receivers: np.ndarray
    senders: np.ndarray
    places: np.ndarray
    weights: np.ndarray
    step: int = 0
    turn: int = 0
    forged: Tensor | None = None

    @property
    def own(self) -> Tensor:
        """Return the receivers' own vectors (rows, d)."""
        return self.pool[: len(self.receivers)]

    @property
    def filled(self) -> np.ndarray:
        """Return which slots (rows, k) hold a message."""
        return np.asarray(self.senders != NOBODY)

    def vector(self, place: int) -> Tensor:
        """Return a view (d,) of the vector at a place."""
        held = self.pool.shape[0]  # `len` takes as long as the view
        return self.pool[place] if place < held or self.forged is None else self.forged[place - held]

    def vectors(self, places: np.ndarray, columns: slice = slice(None)) -> Tensor:
        """Return a copy (*places.shape, columns) of the vectors at some places."""
        flat, held, device = places.ravel(), len(self.pool), self.pool.device
        found = self.pool[:, columns].index_select(0, to_device(np.where(flat < held, flat, 0), device))
        if self.forged is not None and len(others := np.flatnonzero(flat >= held)):
            forged = self.forged[:, columns].index_select(0, to_device(flat[others] - held, device))
            found.index_copy_(0, to_device(others, device), forged)
        return found.view(*places.shape, found.shape[1])

    def with_forged(self, forged: Tensor, slots: np.ndarray, which: np.ndarray) -> Inbox:
        """Return the inbox in which the `slots`, a mask (rows, k), hold rows of `forged` (any, d).

        `which` are the numbers of these rows: (rows, k), or (rows, 1) for one vector to each receiver.
        """
        return replace(self, forged=forged, places=np.where(slots, len(self.pool) + which, self.places))

    def without(self, slots: np.ndarray) -> Inbox:
        """Return the inbox in which the `slots`, a mask (rows, k), are empty. Their weight goes to the receiver."""
        if not slots.any():
            return self
        return replace(
            self,
            senders=np.where(slots, NOBODY, self.senders),
            places=np.where(slots, np.arange(len(self.receivers))[:, None], self.places),
            weights=np.where(slots, 0.0, self.weights),
        )
