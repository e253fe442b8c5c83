"""Restore the module's order of stored parameters, since a safetensors file sorts them by name."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.models import MODELS
from dsgd.recording.checkpoints import generations
from dsgd.recording.identity import recorded_identity
from dsgd.storage.files import json_in
from dsgd.training.task import module_for

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.models import Model
    from dsgd.training.run import Run

PARAMETER_NAMES = "parameter_names"  # in the summary
TRIAL_SHAPES = ((3, 32, 32), (8,))  # an image, and features or tokens


def in_order(leaves: Mapping[str, Tensor], names: Sequence[str]) -> dict[str, Tensor]:
    """Return the tensors in the order of `names`, followed by those that are not named."""
    return {name: leaves[name] for name in (*names, *leaves) if name in leaves}


def parameter_names(path: Path, summary: Mapping[str, Any], run: Run | None) -> list[str]:
    """Return the names of a folder's tensors in the module's order; empty if unknown."""
    if isinstance(names := summary.get(PARAMETER_NAMES), list):
        return [str(name) for name in names]

    # Folders of dsgd 0.4 and earlier tell the order only indirectly.
    if run and type(run.model) in MODELS.values() and type(run.model).__module__.startswith("dsgd."):
        return _built_in_names(run.model)
    names = []
    for checkpoint in generations(path)[-1:]:
        with suppress(OSError, ValueError, KeyError, TypeError):
            names += map(str, json_in(checkpoint / "state.json")["layout"]["names"])
    with suppress(OSError, ValueError):
        if identity := recorded_identity(path):
            parts = identity.parts.get("model", {})
            names += [name for name in parts if parts.get(f"{name}.requires_grad") == "True"]
            names += [name for name in parts if f"{name}.shape" in parts]
    if run and not names:
        return _custom_names(run)
    return names


def _built_in_names(model: Model) -> list[str]:
    """Return the names of a built-in model. They do not depend on the data, which stay unread."""
    import torch

    for shape in TRIAL_SHAPES:
        with suppress(ValueError, RuntimeError), torch.device("meta"):
            return _names_in(model.build(shape, 2))
    return []


def _custom_names(run: Run) -> list[str]:
    """Return the names of a custom model, which is built for its data; empty if these are not here."""
    import torch

    with suppress(ValueError, OSError, RuntimeError), torch.random.fork_rng(devices=[]):
        return _names_in(module_for(run.model, run.task.data.load()))
    return []


def _names_in(module: nn.Module) -> list[str]:
    return [name for name, _ in (*module.named_parameters(), *module.named_buffers())]
