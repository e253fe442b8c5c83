"""A script's model and optimizer as a rank's one replica: its tensors as rows, and its optimizer's step."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import reduce, wraps
from itertools import compress
from types import MethodType
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.errors import KnobError
from dsgd.optim.optimizers import AdamW, Sgd
from dsgd.parallel.optimizers import may_repeat_closure, needs_closure

LARGE = 2**16  # the numbers of a tensor that is worth a message of its own


def as_row(tensors: Sequence[Tensor], names: Sequence[str] = ()) -> Params:
    """Copy tensors into one row, in float32 at least: 16 bits would round small updates and corrections away."""
    layout = Layout(tuple(names or map(str, range(len(tensors)))), tuple(tuple(tensor.shape) for tensor in tensors))
    dtype = reduce(torch.promote_types, (tensor.dtype for tensor in tensors), torch.float32)
    row = new_matrix(1, tensors[0].new_empty((0, layout.d), dtype=dtype))
    for place, tensor in zip(layout.leaves(row[0]).values(), tensors, strict=True):
        place.copy_(tensor.detach().to_dense())
    return Params(row, layout)


def write(row: Params, tensors: Sequence[Tensor]) -> None:
    """Copy a row into the tensors that it was made of."""
    for tensor, part in zip(tensors, row.layout.leaves(row.matrix[0]).values(), strict=True):
        tensor.detach().copy_(part if tensor.is_complex() else part.real)  # one complex tensor makes the row so
    torch.clear_autocast_cache()


class Replica:
    """The parameters of a model that an optimizer trains; without an optimizer, all that are not frozen."""

    def __init__(self, model: nn.Module, optimizer: Optimizer | None) -> None:
        check_plain(model)
        self.model: nn.Module = model
        self.optimizer: Any = optimizer
        self.closure: Callable[[], Any] | None = None  # during a step, if the optimizer is to call it
        self.instead: Callable[[], None] | None = None  # during a step, if more than the optimizer's own is to be done
        self._loss: Any = None
        self.parameters = self._trained()
        names = {id(leaf): name for name, leaf in model.named_parameters()}
        if not self.parameters or not all(id(leaf) in names for leaf in self.parameters):
            raise KnobError("optimizer", "got no parameters, or some that the model lacks; expected the model's")
        if len({leaf.device for leaf in self.parameters}) > 1:
            raise KnobError("model", "got parameters on several devices; expected one device for each rank")
        self.names, self.device = [names[id(leaf)] for leaf in self.parameters], self.parameters[0].device

    def _trained(self) -> list[Tensor]:
        groups = self.optimizer.param_groups if self.optimizer else [{"params": self.model.parameters()}]
        listed = {id(leaf): leaf for group in groups for leaf in group["params"] if leaf.requires_grad}
        return [*listed.values()]  # a tied weight may be listed twice

    def has_changed(self) -> bool:
        """Return True if the optimizer now trains other parameters than at the beginning."""
        return [*map(id, self._trained())] != [*map(id, self.parameters)]

    @property
    def kind(self) -> Sgd | AdamW:
        """Return an optimizer of dsgd that suits the same algorithms: SGD with or without momentum, or neither."""
        if not isinstance(self.optimizer, torch.optim.SGD):
            return AdamW()
        return Sgd(max(group["momentum"] for group in self.optimizer.param_groups))

    @property
    def lr(self) -> float:
        """Return the largest learning rate of the optimizer's groups."""
        return max(float(group.get("lr") or 0.0) for group in self.optimizer.param_groups)

    def row(self) -> Params:
        """Return a copy of the parameters."""
        return as_row(self.parameters, self.names)

    @contextmanager
    def rows_in_place(self) -> Iterator[list[Tensor]]:
        """Yield rows whose changes are the parameters': each large tensor as it lies, and a copy of all others."""
        direct = [p.numel() >= LARGE and p.is_contiguous() and p.element_size() >= 4 for p in self.parameters]
        rows = [leaf.detach().view(1, -1) for leaf in compress(self.parameters, direct)]
        others = [leaf for leaf, lies in zip(self.parameters, direct, strict=True) if not lies]
        packed = [as_row(others)] if others else []
        yield [*rows, *(row.matrix for row in packed)]
        for row in packed:
            write(row, others)
        torch.clear_autocast_cache()

    def gradients(self) -> Params:
        """Return a copy of the gradients, with 0 where a parameter has none."""
        return as_row([torch.zeros_like(p) if p.grad is None else p.grad for p in self.parameters], self.names)

    def set_gradients(self, grads: Params, unused: Collection[int]) -> None:
        """Replace the gradients by an algorithm's. Parameters at `unused` keep none, so the optimizer skips them."""
        for k, (leaf, part) in enumerate(zip(self.parameters, grads.values(), strict=True)):
            if k not in unused:
                leaf.grad = torch.empty_like(leaf).copy_(part[0] if leaf.is_complex() else part[0].real)

    def own_step(self) -> None:
        """Take the optimizer's own step, with the script's closure if that is left to it."""
        if self.instead:
            self.instead()
        elif self.closure is None:
            self._step()
        else:
            self._loss = self._step(closure=self.closure)

    def skip_step(self) -> None:
        """Take no step. A closure is still called, since its owner expects that."""
        if self.closure is not None:
            self._loss = self.closure()

    @contextmanager
    def own_method(self) -> Iterator[None]:
        """Let `optimizer.step()` be the optimizer's own during the block."""
        intercepted, self.optimizer.step = self.optimizer.step, self._step
        try:
            yield
        finally:
            self.optimizer.step = intercepted

    def update(self, before: Params, grads: Params, in_float32: bool) -> Scaled:
        """Let the optimizer step from the parameters `before`, and return the change as a direction times -lr.

        16-bit weights round most of a small step away. `in_float32` keeps it, for a momentum that sums such steps.
        """
        with _widened(self.parameters) if in_float32 else nullcontext():
            self.own_step()
            change = self.row().matrix.sub_(before.matrix)
        if lr := self.lr:
            return Scaled(before.like(change.div_(-lr)), -lr)
        return Scaled(before.like(change), 1.0) if change.any() else Scaled(grads, 0.0)

    def intercept(self, step: Callable[[], None], reads_gradients: bool) -> None:
        """Make `optimizer.step()` call `step`, which may call `own_step`.

        Torch's hooks would not do: an algorithm stands around the optimizer's step, not before or behind it.

        An optimizer from elsewhere may call a closure twice, or at other weights, so it gets the closure. But if
        `step` possibly `reads_gradients`, the closure is called before, unless the optimizer cannot do without it.
        """
        optimizer = self.optimizer
        self._step = optimizer.step
        hands_on = needs_closure(optimizer) or (may_repeat_closure(optimizer) and not reads_gradients)

        @wraps(getattr(self._step, "__func__", self._step))  # a scheduler looks for its mark on the function
        def intercepted(_: Optimizer, closure: Callable[[], Any] | None = None) -> Any:
            if self.has_changed():
                remedy = 'gossip.close(), and a new Gossip with starts="own" unless the algorithm is centralized'
                raise KnobError("optimizer", f"got other parameters to train; expected {remedy}")
            closure = closure and torch.enable_grad()(lambda given=closure: given())
            self.closure, self._loss = (closure, None) if hands_on else (None, closure and closure())
            try:
                with torch.no_grad():
                    self._unscale()
                    step()
                return self._loss
            finally:
                self.closure = self.instead = self._loss = None  # they hold a mini-batch and its graph

        self._scales = getattr(optimizer, "_step_supports_amp_scaling", False)
        optimizer.step, optimizer._gossips = MethodType(intercepted, optimizer), True
        optimizer._step_supports_amp_scaling = True  # a GradScaler then skips no step, and leaves the gradients to us

    def release(self) -> None:
        """Give the optimizer its own step back."""
        optimizer = self.optimizer
        optimizer.step, optimizer._gossips, optimizer._step_supports_amp_scaling = self._step, False, self._scales

    def _unscale(self) -> None:
        """Do a GradScaler's work. Gradients that overflowed count as 0, since the neighbours need this step."""
        optimizer = self.optimizer
        if getattr(optimizer, "found_inf", None) is None:
            return
        overflowed, scale = bool(optimizer.found_inf), optimizer.grad_scale
        optimizer.found_inf = optimizer.grad_scale = None  # a fused optimizer would use them again
        for gradient in (leaf.grad for leaf in self.parameters if leaf.grad is not None):
            if overflowed:
                gradient.zero_()
            elif scale is not None:
                gradient.div_(scale)


