"""Batch normalisation (Ioffe & Szegedy 2015, arXiv 1502.03167) for inputs (batch, channels, ...).

Unlike torch's own layer it changes its running statistics only on request, `keeping`, so that metrics can differentiate
a module in training mode.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor, nn

EPS = 1e-5
MOMENTUM = 0.1  # weight of the newest statistics, as in torch


def batch_norm(channels: int) -> nn.Module:
    """Create a layer for inputs (batch, channels, ...)."""
    layer: nn.Module = batch_norm_class()(channels)
    return layer


def keeping(module: nn.Module) -> nn.Module:
    """Let these layers of a module update their running statistics in training mode; return the module."""
    for layer in module.modules():
        if isinstance(layer, batch_norm_class()):
            layer.keeps = True
    return module


def norm_layers(module: nn.Module) -> dict[str, nn.Module]:
    """Return the layers of torch and dsgd that can keep running statistics, by name."""
    from torch.nn.modules.batchnorm import _NormBase

    return {at: layer for at, layer in module.named_modules() if isinstance(layer, _NormBase | batch_norm_class())}


def running_statistics(module: nn.Module, moving: bool = False) -> tuple[str, ...]:
    """Return the names of the buffers of these layers; with `moving`, of those in training mode alone."""
    layers = {at: layer for at, layer in norm_layers(module).items() if layer.training or not moving}
    return tuple(f"{at}.{name}".lstrip(".") for at, layer in layers.items() for name, _ in layer.named_buffers())


def recalibrating(module: nn.Module) -> None:
    """Let the next pass replace the running statistics by those of its inputs."""
    for layer in norm_layers(module).values():
        setattr(layer.train(), "momentum", 1.0)  # noqa: B010  # a module's attributes have no types


@cache
def batch_norm_class() -> Any:
    """Return the layer's class. A function creates it, because naming a model must not import torch."""
    import torch
    from torch import nn

    class BatchNorm(nn.Module):
        running_mean: Tensor
        running_var: Tensor

        def __init__(self, channels: int) -> None:
            super().__init__()
            self.weight, self.bias = nn.Parameter(torch.ones(channels)), nn.Parameter(torch.zeros(channels))
            self.register_buffer("running_mean", torch.zeros(channels))
            self.register_buffer("running_var", torch.ones(channels))
            self.momentum, self.keeps = MOMENTUM, False

        def forward(self, x: Tensor) -> Tensor:
            mean, var = (self.running_mean, self.running_var) if self.keeps or not self.training else (None, None)
            return nn.functional.batch_norm(
                x, mean, var, self.weight, self.bias, self.training, momentum=self.momentum, eps=EPS
            )

    return BatchNorm
