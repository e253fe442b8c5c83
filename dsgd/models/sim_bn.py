"""A two-layer network with simplified batch normalisation over all training inputs, not only the mini-batch.

Source: Wen, Li & Ma 2023, arXiv 2307.11007, section 2, 2-MLP-Sim-BN.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.kernels.simplified_batch_norm import sim_bn
from dsgd.models.shapes import check_positive

if TYPE_CHECKING:
    from torch import nn


@dataclass(frozen=True)
class SimBn:
    """A two-layer ReLU network, normalised over all training inputs instead of the mini-batch.

    The output is W2 [gamma a / sqrt(mean_i a(x_i)^2)], a = relu(W1 x + b), x_i the task's training inputs. gamma starts
    at 1, the other parameters with torch's default. All replicas normalise by all training inputs, whatever their own
    share of them.

    - `width`: the number of hidden units
    """

    reads_tokens: ClassVar[bool] = False

    width: int = 40

    def __post_init__(self) -> None:
        check_positive("width", (self.width,))

    @property
    def smooth(self) -> bool:
        return False

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from inputs (batch, *shape) to outputs (batch, classes).

        `dsgd.learning_task.task.module_for` sets the training inputs for the normalisation; until then there is one, of
        ones.
        """
        return sim_bn(shape, self.width, classes)
