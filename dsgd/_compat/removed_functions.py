"""Functions of earlier releases that dsgd itself no longer calls."""

from __future__ import annotations

from collections.abc import Callable
from operator import call as call_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy.typing as npt
    from torch import nn


def outputs_of(module: nn.Module, x: npt.NDArray[Any], call: Callable[..., Any] = call_module) -> tuple[int, ...] | str:
    """Return the shape of a module's outputs for the inputs x, or the name of their type if they are no tensor.

    The module keeps its state. `call(module, inputs)` computes the outputs.
    """
    import torch

    leaf = next(module.parameters(), torch.empty(0))
    modes = {layer: layer.training for layer in module.modules()}
    try:
        with torch.no_grad():
            outputs = call(module.eval(), torch.from_numpy(x).to(leaf.device, leaf.dtype, copy=True))
    finally:
        for layer, training in modes.items():
            layer.training = training
    return tuple(outputs.shape) if isinstance(outputs, torch.Tensor) else type(outputs).__name__
