"""Find out by trial passes how to call a user's module, and whether it returns logits or probabilities."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from dsgd.checks.trial_passes import MOST_PERTURBED
from dsgd.data_arrays.conversion.labels import SUM_TOLERANCE
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.arguments import Call, naming_failures, outputs_in
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.model_loss import LABELS
from dsgd.ensemble.kernels.module_copies import cpu_copy
from dsgd.ensemble.kernels.outputs import ModelOutputs
from dsgd.ensemble.modules.real import RealModule, refusing_gpu
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet

NOISE_SCALES = (0.1, 1.0, 10.0) * 16
SATURATED = 1e-6  # the distance from 0 and 1 that no logit reaches by chance


def inspect_outputs(data: DataSet, module: nn.Module, real: RealModule, may_be_ids: bool) -> ModelOutputs | None:
    """Return what the module does with two examples; None if it fails on them, which `check_fit` reports."""
    import torch

    leaf = next((one for one in module.parameters() if one.is_floating_point()), torch.empty(0))
    x = torch.from_numpy(data.train.x[:2]).to(leaf.device, leaf.dtype, copy=True)
    calls = [data.call(module)]
    if may_be_ids and not data.arguments and not (x % 1).any():
        calls.append(replace(calls[0], tokens=True))
    for call in calls:
        try:
            with drawing(0, x.device):
                outputs = real.evaluate(partial(_inspect, data, call), x)
                if not outputs.is_wrapped:
                    return outputs
                return replace(outputs, has_penalty=real.evaluate(partial(_has_penalty, call), x))
        except Exception as error:
            if is_fatal(error):
                raise
            # An id beyond the embedding says more than the refusal of floats.
            if call.tokens and isinstance(error, IndexError):
                return ModelOutputs(tokens=True)
    return None


def _inspect(data: DataSet, call: Call, module: nn.Module, x: Tensor) -> ModelOutputs:
    returned = call.returned(module, x)
    try:
        outputs = outputs_in(returned)
    except KnobError:
        call = replace(call, item=_fitting_item(data, call, returned, len(x)))
        if call.item is None:
            return ModelOutputs(call.tokens)
        outputs = returned[call.item]

    found = ModelOutputs(call.tokens, call.item, _is_single(data, outputs, len(x)), is_wrapped=returned is not outputs)
    if isinstance(returned, tuple | list):
        found = replace(found, others_are_none=sum(output is not None for output in returned) == 1)
    if data.targets == "numbers" and not 0 <= data.train.y.min() <= data.train.y.max() <= 1:
        return found
    outputs = call.layout(outputs, len(x)).float()
    binary = found.single or data.targets == "numbers"
    if outputs.max() <= 0 and not binary and _sum_to_one(outputs.exp()):
        return replace(found, kind="log_probabilities", normalized=True)
    if x.is_cuda and (outputs.max() <= 0 or _in_unit_interval(outputs)):
        module, x = on_cpu_if_possible(call, module, x)
    if outputs.max() <= 0 and binary and _always_probabilities(call, module, x, logarithms=True):
        return replace(found, kind="log_probabilities")
    if not _in_unit_interval(outputs) or not _always_probabilities(call, module, x):
        return found
    # Two untrained sigmoids are both near 0.5, and sum to 1 by chance.
    normalized = not binary and all(map(_sum_to_one, (outputs, *islice(_perturbed(call, module, x), 3))))
    module.train()
    if not _always_probabilities(call, module, x):
        return replace(found, changes_in_evaluation=True)
    return replace(found, kind="probabilities", normalized=normalized)


def _has_penalty(call: Call, module: nn.Module, x: Tensor) -> bool:
    """Return True if a training pass gives a scalar with a gradient, as in `return logits, penalty`."""
    import torch

    module.train()
    try:
        with naming_failures(module, x), torch.enable_grad():
            returned = call.returned(module, x)
    except KnobError:  # the module check reports it
        return False
    if isinstance(returned, Mapping):
        # A translator's decoder gets the labels as an input, and so returns the task's loss too.
        has_labels = any(argument.name == LABELS for argument in call.arguments)
        returned = [value for name, value in returned.items() if not (has_labels and name == "loss")]
    elif not isinstance(returned, tuple | list):  # an object with `logits`
        returned = [*getattr(returned, "__dict__", {}).values()]
    tensors = [value for value in returned if isinstance(value, torch.Tensor)]
    return any(tensor.numel() == 1 and tensor.requires_grad for tensor in tensors)


def on_cpu_if_possible(
    call: Callable[[nn.Module, Tensor], object], module: nn.Module, x: Tensor
) -> tuple[nn.Module, Tensor]:
    """Return CPU copies for passes with large weights or unknown labels, which may push an index out of range.

    A module that needs its GPU stays there, because the choice of its loss depends on these passes.
    """
    try:
        copy, inputs = cpu_copy(module), x.cpu()
        with naming_failures(copy, inputs), refusing_gpu():
            call(copy, inputs)
    except KnobError:
        return module, x
    return copy, inputs


def _always_probabilities(call: Call, module: nn.Module, x: Tensor, logarithms: bool = False) -> bool:
    """Return True if the outputs stay in [0, 1] at perturbed weights. An untrained logit may lie there by chance."""
    lowest = highest = 0.5
    for outputs in _perturbed(call, module, x):
        values = outputs.exp() if logarithms else outputs
        if not _in_unit_interval(values):
            return False
        lowest = min(lowest, float(values.min()))
        highest = max(highest, float(values.max()))
        if lowest < SATURATED and highest > 1 - SATURATED:
            break
    return True


def _perturbed(call: Call, module: nn.Module, x: Tensor) -> Iterator[Tensor]:
    """Yield the outputs at the weights plus noise of several scales, except for passes that fail or give NaN."""
    import torch

    generator = torch.Generator().manual_seed(0)
    *others, last = module.parameters()
    small = [last, *(leaf for leaf in others if leaf.numel() <= MOST_PERTURBED)]
    weights = {leaf: leaf.data for leaf in small if leaf.is_floating_point()}
    for scale in NOISE_SCALES:
        for leaf, initial in weights.items():
            noise = torch.randn(leaf.shape, generator=generator, device="cpu")
            leaf.data = initial + scale * noise.to(initial)
        try:
            with naming_failures(module, x):
                outputs = call(module, x).float()
        except KnobError:  # a module may refuse such weights, as torch's distributions do
            continue
        finally:
            for leaf, initial in weights.items():
                leaf.data = initial
        if not outputs.isnan().any():
            yield outputs


def _in_unit_interval(outputs: Tensor) -> bool:
    # A softmax may have a small constant added, for the sake of its logarithm.
    is_softmax = outputs.dim() > 1 and outputs.shape[-1] > 1 and _sum_to_one(outputs)
    return bool(outputs.min() >= 0 and (is_softmax or outputs.max() <= 1 + 1e-5))


def _sum_to_one(outputs: Tensor) -> bool:
    return bool(((outputs.sum(dim=-1) - 1).abs() < SUM_TOLERANCE).all())


def _is_single(data: DataSet, outputs: Tensor, examples: int) -> bool:
    """Return True if one output stands for the two classes."""
    labels = examples * math.prod(data.train.y.shape[1:])
    return data.targets != "numbers" and data.is_binary and outputs.numel() == labels


def _fitting_item(data: DataSet, call: Call, returned: Any, examples: int) -> int | str | None:
    """Return the index or key of the only tensor among several whose shape fits the labels; else None."""
    import torch

    if isinstance(returned, tuple | list):
        returned = dict(enumerate(returned))
    if not isinstance(returned, Mapping):
        return None
    positions = data.train.y.shape[1:] if data.targets == "positions" else ()
    wanted = (examples, *positions, data.outputs)
    tensors = {key: one for key, one in returned.items() if isinstance(one, torch.Tensor) and one.is_floating_point()}
    shapes = {key: call.layout(one, examples).shape for key, one in tensors.items()}
    fitting = [key for key in tensors if shapes[key] == wanted or _is_single(data, tensors[key], examples)]
    if not fitting and positions and data.open_classes:
        # Few texts have every token of the vocabulary. Hidden states may be wider too, but they follow the logits.
        wider = [key for key, shape in shapes.items() if shape[:-1] == wanted[:-1] and shape[-1] > data.outputs]
        if wider == [*tensors][:1]:
            fitting = wider
    return fitting[0] if len(fitting) == 1 else None