@contextmanager
def _widened(parameters: Sequence[Tensor]) -> Iterator[None]:
    """Let 16-bit parameters and their gradients be float32 copies during the block, and then what they were."""
    narrow = [(leaf, leaf.data, leaf.grad) for leaf in parameters if leaf.element_size() < 4]
    try:
        for leaf, weights, gradient in narrow:
            leaf.grad = None  # torch wants a gradient of its parameter's dtype at all times
            leaf.data = weights.float()
            leaf.grad = None if gradient is None else gradient.float()
        yield
    finally:
        for leaf, weights, gradient in narrow:
            leaf.grad = None
            leaf.data = weights
            leaf.grad = gradient


def check_plain(model: nn.Module) -> None:
    """Refuse what is no module, has no weights yet, or contains a part that torch averages or shards."""
    if not isinstance(model, nn.Module):
        raise KnobError("model", f"got {type(model).__name__}; expected a torch module")
    for kind in {type(one) for one in model.modules()}:
        # `replicate` and `fully_shard` wrap nothing; they give the module a new class.
        replicated = any(base.__name__ == "DDP" and base.__module__.startswith("torch.") for base in kind.__mro__)
        if replicated or "DataParallel" in kind.__name__ or "FSDP" in kind.__name__:
            raise KnobError("model", "got one that DDP or FSDP averages already; expected the plain module")
    if any(map(nn.parameter.is_lazy, model.parameters())):
        raise KnobError("model", "got lazy layers without weights; expected a forward pass before")
