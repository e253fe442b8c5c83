"""Put a module into training mode as a PyTorch loop does, and name the layers that stay in evaluation mode."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from types import FunctionType
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.modules.state import is_below, outermost
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.errors import KnobError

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


def check_modes(module: nn.Module, left: Sequence[str]) -> None:
    """Raise KnobError if a body would train in evaluation mode, undeclared, and acts otherwise in that mode.

    A pretrained body comes in that mode unasked. A frozen body, and a single layer such as a batch norm, are meant.
    """
    meant = declared(ModuleTraits, module).stays_in_evaluation
    undeclared = {at: layer for at, layer in module.named_modules() if at in left and not is_below(at, meant)}
    affected = {at: layer for at, layer in undeclared.items() if _has_two_modes(layer)}
    trained = [at for at, layer in undeclared.items() if at not in affected and _has_trained_parameters(layer)]
    if not (affected and trained):
        return
    kinds = Counter(type(layer).__name__ for layer in affected.values())
    counted = ", ".join(f"{count} {kind}" for kind, count in kinds.most_common())
    raise KnobError(
        "model",
        f"got {len(affected)} layer{'s' * (len(affected) > 1)} in evaluation mode ({counted}; the first is "
        f"{next(iter(affected))}), where dropout is off and running statistics stay; expected a call of model.train() "
        f"before the run, or model.stays_in_evaluation = {[*outermost([*undeclared])]} if that is meant",
    )


def _has_trained_parameters(layer: nn.Module) -> bool:
    return any(parameter.requires_grad for parameter in layer.parameters())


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
