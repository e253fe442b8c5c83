"""Load a model's initial weights from a safetensors file, because unpickling a torch checkpoint can run code."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.ensemble.kernels import trained
from dsgd.ensemble.torch_files import torch_file_problem
from dsgd.errors import InputError

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from torch import Tensor, nn


def load_weights(model: nn.Module, path: Path) -> None:
    """Copy the state dict in the file into `model`.

    Raises:
        FileNotFoundError: The file does not exist.
        ValueError: It belongs to another model, or has parameters that are not finite.
    """
    load_leaves(model, read_state_dict(path), path)


def load_leaves(model: nn.Module, given: Mapping[str, Tensor], path: Path) -> None:
    """Copy a state dict, read from `path`, into `model`. Frozen parameters and fixed buffers may be missing in it."""
    given = with_tied_names(model, given)
    needed = trained(model)
    expected = {name: leaf for name, leaf in model.state_dict().items() if name in given or name in needed}
    if misfits := _misfits(expected, given):
        has_replicas = any(given[name].dim() > leaf.dim() for name, leaf in expected.items() if name in given)
        hint = ", or pretraining=saved for the replicas of a run" if has_replicas else ""
        raise InputError(
            f"{path}: got the weights of another model: {'; '.join(misfits)}; expected a file that "
            f"safetensors.torch.save_model wrote from a model of the same settings{hint}"
        )
    # The model may be on the meta device, where its parameters have no values.
    spoilt = [name for name, leaf in needed.items() if not given[name].to(leaf.dtype).isfinite().all()]
    if spoilt:
        raise InputError(
            f"{path}: got NaN or infinite numbers in {len(spoilt)} of the model's parameters, the first {spoilt[0]}; "
            "expected weights that were saved while they were finite"
        )
    model.load_state_dict(given, strict=False)


def with_tied_names(model: nn.Module, given: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return a state dict with each tied tensor under all its names in `model`. A file may have any one of them."""
    own = model.state_dict(keep_vars=True)
    by_tensor = {id(leaf): given[name] for name, leaf in own.items() if name in given}
    tied = {name: by_tensor[id(leaf)] for name, leaf in own.items() if id(leaf) in by_tensor}
    return tied | dict(given)


def read_state_dict(path: Path) -> dict[str, Tensor]:
    """Read a safetensors file. Raise FileNotFoundError if it is missing, and InputError for another format."""
    from safetensors import SafetensorError
    from safetensors.torch import load_file

    if (path / "config.yaml").is_file():
        raise InputError(
            f"{path}: got a run's folder; expected a state dict, or pretraining=saved for that run's model"
        )
    if not path.is_file():
        raise FileNotFoundError(f"{path}: no such file; expected a safetensors state dict, or leave weights out")
    if problem := torch_file_problem(path):
        raise InputError(f"{path}: {problem}")
    try:
        return load_file(path)
    except SafetensorError as error:
        raise InputError(
            f"{path}: got a file that is not safetensors ({error}); expected a state dict that "
            "safetensors.torch.save_model wrote"
        ) from error


def _misfits(expected: Mapping[str, Tensor], given: Mapping[str, Tensor]) -> list[str]:
    """Describe the names that are missing or unknown, or have another shape or dtype."""
    missing = [name for name in expected if name not in given]
    unknown = [name for name in given if name not in expected]
    reshaped = [
        f"{name} {tuple(given[name].shape)} instead of {tuple(leaf.shape)}"
        for name, leaf in expected.items()
        if name in given and given[name].shape != leaf.shape
    ]
    retyped = [
        f"{name} {given[name].dtype} instead of {leaf.dtype}"
        for name, leaf in expected.items()
        if name in given and given[name].is_floating_point() != leaf.is_floating_point()
    ]
    kinds = {"missing": missing, "unknown": unknown, "of another shape": reshaped, "of another type": retyped}
    return [f"{len(names)} {kind}, the first {names[0]}" for kind, names in kinds.items() if names]
