"""A small convolutional network (CNN), by default with average pooling, because max-pooling is not smooth."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from math import ceil
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.batch_norm import batch_norm
from dsgd.errors import bad_value
from dsgd.models.activations import ACTIVATIONS, check_activation
from dsgd.models.shapes import check_image, check_norm, check_positive

if TYPE_CHECKING:
    from torch import nn


@dataclass(frozen=True)
class Cnn:
    """A convolutional network for images, with pooling after each layer and a linear output.

    Each layer is a 3 x 3 convolution, the activation and 2 x 2 pooling, which halves height and width.

    - `channels`: the number of channels of each layer
    - `activation`: tanh, gelu, softplus or relu
    - `strided`: halve by a stride of 2 in place of the pooling: a quarter of the arithmetic
    - `norm`: none, or batch for batch normalisation after each convolution
    - `pooling`: average, or max, which comes before the activation
    """

    channels: tuple[int, ...] = (16, 32)
    activation: str = "tanh"
    strided: bool = False
    norm: str = field(default="none", kw_only=True)
    pooling: str = field(default="average", kw_only=True)

    def __post_init__(self) -> None:
        check_positive("channels", self.channels)
        check_activation(self.activation)
        check_norm(self.norm, ("none", "batch"))
        if self.pooling not in ("average", "max"):
            raise bad_value("pooling", self.pooling, "one of average, max")
        if self.strided and self.pooling == "max":
            raise bad_value("pooling", self.pooling, "its default with strided=true, which does not pool")

    @property
    def least_batch_size(self) -> int:
        """Return 2 with batch normalisation, which needs the spread of a mini-batch, else 1."""
        return 2 if self.norm == "batch" and self.channels else 1

    @property
    def smooth(self) -> bool:
        return not self.channels or (ACTIVATIONS[self.activation].smooth and self.pooling == "average")

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, *shape) to logits (batch, classes).

        Raise ValueError for too small images.
        """
        from torch import nn

        channels, height, width = self._pooled(shape)
        layers: list[nn.Module] = []
        for into, out in pairwise((shape[0], *self.channels)):
            layers.append(nn.Conv2d(into, out, 3, 2 if self.strided else 1, padding=1, bias=self.norm == "none"))
            if self.norm == "batch":
                layers.append(batch_norm(out))
            if self.pooling == "max":
                layers.append(nn.MaxPool2d(2))
            layers.append(ACTIVATIONS[self.activation]())
            if self.pooling == "average" and not self.strided:
                layers.append(nn.AvgPool2d(2))
        return nn.Sequential(*layers, nn.Flatten(), nn.Linear(channels * height * width, classes))

    def _pooled(self, shape: tuple[int, ...]) -> tuple[int, int, int]:
        """Return channels, height and width before the linear layer."""
        check_image(shape, "cnn")
        halvings = len(self.channels)
        height, width = shape[1] >> halvings, shape[2] >> halvings
        if self.strided:  # a stride rounds up, pooling down
            height, width = (ceil(side / 2**halvings) for side in shape[1:])
        if min(height, width) < 1:
            raise bad_value(
                "channels",
                list(self.channels),
                f"at most {min(shape[1:]).bit_length() - 1} of them for images of {shape[1]} x {shape[2]} pixels, "
                "which each halves",
            )
        return (shape[0], *self.channels)[-1], height, width
