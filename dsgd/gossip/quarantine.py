"""Exclude diverged replicas from gossip, so that the others continue without them."""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING

import topologies
from dsgd.ensemble.params import Layout, Params, Scaled, finite
from dsgd.gossip.communicator import Communicator
from dsgd.gossip.compression import Compressed
from dsgd.gossip.mean_of import MeanOf
from topologies import Identity, Mean, MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor

FLAG = Layout(("finite",), ((1,),))


class Quarantine:
    """Mix as `inner` does, but only among replicas with finite parameters; the others keep their own rows."""

    def __init__(self, inner: Communicator) -> None:
        self.inner, self.n, self.rows, self.leads = inner, inner.n, inner.rows, inner.leads
        self._alive: Tensor | None = None

    def watch(self, params: Params) -> None:
        """Leave out all that replicas send whose parameters are not finite, even a scalar that still is."""
        self._alive = finite(params)[:, None]

    @property
    def bytes_crossed(self) -> int:
        return self.inner.bytes_crossed

    @property
    def dropped(self) -> int:
        return self.inner.dropped

    def begin(self, p: Params, w: MixingMatrix) -> None:
        """Send nothing: the finite replicas are known only after a check of all rows."""

    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params:
        here, everywhere = self._finite(p)
        if isinstance(w, Identity) or everywhere.all():
            return self.inner.mix(p, w, plus)
        sound = copy(p)  # compressed rows stay so: those that are set to 0 are not sent
        sound.matrix = p.matrix.masked_fill(~here, 0)  # zero times NaN is NaN
        if isinstance(w, MeanOf) or (isinstance(w, Mean) and isinstance(p, Compressed)):
            present, for_all = (w.present, w.for_all) if isinstance(w, MeanOf) else (True, False)
            mixed = self.inner.mix(sound, MeanOf(self.n, everywhere.cpu().numpy() & present, for_all), plus).matrix
        elif isinstance(w, Mean):
            mixed = self.inner.mix(sound, w).matrix * (self.n / everywhere.sum())
            mixed = mixed if plus is None else (p.like(mixed) + plus).matrix
        else:
            mixed = self.inner.mix(sound, topologies.isolated(w, _places(~everywhere)), plus).matrix
        return p.like(mixed.where(here, p.matrix))

    def gather(self, p: Params) -> Params:
        return self.inner.gather(p)

    def collect(self, p: Params) -> Params | None:
        return self.inner.collect(p)

    def await_leader(self) -> None:
        self.inner.await_leader()

    def _finite(self, p: Params) -> tuple[Tensor, Tensor]:
        """Return which replicas are finite: those here (rows, 1), and all (n,)."""
        here = p.matrix.isfinite().all(dim=1, keepdim=True)
        if self._alive is not None:
            here &= self._alive
        return here, self.inner.gather(Params(here, FLAG)).matrix.flatten()


def _places(flags: Tensor) -> list[int]:
    places: list[int] = flags.nonzero().flatten().tolist()
    return places
