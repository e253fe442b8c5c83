"""Linear, logistic and softmax regression: one linear layer, whose squared error and cross-entropy are convex."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, ClassVar, Literal

from dsgd.declarations import FIRST_VALUE
from dsgd.errors import bad_value

if TYPE_CHECKING:
    from torch import nn


@dataclass(frozen=True)
class Linear:
    """Linear, logistic or softmax regression: one linear layer W x + b on the flattened input, with a convex loss.

    - `bias`: add b
    - `init`: the initial weights: random, as torch draws them, or zeros
    - `outputs`: 1 gives two classes a single logit, with the logistic loss; by default each class has an output
    """

    reads_tokens: ClassVar[bool] = False

    bias: bool = field(default=True, kw_only=True, metadata={FIRST_VALUE: True})
    init: Literal["random", "zeros"] = field(default="random", kw_only=True, metadata={FIRST_VALUE: "random"})
    outputs: Literal[1] | None = field(default=None, kw_only=True, metadata={FIRST_VALUE: None})

    def __post_init__(self) -> None:
        if self.init not in ("random", "zeros"):
            raise bad_value("init", self.init, "one of random, zeros")
        if self.outputs not in (1, None):
            raise bad_value("outputs", self.outputs, "1 for two classes, or None for an output per class")

    @property
    def smooth(self) -> bool:
        return True

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from inputs (batch, *shape) to logits (batch, classes), or to one logit (batch, 1)."""
        from torch import nn

        layer = nn.Linear(math.prod(shape), self.outputs or classes, bias=self.bias)
        if self.init == "zeros":
            for leaf in layer.parameters():
                nn.init.zeros_(leaf)
        return nn.Sequential(nn.Flatten(), layer)
