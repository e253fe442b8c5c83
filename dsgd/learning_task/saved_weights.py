"""Put a run's saved model into a new module, with the frozen tensors of its record or of its sources."""

from __future__ import annotations

import math
import warnings
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.simplified_batch_norm import normalises
from dsgd.ensemble.modules.tensors import (
    as_real,
    close,
    differ,
    from_real,
    has_memory,
    saved_names,
    tensors_of,
    trained,
)
from dsgd.ensemble.modules.verdict import listed
from dsgd.ensemble.transfers import to_host
from dsgd.errors import InputError
from dsgd.models.weights import with_tied_names
from dsgd.storage.model_record import ModelRecord
from dsgd.storage.shards import DTYPES
from dsgd.storage.weight_files import STATISTICS, WeightFile, read_weight_file

if TYPE_CHECKING:
    from torch import Tensor, nn

MOST_FROZEN_BYTES = 4 * 2**20  # in one record, which every run of a sweep has
EXPORT = "for the run's own model, start from the file of safetensors.torch.save_model(result.model(), FILE)"
SKETCH_BLOCKS = 16
SAME_SKETCH = 1e-5  # relative; float32 and float64 runs, and other machines, round a mean differently


def frozen_tensors(module: nn.Module, changing: Collection[str]) -> dict[str, Tensor]:
    """Return the parameters and persistent buffers of a module, except those that training changes."""
    if normalises(module):  # its buffer holds the training inputs
        return {}
    names = saved_names(module) - {*changing}
    return {name: tensor for name, tensor in tensors_of(module).items() if name in names and has_memory(tensor)}


def split_by_size(frozen: Mapping[str, Tensor]) -> tuple[dict[str, Tensor], dict[str, list[float]]]:
    """Return the smallest tensors that fit into a record together, on the CPU, and sketches of the others."""
    small, sketches = {}, {}
    size = 0
    for name in sorted(frozen, key=lambda name: frozen[name].nbytes):
        numbers = as_real(frozen[name].detach())
        if str(numbers.dtype).removeprefix("torch.") not in DTYPES:
            continue
        size += numbers.nbytes
        if size <= MOST_FROZEN_BYTES:
            small[name] = to_host(numbers)
        else:
            sketches[name] = _sketch(numbers)
    return small, sketches


def _sketch(tensor: Tensor) -> list[float]:
    """Return the sum and the length of each block of a tensor. Unlike a hash, they tolerate rounding."""
    import torch

    numbers = []
    for block in as_real(tensor.detach()).flatten().tensor_split(SKETCH_BLOCKS):
        values = block.to(torch.float64, copy=True).nan_to_num_(0, 0, 0).clamp_(-1e100, 1e100)
        numbers += [values.sum(), values.norm()]
    return torch.stack(numbers).tolist()


def _has_sketch(tensor: Tensor, sketch: Sequence[float]) -> bool:
    return math.dist(_sketch(tensor), sketch) <= SAME_SKETCH * math.hypot(*sketch)


