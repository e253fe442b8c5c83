"""Tell from the first and the latest mini-batch losses that a diverged run has exploded, without a repetition."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import numpy as np

from dsgd.training import modifiers
from dsgd.training.spec import RunSpec

if TYPE_CHECKING:
    from torch import Tensor

EXPLODED = 1e6  # times the first loss; a spike from which training recovers stays far below


class LossGrowth:
    """The losses (rows,) of the first step in this process, and those of the latest."""

    def __init__(self) -> None:
        self._losses: tuple[Tensor, Tensor] | None = None

    def note(self, loss: Tensor) -> None:
        """Take a step's losses. A GPU finds a divergence steps later, so there a row keeps its last finite one."""
        first, latest = self._losses or (loss, loss)
        self._losses = first, (loss.where(loss < math.inf, latest) if loss.is_cuda else loss)

    def explosion(self, run: RunSpec, first_row: int = 0) -> str:
        """Return the evidence that the largest loss of a run's honest replicas has exploded; else ""."""
        if self._losses is None:
            return ""
        own = (loss[first_row : first_row + run.n].tolist() for loss in self._losses)
        first, latest = (np.delete(losses, modifiers.excluded(run)).max() for losses in own)
        if latest > EXPLODED * max(abs(first), 1):
            return f"the mini-batch loss grew from {first:.3g} to {latest:.3g}"
        return ""
