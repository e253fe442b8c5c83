"""Watch one plain pass of one replica, for what a fused pass on inputs of the same shape must know beforehand."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any
from weakref import ReferenceType, ref

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from dsgd.ensemble.kernels.fusion.layers import CONVOLUTIONS, MAX_POOLINGS, RELUS, Rule
from dsgd.ensemble.kernels.fusion.noise import draws
from dsgd.ensemble.kernels.fusion.sequences import RECURRENT, multi_head_attention
from dsgd.ensemble.kernels.fusion.stages import STAGE_ENDS

PER_TIME_STEP = 12  # operations of an LSTM, each with about as many numbers as its hidden state
PER_ATTENTION = 4  # tensors with a number for each pair of positions

# The names of elementwise functions from which a module builds layers of its own. `torch.compile` merges them.
FORMULAS = {
    *("add", "sub", "__rsub__", "mul", "div", "__rdiv__", "addcmul", "neg", "abs", "clamp", "where", "masked_fill"),
    *("pow", "square", "sqrt", "rsqrt", "exp", "log", "sin", "cos", "erf"),
}
CELLS = {torch.lstm_cell, torch.gru_cell}  # such formulas of the hidden state, their second tensor
READS = {Tensor.__bool__, Tensor.__int__, Tensor.__float__, Tensor.item, Tensor.tolist, Tensor.numpy}

# Functions that copy or not, by the layout. Each has the one that a block calls: the fused layout may have no view.
RESHAPES: dict[Rule, Rule] = {
    Tensor.view: Tensor.reshape,
    Tensor.view_as: Tensor.reshape_as,
    **{one: one for one in (Tensor.reshape, Tensor.reshape_as, Tensor.flatten, Tensor.contiguous)},
    **{one: one for one in (torch.reshape, torch.flatten)},
}


class Survey(TorchFunctionMode):
    """Notes what a pass computes while it is entered.

    Attributes:
        activations: The numbers in all new tensors.
        operations: The count of these tensors.
        in_formulas: The activations that `FORMULAS` and `CELLS` compute.
        reads_values: Python reads a tensor's value, which splits a compiled graph.
        channels: The output channels of the convolution with the largest outputs; 0 if there is none.
        filters: The most weights of a convolution; 0 if there is none.
        recurrent: The pass has a recurrent layer.
        lstm_state: The most numbers in the hidden state of one LSTM layer; 0 if there is none.
        forms: For each draw of noise in the shape of a tensor, one without memory that has the noise's strides.
        only_pooled: For each ReLU, True if max-pooling reads its outputs at once, and nothing else ever does.
        views: For each call of a function in `RESHAPES`, True if it returned a view, and False for a copy.
        stages: For each `conv2d`, the size of its outputs if it begins a `Stage`, else 0. Empty unless `finds_stages`.
    """

    def __init__(self, finds_stages: bool = False) -> None:
        super().__init__()
        self.finds_stages = finds_stages
        self.activations = 0
        self.operations = 0
        self.in_formulas = 0
        self.reads_values = False
        self.channels = 0
        self.filters = 0
        self.recurrent = False
        self.lstm_state = 0
        self.forms: list[Tensor] = []
        self.only_pooled: list[bool] = []
        self.views: list[bool] = []
        self.stages: list[int] = []
        self._largest_images = 0
        self._rectified: ReferenceType[Tensor] | None = None  # the last call's outputs, if it was a ReLU
        self._pooled: dict[int, ReferenceType[Tensor]] = {}  # by the number of their ReLU
        self._stage: list[tuple[Rule, ReferenceType[Tensor]]] = []  # the last calls and outputs, if they may be a stage
        self._skipped: list[tuple[int, ReferenceType[Tensor]]] = []  # what stages never compute, with their numbers

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func is functional.multi_head_attention_forward:
            with self:
                return multi_head_attention(*args, **kwargs)
        given = [*_tensors_in((*args, *kwargs.values()))]
        if draws(func, kwargs):
            self.forms.append(torch.empty_like(given[0], device="meta"))
        found = func(*args, **kwargs)
        self.reads_values |= func in READS
        if func in RESHAPES:
            self.views.append(share_memory(found, given[0]))
        self._note_sizes(func, given, found)
        self._note_relus(func, given, found)
        if self.finds_stages and func is not Tensor.dim:  # batch norm asks for that
            self._note_stages(func, given, kwargs, found)
        return found

    def _note_sizes(self, func: Any, given: list[Tensor], found: Any) -> None:
        if func in RECURRENT:
            outputs, states = found[:2]
            time_steps = outputs.shape[:-1].numel() // states.shape[1]
            self.recurrent = True
            if func is torch.lstm:
                self.lstm_state = max(self.lstm_state, states.shape[1:].numel())
            self.activations += PER_TIME_STEP * time_steps * states.numel()
            self.operations += PER_TIME_STEP * time_steps * len(states)
        elif func in CELLS:
            numbers = PER_TIME_STEP * given[1].numel()
            self.activations += numbers
            self.in_formulas += numbers
            self.operations += PER_TIME_STEP
        elif func is functional.scaled_dot_product_attention:
            self.activations += PER_ATTENTION * found.shape[:-1].numel() * given[1].shape[-2]
            self.operations += PER_ATTENTION
        elif func in CONVOLUTIONS:
            self.filters = max(self.filters, given[1].numel())
            if found.numel() > self._largest_images:
                self._largest_images = found.numel()
                self.channels = found.shape[1]
        if isinstance(found, Tensor) and not any(share_memory(found, one) for one in given):
            self.activations += found.numel()
            self.operations += 1
            if func.__name__ in FORMULAS:
                self.in_formulas += found.numel()

    def _note_relus(self, func: Any, given: list[Tensor], found: Any) -> None:
        for number, outputs in self._pooled.items():
            if any(_base_of(one) is outputs() for one in given):
                self.only_pooled[number] = False
        if func in MAX_POOLINGS and self._rectified and self._rectified() is given[0]:
            self.only_pooled[-1] = True
            self._pooled[len(self.only_pooled) - 1] = ref(_base_of(given[0]))
        self._rectified = None
        if func in RELUS:
            self.only_pooled.append(False)
            self._rectified = ref(found)

    def _note_stages(self, func: Any, given: list[Tensor], kwargs: dict[str, Any], found: Any) -> None:
        for number, outputs in self._skipped:
            if any(one is outputs() for one in given):
                self.stages[number] = 0

        calls, self._stage = self._stage, []
        if func is torch.conv2d:
            self.stages.append(0)
            if found.dim() == 4 and found.dtype == torch.float32:
                self._stage = [(func, ref(found))]
            return
        if not calls or not given or "input" in kwargs:
            return
        previous, outputs = calls[-1]
        if given[0] is not outputs():
            return

        folds = func is functional.batch_norm and previous is torch.conv2d and not kwargs["training"]
        if folds or func in RELUS:
            self._stage = [*calls, (func, ref(found))]
        elif func in STAGE_ENDS:
            self.stages[-1] = given[0].numel()
            self._skipped += [(len(self.stages) - 1, outputs) for _, outputs in calls]


def _tensors_in(values: Iterable[Any]) -> Iterator[Tensor]:
    for value in values:
        if isinstance(value, Tensor):
            yield value
        elif isinstance(value, list | tuple):
            yield from _tensors_in(value)


def share_memory(one: Tensor, other: Tensor) -> bool:
    """True if both are views of one tensor."""
    return _base_of(one) is _base_of(other)


def _base_of(tensor: Tensor) -> Tensor:
    return tensor if tensor._base is None else tensor._base
