"""Run a module's code under `torch.func.vmap` for a block of k replicas, with dsgd's own batching rules.

The code sees tensors of one replica's shape. A rule gets the tensors of all replicas, outside vmap. Ordinary autograd
records what the rules compute, so the backward pass needs no vmap.

Only this file uses functorch's private functions. The public way to a rule, `autograd.Function.vmap`, takes longer per
call than a small convolution of the whole block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from dsgd.ensemble.kernels.fusion.layers import LAYERS, LAYERS_WITH_PLACES, MAX_POOLINGS, RELUS, Rule, rectified_maxima
from dsgd.ensemble.kernels.fusion.noise import FACTORIES, NOISES, Streams, draws
from dsgd.ensemble.kernels.fusion.sequences import SEQUENCES, multi_head_attention
from dsgd.ensemble.kernels.fusion.stages import STAGE_ENDS, Stage
from dsgd.ensemble.kernels.fusion.survey import RESHAPES, Survey, share_memory
from dsgd.ensemble.kernels.row_gradients import Places

functorch: Any = torch._C._functorch
OTHER_COURSE = "a module that takes another branch than in its first pass"


@dataclass(frozen=True)
class LateRelu:
    """Stands for a ReLU's outputs on their way to max-pooling, which `rectified_maxima` takes first.

    It is no tensor, so a use that the survey did not see fails.
    """

    input: Tensor


class Block(TorchFunctionMode):
    """One pass of k replicas through a module. The rules hold while it is entered, within `run`.

    Args:
        k: The number of replicas. A single one gains only by stages.
        survey: That of a plain pass on inputs of the same shape.
        streams: The replicas' random numbers.
        places: Where layers may write the gradients of parameters.
    """

    def __init__(self, k: int, survey: Survey, streams: Streams, places: Places) -> None:
        super().__init__()
        self.k = k
        self.streams = streams
        self.places = places
        self.level = 0
        self._forms = iter(survey.forms)
        self._only_pooled = iter(survey.only_pooled)
        self._late: LateRelu | None = None
        self._stages = iter(survey.stages)
        self._stage: Stage | None = None
        self._views = iter(survey.views)
        self._read_only: list[tuple[Tensor, int]] = []  # each with its version

    def run(self, function: Callable[[], Tensor]) -> Tensor:
        """Call a function under vmap. It takes tensors in by `batched`, and hands them out by `stacked`."""
        self.level = functorch._vmap_increment_nesting(self.k, "error")
        try:
            found = function()
        finally:
            functorch._vmap_decrement_nesting()
        if any(tensor._version != version for tensor, version in self._read_only):
            raise NotImplementedError("an in-place change of a reshaped tensor")
        return found

    def batched(self, tensor: Tensor) -> Tensor:
        """Return a tensor (k, ...) as the module sees it. One of shape (1, ...) is the same for all replicas."""
        if len(tensor) == 1:
            return tensor.squeeze(0)
        return functorch._add_batch_dim(tensor, 0, self.level)

    def stacked(self, value: Any) -> Any:
        """Undo `batched` for a tensor or a sequence of tensors. Other values stay as they are."""
        if isinstance(value, Tensor):
            tensor, axis = functorch._unwrap_batched(value, self.level)
            if axis is None:
                return tensor.unsqueeze(0)
            return tensor.movedim(axis, 0) if axis else tensor
        if isinstance(value, list | tuple) and value and isinstance(value[0], Tensor):
            return [self.stacked(one) for one in value]
        return value

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if self._late:
            return self._pool_first(self._late, func, args, kwargs)
        if self._stage and func is not Tensor.dim:
            return self._continue_stage(self._stage, func, args, kwargs)
        if func not in HANDLERS:
            return func(*args, **kwargs)
        if functorch.current_level() != self.level:
            raise NotImplementedError("a transform of torch.func inside the module")
        return HANDLERS[func](self, func, *args, **kwargs)

    def _layer(self, func: Rule, /, *args: Any, **kwargs: Any) -> Any:
        given = *args, *kwargs.values()
        # A single replica has no batched tensors, but needs the rules too: they know where channels last is safe.
        if self.k > 1 and not any(isinstance(one, Tensor) and functorch.is_batchedtensor(one) for one in given):
            return func(*args, **kwargs)
        if func in LAYERS_WITH_PLACES:
            return self._apply(LAYERS_WITH_PLACES[func], (self.places, self.k), args, kwargs)
        return self._apply(LAYERS[func], (self.k,), args, kwargs)

    def _convolution(self, func: Rule, /, *args: Any, **kwargs: Any) -> Tensor:
        numbers = next(self._stages, 0)
        if not numbers:
            return self._layer(func, *args, **kwargs)
        self._stage = stage = self._outside_vmap(Stage, (numbers,), args, kwargs)
        return stage.placeholder

    def _continue_stage(self, stage: Stage, func: Rule, args: Any, kwargs: dict[str, Any]) -> Tensor:
        if not args or args[0] is not stage.placeholder:
            raise NotImplementedError(OTHER_COURSE)
        if func in STAGE_ENDS:
            self._stage = None
            return self._apply(stage.pool, (), args[1:], kwargs)
        if func in RELUS:
            next(self._only_pooled, False)
            stage.rectifies = True
        elif func is functional.batch_norm:
            self._outside_vmap(stage.normalize, (), args[1:], kwargs)
        else:
            raise NotImplementedError(OTHER_COURSE)
        return stage.placeholder

    def _sequence_layer(self, func: Rule, /, *args: Any, **kwargs: Any) -> Any:
        return self._apply(SEQUENCES[func], (self.k, self.streams), args, kwargs)

    def _multi_head_attention(self, func: Rule, /, *args: Any, **kwargs: Any) -> Any:
        with self:
            return multi_head_attention(*args, **kwargs)

    def _noise(self, func: Rule, /, input: Tensor, *args: Any, **kwargs: Any) -> Any:
        if not draws(func, kwargs):
            return input
        form = next(self._forms, None)
        if form is None or form.shape != input.shape:
            raise NotImplementedError(OTHER_COURSE)
        return self._apply(NOISES[func], (self.streams, form), (input, *args), kwargs)

    def _new_noise(self, func: Rule, /, *args: Any, **kwargs: Any) -> Any:
        return self._apply(FACTORIES[func], (self.streams,), args, kwargs)

    def _relu(self, func: Rule, /, input: Tensor, **kwargs: Any) -> Tensor | LateRelu:
        if not next(self._only_pooled, False):
            return func(input, **kwargs)
        self._late = LateRelu(input)
        return self._late

    def _pool_first(self, late: LateRelu, func: Rule, args: Any, kwargs: dict[str, Any]) -> Tensor:
        self._late = None
        if func not in MAX_POOLINGS or not (args[0] is late or args[0] is late.input):
            raise NotImplementedError(OTHER_COURSE)
        return self._apply(rectified_maxima, (func,), (late.input, *args[1:]), kwargs)

    def _reshape(self, func: Rule, /, input: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        """Allow `x.view(len(x), -1)` behind a convolution. A copy can stand for a view while nothing writes to them."""
        as_given = kwargs or any(isinstance(one, torch.dtype) for one in args)
        found = (func if as_given else RESHAPES[func])(input, *args, **kwargs)
        pair = _unwrapped(input), _unwrapped(found)
        if share_memory(*pair) != next(self._views, None):
            self._read_only += [(one, one._version) for one in pair]
        return found

    def _no_nested_tensors(self, func: Rule, /, *args: Any) -> bool:
        """Keep the evaluation of a `TransformerEncoder` with a padding mask on ordinary tensors."""
        return False

    def _float(self, func: Rule, /, tensor: Tensor) -> float:
        """Read a counter on which the replicas agree, as batch norm with `momentum=None` does."""
        if tensor.dim() == 0 and tensor.dtype == torch.int64:
            counts = set(_unwrapped(tensor).flatten().tolist())
            if len(counts) == 1:
                return float(counts.pop())
        return func(tensor)

    def _requires_grad(self, func: Rule, /, tensor: Tensor) -> bool:
        """Answer as in a plain pass. vmap says False, so a module would silently skip its hooks on gradients."""
        return _unwrapped(tensor).requires_grad

    def _apply(self, rule: Rule, first: tuple[Any, ...], args: Any, kwargs: dict[str, Any]) -> Any:
        """Return a rule's outputs as the module sees them."""
        found = self._outside_vmap(rule, first, args, kwargs)
        if isinstance(found, Tensor):
            return self.batched(found)
        return tuple(map(self.batched, found))

    def _outside_vmap(self, rule: Rule, first: tuple[Any, ...], args: Any, kwargs: dict[str, Any]) -> Any:
        """Call a rule outside vmap, with the arguments `first` and then those of torch's function."""
        layer = functorch.pop_dynamic_layer_stack()
        try:
            named = {name: self.stacked(value) for name, value in kwargs.items()}
            return rule(*first, *map(self.stacked, args), **named)
        finally:
            functorch.push_dynamic_layer_stack(layer)


