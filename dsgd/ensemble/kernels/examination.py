"""Find out what a module changes and draws in training, by one pass on a few examples."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.kernels.arguments import Call
from dsgd.ensemble.kernels.batch_norm import batch_norm_class, keeping
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.module_copies import copied

if TYPE_CHECKING:
    from torch import Tensor, nn


@dataclass(frozen=True)
class Habits:
    """The names of the buffers that a module changes in training, and if it draws random numbers."""

    buffers: tuple[str, ...] = ()
    random: bool = False


def habits_of(module: nn.Module, x: Tensor | None, call: Call) -> Habits:
    """Return a module's habits, as one pass on the inputs x (B, ...) shows them; without x, those of its layers.

    A module that does not accept the inputs has none; the check of the run names the error.
    """
    if x is None or next(module.parameters(), x).is_meta:
        return Habits(running_statistics(module))
    import torch

    tried = keeping(copied(module))
    before = {name: buffer.clone() for name, buffer in tried.named_buffers()}
    with drawing(0, x.device), torch.no_grad():
        state = _generators(x)
        try:
            call(tried, x)
        except Exception:
            return Habits(running_statistics(module))
        drawn = any(not np.array_equal(one, other) for one, other in zip(state, _generators(x), strict=True))
    after = dict(tried.named_buffers())
    # One pass need not move running statistics: a block may be skipped, or start with weights of 0.
    kept = [name for name in running_statistics(module) if module.get_submodule(name.rpartition(".")[0]).training]
    changed = (name for name, buffer in before.items() if name in kept or differ(after[name], buffer))
    return Habits(tuple(changed), drawn)


def differ(one: Tensor, other: Tensor) -> bool:
    """True unless two buffers have the same numbers."""
    return not one.nan_to_num().equal(other.nan_to_num())


def _generators(like: Tensor) -> list[Any]:
    import torch

    numbers: Any = np.random.get_state()  # noqa: NPY002
    of_torch = [torch.get_rng_state(), *([torch.cuda.get_rng_state(like.device)] if like.is_cuda else [])]
    return [torch.cat(of_torch).numpy(), [*random.getstate()[1], random.getstate()[2]], [*numbers[1], numbers[2]]]


def running_statistics(module: nn.Module) -> tuple[str, ...]:
    from torch.nn.modules.batchnorm import _NormBase

    layers = [(at, layer) for at, layer in module.named_modules() if isinstance(layer, _NormBase | batch_norm_class())]
    return tuple(f"{at}.{name}".lstrip(".") for at, layer in layers for name, _ in layer.named_buffers())
