"""A thread's own copy of a module, which takes the numbers of one replica after another."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cached_property, partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any, NamedTuple

from dsgd.ensemble.alignment import aligned, aligned_parts
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.arguments import naming_failures
from dsgd.ensemble.kernels.batch_norm import keeping
from dsgd.ensemble.kernels.channels_last import (
    check_norms,
    gains_by_channels_last,
    methods_for_cpu,
    prefers_channels_last,
)
from dsgd.ensemble.kernels.compilers import naming_missing_compiler
from dsgd.ensemble.kernels.criteria import Criterion
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.modules.state import ModuleState, widen
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn


LARGE_GRADIENT = 2**15  # numbers; smaller ones together take little memory, and a hook would cost more than their copy


class Slot(NamedTuple):
    """An entry in a layer's table of parameters or of buffers."""

    table: dict[str, Any]
    key: str

    @property
    def tensor(self) -> Tensor:
        return self.table[self.key]


class Worker:
    """A thread's own copy of a network's module, with the places where a replica's numbers go."""

    def __init__(self, network: RowFunction, row: Tensor, may_compile: bool = True) -> None:
        import torch

        self.layout, self.statistics_layout = network.layout, network.statistics_layout
        detached = network.detached()
        self.read, self.casts, self.module = detached.outputs, detached.casts, keeping(network.copy())
        if row.dtype == torch.float64:  # metrics compute in it; in float32 a module keeps the types that it has
            widen(self.module)
        self.for_gradients: Callable[..., Any] = self.module
        self.compiled = may_compile and network.arithmetic.compiled
        if self.compiled:  # with torch's own random numbers, so that all passes see the same masks
            self.for_gradients = torch.compile(self.module, dynamic=False, options={"fallback_random": True})
        leaves = dict(self.module.named_parameters())
        names = *self.layout.names, *self.statistics_layout.names
        self.parameters = [leaves[name] for name in names if name in leaves]
        self.buffers = [_place(self.module, name) for name in names if name not in leaves]
        # For the audit of a user's module
        self.start = ModuleState(self.module) if network.real and self.module.training else None
        self.checksums = self.start.checksums(names) if self.start else {}
        if self.start:
            self.start.restore(copies=True)
        self._addresses: list[int] = []
        verdict = network.verdict  # a user's module has none during its check
        allowed = verdict.channels_last if verdict else not network.real and prefers_channels_last(network.module)
        by_compiler = self.compiled and not row.is_cuda  # which chooses the order of memory itself
        self.channels_last = allowed and not by_compiler and gains_by_channels_last(network.module, row)
        self._methods = methods_for_cpu(self.module) if self.channels_last and not row.is_cuda else []
        self._untouched = (self.start or ModuleState(self.module)) if verdict and self.channels_last else None
        self._last_now = False

    def in_either_order[Done](self, whole_pass: Callable[[], Done]) -> Done:
        """Call a function that takes a replica and passes it through the module, with channels last if it has them.

        A `view` in a branch that the check did not reach fails with channels last. Then the function is called again in
        the usual order. The next pass does not remember that, so its numbers do not depend on the passes before it.
        """
        if not self.channels_last:
            return whole_pass()
        try:
            with self.with_channels_last():
                return whole_pass()
        except Exception as error:
            if is_fatal(error):
                raise
        if self._untouched:  # the pass may have left anything half done
            self._untouched.restore(copies=True)
        return whole_pass()

    @contextmanager
    def with_channels_last(self) -> Iterator[None]:
        """Use channels last during the block alone, so that the audit and derivatives find the module as it was."""
        self._last_now = True
        for layer, name, method in self._methods:
            vars(layer)[name] = method
        try:
            yield
        finally:
            self._last_now = False
            for layer, name, _ in self._methods:
                del vars(layer)[name]

    def outputs(self, x: Tensor, for_gradients: bool = False) -> Tensor:
        """Return the module's outputs. Raise KnobError naming the module and its error."""
        with naming_failures(self.module, x):
            return self.read(self.for_gradients if for_gradients else self.module, x)

    def take(self, row: Tensor, buffers: Tensor | None = None) -> None:
        """Put a replica's numbers into the module; without `buffers` it keeps those that it has."""
        import torch

        parts = aligned_parts(self.layout, row)
        if buffers is not None:
            parts += self.statistics_layout.leaves(buffers).values()
        filters_last = self._last_now and row.is_cuda
        for leaf, part in zip(self.parameters, parts, strict=False):
            order = torch.channels_last if filters_last and part.dim() == 4 else torch.preserve_format
            leaf.data = part.to(leaf.dtype, memory_format=order)
        for (owner, name), part in zip(self.buffers, parts[len(self.parameters) :], strict=False):
            buffer = getattr(owner, name)
            owner._buffers[name] = (part if buffer.is_floating_point() else part.round()).to(buffer.dtype, copy=True)
        if self.start:
            self._addresses = [leaf.data_ptr() for leaf in self.parameters]

    def typed(self, parts: dict[str, Tensor]) -> dict[str, Tensor]:
        """Return parts of some rows in the types that the module has for them. Buffers are contiguous copies."""
        import torch

        found = {}
        for name, part in parts.items():
            own = self._slots[name][0].tensor
            if isinstance(own, torch.nn.Parameter):
                found[name] = aligned(part).to(own.dtype)
            else:
                numbers = part if own.is_floating_point() else part.round()
                found[name] = numbers.to(own.dtype, copy=True, memory_format=torch.contiguous_format)
        return found

    @contextmanager
    def holding(self, tensors: dict[str, Tensor]) -> Iterator[None]:
        """Put other tensors in the place of parameters and buffers during the block, as `functional_call` does."""
        before = [(slot, slot.tensor) for name in tensors for slot in self._slots[name]]
        # A recurrent layer lists its weights, and makes a new list when it finds others.
        lists = [(vars(layer), dict(vars(layer))) for layer in self._recurrent]
        for name, tensor in tensors.items():
            for slot in self._slots[name]:
                slot.table[slot.key] = tensor
        try:
            yield
        finally:
            for slot, tensor in before:
                slot.table[slot.key] = tensor
            for attributes, old in lists:
                attributes.update({name: old[name] for name in ("_flat_weights", "_flat_weight_refs")})

    @cached_property
    def _slots(self) -> dict[str, list[Slot]]:
        """Return the places of each parameter and buffer by name. Tied weights have several."""
        by_tensor: dict[int, list[Slot]] = {}
        by_name = {}
        for path, layer in self.module.named_modules():
            for key, leaf in layer._parameters.items():
                by_tensor.setdefault(id(leaf), []).append(Slot(layer._parameters, key))
                by_name[f"{path}.{key}".lstrip(".")] = by_tensor[id(leaf)]
            for key in layer._buffers:
                by_name[f"{path}.{key}".lstrip(".")] = [Slot(layer._buffers, key)]
        return by_name

    @cached_property
    def _recurrent(self) -> list[nn.Module]:
        from torch import nn

        return [layer for layer in self.module.modules() if isinstance(layer, nn.RNNBase)]

    def differentiate(
        self, criterion: Criterion, into: Tensor, x: Tensor, y: Tensor, weights: Tensor | None = None
    ) -> Tensor:
        """Write the gradient of the replica that was taken into a row (d,), and return its loss."""
        import torch

        with torch.enable_grad(), naming_missing_compiler(x.is_cuda) if self.compiled else nullcontext():
            each = criterion(self.outputs(x, for_gradients=True), y)
            loss = each.mean() if weights is None else (each * weights).sum()
            if self._last_now and not x.is_cuda:
                check_norms(loss, self.parameters, len(x))
            places = [*self.layout.leaves(into).values()]
            with ExitStack() as hooks:
                for leaf, place in zip(self.parameters, places, strict=False):
                    if leaf.numel() >= LARGE_GRADIENT and leaf.requires_grad and not leaf.is_cuda:
                        hooks.enter_context(leaf.register_hook(partial(_moved_to, place)))
                with self.casts():
                    found = torch.autograd.grad(loss, self.parameters, allow_unused=True)
        for place, grad in zip_longest(places, found):  # buffers have no gradient
            if grad is None:
                place.zero_()
            elif grad.is_sparse or grad.is_cuda or grad.data_ptr() != place.data_ptr():
                place.copy_(grad.to_dense())
        return loss.detach()

    def check_parameters(self) -> None:
        """Raise KnobError if a pass of a user's module has put other numbers in the place of a parameter."""
        for name, leaf, address in zip(self.layout.names, self.parameters, self._addresses, strict=False):
            if leaf.data_ptr() != address and not leaf.is_cuda:  # cuDNN moves the weights of recurrent layers
                raise KnobError(
                    "model", f"got {name}, which a pass began to change after the check; expected plain=True"
                )

    def write_back(self, row: Tensor) -> None:
        """Keep what a training pass of a user's module has written to its parameters, which on a GPU are copies."""
        import torch

        if not (self.start and row.is_cuda):
            return
        places, numbers = [], []
        for place, leaf in zip(self.layout.leaves(row.data).values(), self.parameters, strict=False):
            if leaf.dtype != place.dtype:  # it would round the row
                continue
            if leaf.stride() == place.stride():
                places.append(place)
                numbers.append(leaf.data)
            else:  # one filter with channels last in the list would cost a launch for each of the others
                place.copy_(leaf.data)
        if places:
            torch._foreach_copy_(places, numbers)

    def release(self) -> None:
        """Forget the replica's numbers, whose matrix would else stay in memory."""
        import torch

        for leaf in self.parameters:
            leaf.data = torch.empty(0, dtype=leaf.dtype, device=leaf.device)

    def kept(self, like: Tensor) -> Tensor:
        """Return the present values of the buffers, (numbers,)."""
        import torch

        return torch.cat([getattr(owner, name).reshape(-1).to(like.dtype) for owner, name in self.buffers])


def _moved_to(place: Tensor, grad: Tensor | None) -> Tensor | None:
    """Put a gradient into its place in the row while it is in the cache, so that the next one reuses its memory."""
    fits = grad is not None and (grad.layout, grad.dtype) == (place.layout, place.dtype)
    return place.copy_(grad) if grad is not None and fits else None


def _place(module: nn.Module, name: str) -> tuple[nn.Module, str]:
    at, _, last = name.rpartition(".")
    return dict(module.named_modules())[at], last
