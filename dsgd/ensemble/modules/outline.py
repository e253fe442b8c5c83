"""Describe what a module computes with beside its trained weights, so that a later module can be compared with it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from inspect import isroutine
from typing import TYPE_CHECKING

from dsgd.ensemble.modules.tensors import as_real, has_memory, saved_names, tensors_of

if TYPE_CHECKING:
    from torch import nn

Outline = dict[str, str | float]

SAMPLED = 1024  # numbers per tensor


def outline_of(module: nn.Module) -> Outline:
    """Return torch's layers and other layers' plain attributes as texts, and a checksum of each untrained tensor."""
    outline: Outline = {}
    for path, layer in module.named_modules():
        if is_torch_layer(layer):
            outline[path] = f"{type(layer).__name__}({layer.extra_repr()})"
            continue
        for name, value in vars(layer).items():
            if name.startswith("_") or name in ("training", "device"):
                continue
            if isinstance(value, int | float | str) or isroutine(value):
                outline[f"{path}.{name}".lstrip(".")] = str(getattr(value, "__name__", value))[:100]

    persistent = saved_names(module)
    for name, tensor in tensors_of(module).items():
        if name in persistent and has_memory(tensor) and not tensor.requires_grad:
            values = as_real(tensor).flatten()
            sample = values[:: 1 + len(values) // SAMPLED].cpu().double().nan_to_num(0, 0, 0)
            outline[name] = float(sample.cumsum(0).abs().mean())  # which depends on signs and order
    return outline


def is_torch_layer(layer: nn.Module) -> bool:
    return type(layer).__module__.startswith("torch.nn.")


def texts_of(outline: Outline) -> Outline:
    """Return an outline without its checksums."""
    return {name: value for name, value in outline.items() if isinstance(value, str)}


def differences(recorded: Mapping[str, object], present: Outline) -> list[str]:
    """Return a phrase for each entry that both outlines have, with different values."""
    found = []
    for name, value in present.items():
        before = recorded.get(name, value)
        if isinstance(value, float) and isinstance(before, float):
            if not math.isclose(value, before, rel_tol=1e-4):
                found.append(f"the frozen {name} has other values")
        elif value != before:
            found.append(f"{name} is {value} instead of {before}")
    return found
