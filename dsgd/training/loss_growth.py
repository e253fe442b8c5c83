"""Tell from the first and the latest mini-batch losses that a diverged run has exploded, without a repetition."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import numpy as np

from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers

if TYPE_CHECKING:
    from torch import Tensor

EXPLODED = 1e6  # times the first loss; a spike from which training recovers stays far below


class LossGrowth:
    """The losses (rows,) of the first step in this process, and those of the latest."""

    def __init__(self) -> None:
        self._losses: tuple[Tensor, Tensor] | None = None

    def note(self, loss: Tensor) -> None:
        """Take a step's losses. A GPU finds a divergence steps later, so there a row keeps its last finite one."""
        if loss.requires_grad:  # that of a custom gradient method may have a graph
            loss = loss.detach()
        if self._losses is None:
            self._losses = loss, loss
            return
        first, latest = self._losses
        if loss.is_cuda:
            loss = loss.where(loss < math.inf, latest)
        self._losses = first, loss

    def explosion(self, run: RunSpec, first_row: int = 0) -> str:
        """Return the evidence that the largest loss of a run's honest replicas has exploded; else ""."""
        if self._losses is None:
            return ""
        first, latest = (_largest(loss[first_row : first_row + run.n], run) for loss in self._losses)
        if latest > EXPLODED * max(abs(first), 1):
            return f"the mini-batch loss grew from {first:.3g} to {latest:.3g}"
        return ""


def _largest(loss: Tensor, run: RunSpec) -> float:
    return float(np.delete(loss.tolist(), modifiers.excluded(run)).max())
