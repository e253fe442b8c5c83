"""Keep the convolutions that a GPU may take with channels last away from oneDNN, where some would corrupt memory."""

from __future__ import annotations

from functools import partial
from typing import Any

from torch import Tensor
from torch.utils._pytree import tree_map_only

from dsgd.ensemble.kernels.channels_last import is_ordinary

WEIGHT_INDEX = {"convolution": 1, "convolution_backward": 2}


def safe_kernel(operation: Any, args: Any) -> Any:
    """Return the operation, or for an unsafe convolution its form in float64, which oneDNN lacks."""
    index = WEIGHT_INDEX.get(operation.overloadpacket.__name__)
    if index is None:
        return operation
    weight, _, stride, padding, dilation, _, _, groups, *_ = args[index:]
    if weight.dim() != 4 or is_ordinary(weight.shape, stride, padding, dilation, groups):
        return operation
    return partial(_in_float64, operation)


def _in_float64(operation: Any, *args: Any) -> Any:
    results = operation(*tree_map_only(Tensor, Tensor.double, args))
    return tree_map_only(Tensor, lambda result: result.to(args[0].dtype), results)
