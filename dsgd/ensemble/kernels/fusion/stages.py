"""Evaluate a stage of a CNN as one operation on a CPU: convolution, batch norm and ReLU if any, and max-pooling.

An evaluation needs neither the large images between these layers nor the indices of the maxima. So batch norm is
folded into the filters, and a few examples at a time are convolved and pooled while they are in the cache. Examples do
not interact within a stage, and all other layers see the whole batch. Tensors have the first axis of `layers`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import reduce
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from dsgd.ensemble.kernels.channels_last import ARGUMENTS, Sides
from dsgd.ensemble.kernels.fusion.layers import from_channels, joint_convolution

NUMBERS_IN_CACHE = 2**20  # of a convolution's outputs, per thread
LEAST_EXAMPLES = 4  # of a part, since each call of a convolution reorders its filters

STAGE_ENDS = {functional.max_pool2d, torch.max_pool2d}


class Stage:
    """A convolution of k replicas that waits for its pooling. The methods take the arguments of torch's functions.

    Args:
        numbers: The size of one replica's outputs of the convolution.
    """

    def __init__(
        self, numbers: int, input: Tensor, weight: Tensor, bias: Tensor | None = None, *ordered: Any, **named: Any
    ) -> None:
        self.numbers = numbers
        self.input = input
        self.weight = weight
        self.bias = bias
        self.options = dict(zip(ARGUMENTS["conv2d"][3:], ordered, strict=False)) | named
        self.rectifies = False
        # The module holds this until the pooling. It has no numbers, so a use that the survey did not see fails.
        self.placeholder = torch.empty(0, 0, 0, 0, device="meta")

    def normalize(
        self, mean: Tensor, variance: Tensor, weight: Tensor | None, bias: Tensor | None, eps: float, **_: Any
    ) -> None:
        """Fold batch norm by running statistics into the filters."""
        scale = (variance + eps).rsqrt()
        if weight is not None:
            scale = scale * weight
        centred = -mean if self.bias is None else self.bias - mean
        self.weight = self.weight * scale[..., None, None, None]
        self.bias = centred * scale if bias is None else centred * scale + bias

    def pool(self, *ordered: Any, **named: Any) -> Tensor:
        """Compute the stage, and return its outputs (k, B, C, H, W)."""
        k = max(len(one) for one in (self.input, self.weight, self.bias) if one is not None)
        images, convolve = joint_convolution(torch.conv2d, k, self.input, self.weight, self.bias, **self.options)
        count = math.ceil(k * self.numbers / (NUMBERS_IN_CACHE * torch.get_num_threads()))
        count = max(1, min(count, len(images) // LEAST_EXAMPLES))
        lowest = 0 if self.rectifies else -math.inf  # a ReLU commutes with max-pooling

        places: Sequence[Tensor] = ()
        for i, part in enumerate(images.tensor_split(count)):
            pooled = maxima(convolve(part), *ordered, **named)
            if not places:
                outputs = pooled.new_empty(len(images), *pooled.shape[2:], pooled.shape[1]).movedim(-1, 1)
                places = outputs.tensor_split(count)
            torch.clamp_min(pooled, lowest, out=places[i])
        return from_channels(k, outputs)


def maxima(
    images: Tensor,
    kernel_size: Sides,
    stride: Sides | None = None,
    padding: Sides = 0,
    dilation: Sides = 1,
    ceil_mode: bool = False,
    **_: Any,
) -> Tensor:
    """Return `max_pool2d` of images, which may be a view. Torch's own function always writes indices too."""
    sizes, steps = _both(kernel_size), _both(stride or kernel_size)
    if ceil_mode or _both(padding) != (0, 0) or _both(dilation) != (1, 1):
        return functional.max_pool2d(images, sizes, steps, _both(padding), _both(dilation), ceil_mode)
    for axis, size, step in zip((2, 3), sizes, steps, strict=True):
        images = reduce(torch.maximum, images.unfold(axis, size, step).unbind(-1))
    return images


def _both(sides: Sides) -> tuple[int, int]:
    return (sides[0], sides[-1]) if isinstance(sides, Sequence) else (sides, sides)
