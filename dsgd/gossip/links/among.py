"""Mix the rows of the nodes that are present, as if there were no others."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from typing import TYPE_CHECKING

import numpy as np
from scipy.sparse import csr_array

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.row_copies import put_rows, rows_of
from dsgd.ensemble.transfers import to_device
from dsgd.gossip.compression import Bits, Compressed
from dsgd.gossip.links.one_way import Leaky
from dsgd.gossip.mean_of import MeanOf
from dsgd.gossip.mixers import Mixer
from dsgd.gossip.neighbourhoods import Heard
from topologies import Identity, Mean, MixingMatrix, Permutation, Sparse

if TYPE_CHECKING:
    from torch import Tensor


class Among[W]:
    """A mixer of some of the rows that `inner` holds. It takes matrices W in which nobody hears the other rows.

    Args:
        inner: The mixer of all rows held here.
        present: A truth value for each of these rows.
        places: Those rows that the caller has: the present ones. If there is none, any one keeps up the messages.
        shares: For each row held here, the share of its run's nodes that are present.
        mean: The matrix that averages over those present. Without it a mean is that of all rows with zeros for the
            absent, scaled, which suits stacked runs.
    """

    def __init__(
        self, inner: Mixer[W], present: np.ndarray, places: np.ndarray, shares: np.ndarray, mean: W | None = None
    ) -> None:
        self.inner, self.present, self.places, self.shares, self.mean = inner, present, places, shares, mean
        self._begun: tuple[Params, Params] | None = None

    def begin(self, p: Params, w: W) -> None:
        if not _mixes_nothing(w):
            self._begun = p, self._all_rows(p)
            self.inner.begin(self._begun[1], w)

    def mix(self, p: Params, w: W, plus: Scaled | None = None) -> Params:
        if _mixes_nothing(w):
            return p if plus is None else p + plus
        begun, self._begun = self._begun, None
        mixed = self._own(self.inner.mix(begun[1] if begun and begun[0] is p else self._all_rows(p), w), p)
        return mixed if plus is None else p.like(mixed.matrix.add_(plus.params.matrix, alpha=plus.factor))

    def average(self, p: Params) -> Params:
        if self.mean is not None:
            return self.mix(p, self.mean)
        # Unpacked, since no compressor promises that a message of zeros stands for 0.
        mean = self._own(self.inner.average(self._all_rows(p.like(p.matrix))), p).matrix
        shares = self.shares[self.places, None]
        return p.like(mean.div_(to_device(np.where(shares > 0, shares, 1.0), mean.device, mean.dtype)))

    def trace_xi(self, p: Params) -> Tensor:
        return self.mean_of_finite(self.average(p).matrix.sub_(p.matrix).square_().sum(dim=1))

    def mean_of_finite(self, values: Tensor) -> Tensor:
        means = self.inner.mean_of_finite(self._spread(values[:, None], float("nan"))[:, 0])
        return means[to_device(self.places, values.device)]

    def neighbours(self, p: Params, w: W) -> Heard:
        heard, places = self.inner.neighbours(self._all_rows(p), w), to_device(self.places, p.matrix.device)
        return Heard(heard.vectors[:, places], heard.weights[:, places], heard.senders[:, places])

    def _all_rows(self, p: Params) -> Params:
        """Return p with zeros in the rows of the absent. Compressed rows stay so, to travel packed."""
        if self.present.all():
            return p
        wide = copy(p)
        wide.matrix = self._spread(p.matrix, 0)
        if isinstance(wide, Compressed):
            # Nobody hears the absent, so any message may stand in their rows.
            sources = np.searchsorted(self.places, np.arange(len(self.present))).clip(max=len(self.places) - 1)
            index = to_device(sources, p.matrix.device)
            wide.parts = tuple(
                Bits(part.numbers[index], part.width) if isinstance(part, Bits) else part[index] for part in wide.parts
            )
        return wide

    def _spread(self, matrix: Tensor, fill: float) -> Tensor:
        out = new_matrix(len(self.present), matrix)
        put_rows(out, self.places, matrix)
        return out.index_fill_(0, to_device(np.flatnonzero(~self.present), matrix.device), fill)

    def _own(self, mixed: Params, like: Params) -> Params:
        """Return the caller's rows, in new memory."""
        return like.like(rows_of(mixed.matrix, self.places))


def restricted(w: MixingMatrix, present: np.ndarray) -> MixingMatrix:
    """Return the rows and columns of the k nodes that are present, (k, k), of a W in which nobody hears the others."""
    count, numbers = int(present.sum()), np.cumsum(present) - 1
    match w:
        case Identity():
            return Identity(count)
        case Mean() | MeanOf():
            return Mean(count)
        case Permutation():
            return Permutation(numbers[w.partner[present]], w.self_weight)
        case Leaky():
            arrived, *lost = (restricted(one, present).sparse() for one in (Sparse(w.csr), *w.lost))
            return Leaky(arrived, tuple(map(Sparse, lost)), w.arrives)
    csr = w.sparse()
    lengths = np.diff(csr.indptr)
    kept, starts = np.repeat(present, lengths), np.concatenate([[0], np.cumsum(lengths[present])])
    return Sparse(csr_array((csr.data[kept], numbers[csr.indices[kept]], starts), shape=(count, count)))


def _mixes_nothing(w: object) -> bool:
    return all(isinstance(one, Identity) for one in (w if isinstance(w, Sequence) else [w]))
