"""A small convolutional network (CNN) with average pooling, because max-pooling is not smooth."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from math import ceil
from typing import TYPE_CHECKING

from dsgd.errors import bad_value
from dsgd.models.activations import ACTIVATIONS, check_activation
from dsgd.models.shapes import check_image, check_positive

if TYPE_CHECKING:
    from torch import nn


@dataclass(frozen=True)
class Cnn:
    """A convolutional network for images, with average pooling after each layer and a linear output.

    Each layer is a 3 x 3 convolution, the activation and 2 x 2 average pooling, which halves height and width.

    - `channels`: the number of channels of each layer
    - `activation`: tanh, gelu, softplus or relu
    - `strided`: halve by a stride of 2 in place of the pooling: a quarter of the arithmetic
    """

    channels: tuple[int, ...] = (16, 32)
    activation: str = "tanh"
    strided: bool = False

    def __post_init__(self) -> None:
        check_positive("channels", self.channels)
        check_activation(self.activation)

    @property
    def smooth(self) -> bool:
        return not self.channels or ACTIVATIONS[self.activation].smooth

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, *shape) to logits (batch, classes).

        Raise ValueError for too small images.
        """
        from torch import nn

        channels, height, width = self._pooled(shape)
        layers: list[nn.Module] = []
        for into, out in pairwise((shape[0], *self.channels)):
            layers += [nn.Conv2d(into, out, 3, 2 if self.strided else 1, padding=1), ACTIVATIONS[self.activation]()]
            layers += [] if self.strided else [nn.AvgPool2d(2)]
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
