"""The parameters that weight decay acts on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, Protocol

from dsgd.ensemble.params import Params, shared_mask

if TYPE_CHECKING:
    from torch import Tensor

Decay = Literal["all", "weights"]


class Decaying(Protocol):
    """An optimizer with weight decay."""

    @property
    def weight_decay(self) -> float: ...
    @property
    def decay(self) -> Decay: ...


def decay_mask(p: Params, optimizer: Decaying) -> tuple[Tensor, ...]:
    """Return the mask (1, d) of the parameters that decay, or nothing if there is no difference between them."""
    if optimizer.decay == "all" or not optimizer.weight_decay:
        return ()
    weights = frozenset(name for name, shape in zip(p.layout.names, p.layout.shapes, strict=True) if len(shape) > 1)
    return (shared_mask(p.layout, weights, p.matrix.device)[None],)


def decaying(w: Tensor, decays: Tensor | None = None) -> Tensor:
    """Return the parameters with 0 in place of those that do not decay."""
    return w if decays is None else w.where(decays, 0.0)
