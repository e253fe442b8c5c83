"""Put a module into training mode as a PyTorch loop does, and name the layers that stay in evaluation mode."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Sequence
from types import FunctionType
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.modules.state import is_below, outermost
from dsgd.ensemble.modules.traits import ModuleTraits

if TYPE_CHECKING:
    from torch import nn


def start_training(module: nn.Module) -> tuple[str, ...]:
    """Call `train()`, which may do work, and return the layers that then go back to evaluation mode.

    Those are the layers that the user put into it. A module that is in evaluation mode as a whole, as pretrained ones
    come, can name them only in `stays_in_evaluation`.
    """
    layers, meant = dict(module.named_modules()), declared(ModuleTraits, module).stays_in_evaluation
    left = {at for at, layer in layers.items() if not layer.training and (module.training or is_below(at, meant))}
    module.train()
    back = tuple(at for at, layer in layers.items() if layer.training and at in left)
    modes = {at: layer.training and at not in left for at, layer in layers.items()}
    for at, layer in layers.items():  # from the top down, since `train` sets all below
        if layer.training != modes[at]:
            layer.train(modes[at])
    return back


def in_evaluation(module: nn.Module) -> tuple[str, ...]:
    """Return the outermost layers that are in evaluation mode with all their own."""
    layers = module.named_modules()
    return outermost([at for at, layer in layers if at and not any(each.training for each in layer.modules())])


def warn_of_evaluation(module: nn.Module, left: Sequence[str]) -> None:
    """Warn of the layers `left` in evaluation mode that act otherwise in it, unless they are declared to stay."""
    meant = declared(ModuleTraits, module).stays_in_evaluation
    layers = {at: layer for at, layer in module.named_modules() if at in left and not is_below(at, meant)}
    layers = {at: layer for at, layer in layers.items() if _has_two_modes(layer)}
    if layers:
        kinds = Counter(type(layer).__name__ for layer in layers.values())
        counted = ", ".join(f"{count} {kind}" for kind, count in kinds.most_common())
        warnings.warn(
            f"model: got {len(layers)} layer{'s' * (len(layers) > 1)} in evaluation mode ({counted}; the first is "
            f"{next(iter(layers))}), where dropout is off and running statistics stay; call model.train() to train "
            "them, or name them in model.stays_in_evaluation",
            stacklevel=2,
        )


def _has_two_modes(layer: nn.Module) -> bool:
    """True if a layer computes otherwise in training."""
    from torch import nn
    from torch.nn.modules.batchnorm import _NormBase
    from torch.nn.modules.dropout import _DropoutNd

    if isinstance(layer, _NormBase):
        return layer.track_running_stats
    if isinstance(layer, _DropoutNd):
        return layer.p > 0
    if isinstance(layer, nn.RNNBase | nn.MultiheadAttention):
        return layer.dropout > 0
    forward = vars(type(layer)).get("forward")
    leaf = next(layer.children(), None) is None  # a block reads its mode mostly to choose a checkpoint or a cache
    reads_mode = isinstance(forward, FunctionType) and "training" in forward.__code__.co_names
    return leaf and (reads_mode or type(layer).train is not nn.Module.train)