def check_nothing_kept(layers: Iterable[nn.Module]) -> None:
    """Raise NotImplementedError if a pass has left one of vmap's tensors in a layer, where nothing could read it."""
    for layer in layers:
        for name, value in (*vars(layer).items(), *layer._buffers.items()):
            if type(value) is Tensor and functorch.is_batchedtensor(value):
                raise NotImplementedError(f"assigning a replica's values to the attribute {name}")


def _unwrapped(tensor: Tensor) -> Tensor:
    return functorch.get_unwrapped(tensor) if functorch.is_batchedtensor(tensor) else tensor


HANDLERS: dict[Rule, Rule] = {
    **dict.fromkeys(LAYERS | LAYERS_WITH_PLACES, Block._layer),
    **dict.fromkeys(SEQUENCES, Block._sequence_layer),
    **dict.fromkeys(NOISES, Block._noise),
    **dict.fromkeys(FACTORIES, Block._new_noise),
    **dict.fromkeys(RELUS, Block._relu),
    **dict.fromkeys(RESHAPES, Block._reshape),
    torch.conv2d: Block._convolution,
    functional.multi_head_attention_forward: Block._multi_head_attention,
    Tensor.__float__: Block._float,
    Tensor.requires_grad.__get__: Block._requires_grad,  # type: ignore[attr-defined]  # a descriptor, typed as a bool
}
if hasattr(torch, "_nested_tensor_from_mask_left_aligned"):
    HANDLERS[torch._nested_tensor_from_mask_left_aligned] = Block._no_nested_tensors