def in_types_of(module: nn.Module, numbers: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Convert saved real numbers to the types of the module's tensors, such as counters and complex weights."""
    converted = dict(numbers)
    for name, tensor in tensors_of(module).items():
        if name in numbers and numbers[name].is_floating_point():
            converted[name] = from_real(numbers[name], tensor.dtype)
    return converted


def assign(module: nn.Module, numbers: Mapping[str, Tensor]) -> None:
    """Give a module copies of these tensors. Its old ones are not written to, since other modules may share them."""
    converted = in_types_of(module, numbers)
    for name, tensor in tensors_of(module).items():
        if name in converted and differ(tensor, converted[name].to(tensor.device)):
            tensor.data = converted[name].to(tensor.device, copy=True)


def small_frozen(module: nn.Module, record: ModelRecord) -> dict[str, Tensor]:
    """Return the recorded frozen tensors whose names and shapes the module has."""
    tensors = tensors_of(module)
    known = {name: numbers for name, numbers in record.frozen.items() if name in tensors}
    return {name: numbers for name, numbers in known.items() if as_real(tensors[name]).shape == numbers.shape}


def large_frozen(module: nn.Module, record: ModelRecord, sources: Sequence[Path], run_name: str) -> dict[str, Tensor]:
    """Return the frozen tensors that were too large for a record, from the sources or else from the module itself.

    Raises:
        InputError: None of them has the values with which the run was trained. The message names the sources.
    """
    wanted = [name for name in tensors_of(module) if name in record.sketches]
    large: dict[str, Tensor] = {}
    for source in (*sources, None):
        if not wanted:
            break
        with suppress(OSError, ValueError):  # the next source may be intact
            offered = (
                tensors_of(module) if source is None else _tensors_in(read_weight_file(source, module=module), module)
            )
            for name in wanted:
                if name in offered and _has_sketch(offered[name], record.sketches[name]):
                    large[name] = offered[name].detach()
        wanted = [name for name in wanted if name not in large]
    if not wanted:
        return large

    remedy = "a model that is built with the same values"
    # A stored record, which has the seed, lists only the files that have held the tensors.
    if holders := (sources if record.seed is None else record.sources):
        remedy = f"the unchanged {' or '.join(dict.fromkeys(map(str, holders)))}, which held them; or {remedy}"
    elif record.seed is not None:
        remedy += f", with seed={record.seed} if they are random"
    got = f"{run_name} whose frozen {listed(wanted)} did not fit into its folder"
    raise InputError(f"model: got {got}; expected {remedy}")


def _tensors_in(file: WeightFile, module: nn.Module) -> dict[str, Tensor]:
    """Return the tensors that a run with this module has frozen if it began from the file."""
    numbers = file.leaves
    if file.has_replicas(tensors_of(module)) or file.record.frozen:
        averaged = file.as_plain_mean() if file.record.inferred else file
        numbers = {**file.record.frozen, **averaged.tensors()}
    return in_types_of(module, with_tied_names(module, numbers))


def recorded_state(
    module: nn.Module, file: WeightFile, replica: int | None, random: Collection[str]
) -> dict[str, Tensor]:
    """Return all tensors of a run's averaged model, or of a replica, for a module that starts from it."""
    record = _without_own_constants(module, file, random)
    frozen = small_frozen(module, record) | large_frozen(module, record, record.sources, str(file.path))
    if unused := sorted({*record.frozen, *record.sketches} - frozen.keys()):
        got = f"{file.path} with the frozen {listed(unused)}, for which the model has no tensor of that shape"
        warnings.warn(f"pretraining: got {got}; the model keeps its own", stacklevel=1)
    return in_types_of(module, frozen | file.tensors(replica))


def _without_own_constants(module: nn.Module, file: WeightFile, random: Collection[str]) -> ModelRecord:
    """Return the file's record without the constant buffers that the new model builds differently, such as a mask."""
    record = file.record
    saved = in_types_of(module, small_frozen(module, record))
    changed = set()
    for name, buffer in module.named_buffers():
        if name in random or name.endswith(STATISTICS) or not has_memory(buffer):
            continue
        if name in saved and not close(to_host(buffer), saved[name]):
            changed.add(name)
        if name in record.sketches and not _has_sketch(buffer, record.sketches[name]):
            changed.add(name)

    got = f"pretraining: got {file.path} with other values of the buffers"
    if loaded := sorted(changed & {*record.loaded} & saved_names(module)):
        remedy = "to keep the model's own, register them with persistent=False"
        warnings.warn(f"{got} {listed(loaded)}, and takes them, since that run loaded them; {remedy}", stacklevel=1)
    if own := sorted(changed - {*loaded}):
        warnings.warn(f"{got} {listed(own)}; the model keeps its own; {EXPORT}", stacklevel=1)
    frozen = {name: numbers for name, numbers in record.frozen.items() if name not in own}
    sketches = {name: sketch for name, sketch in record.sketches.items() if name not in own}
    return replace(record, frozen=frozen, sketches=sketches)


def inferred_state(
    module: nn.Module, file: WeightFile, replica: int | None, needed: Collection[str]
) -> dict[str, Tensor]:
    """Do the same for replicas without a record. `needed` are the tensors that the constructor cannot supply.

    Stored runs have begun from such files and have not saved their frozen tensors, so these must keep their values.
    """
    state = file.tensors(replica)
    frozen = state.keys() - _changing(module)
    if replica is None and frozen and not file.is_plain_mean():
        plain = file.as_plain_mean().tensors()
        state |= {name: plain[name] for name in frozen}
        _warn_of_no_record(file, f"the frozen {listed(sorted(frozen))} come from the mean of all honest replicas")

    missing = frozen_tensors(module, with_tied_names(module, state)).keys()
    if missing & {*needed}:
        state = _inherited(module, file, missing) | state
    elif missing and file.record.sources:
        _warn_of_no_record(file, f"the model keeps its {listed(sorted(missing))}, not {file.record.sources[0]}'s")
    return in_types_of(module, state)


def _changing(module: nn.Module) -> set[str]:
    """Return the trained parameters, and the running statistics of the layers in training mode."""
    statistics = {name for name, _ in module.named_buffers() if name.endswith(STATISTICS)}
    return {*trained(module), *(name for name in statistics if module.get_submodule(name.rpartition(".")[0]).training)}


def _inherited(module: nn.Module, file: WeightFile, names: Collection[str]) -> dict[str, Tensor]:
    """Return the frozen tensors of a run without a record from the files from which it began."""
    inherited: dict[str, Tensor] = {}
    for source in file.record.sources:
        if not file.began_from(source):
            wanted = f"the unchanged {source}, from which that run began"
            raise InputError(f"pretraining: got {file.path} without {listed(sorted(names))}; expected {wanted}")
        inherited = _tensors_in(read_weight_file(source, module=module), module) | inherited
    return {name: inherited[name] for name in names if name in inherited}


def _warn_of_no_record(file: WeightFile, consequence: str) -> None:
    warnings.warn(f"pretraining: got {file.path} without a model record, so {consequence}; {EXPORT}", stacklevel=1)
