"""Derivatives of any order through modules that torch.func cannot enter, or whose fast kernels have only the first.

torch.func refuses recurrent layers, checkpoints, branches on numbers and most custom functions. `differentiable` hides
a module from it: vmap becomes a loop, and each derivative is one more pass with ordinary autograd.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.alignment import aligned
from dsgd.ensemble.modules.tensors import as_real
from dsgd.ensemble.process_state import PROCESS_STATE

if TYPE_CHECKING:
    from torch import Tensor, nn

# From a row (d,), inputs and cotangents: the leaves that hold the row's numbers, and tensors that depend on them
Computed = tuple[Sequence["Tensor"], tuple["Tensor", ...]]
Graph = Callable[..., AbstractContextManager[Computed]]


def differentiable(graph: Graph, row: Tensor, x: Tensor) -> Tensor:
    """Return the one output of `graph(row, x)` as a function of the row, for autograd, `grad`, `jacrev` and `vmap`."""
    outputs: Tensor = _function().apply(graph, row, x)[0]
    return outputs


def check_differentiable(gradient: Tensor) -> None:
    """Raise NotImplementedError if a gradient has passed a function that is marked `once_differentiable`.

    torch cuts the graph there, and only `backward()` reports it. `autograd.grad` would silently drop those terms.
    """
    waiting, seen = [gradient.grad_fn], set[object]()
    while waiting:
        if (node := waiting.pop()) is not None and node not in seen:
            if node.name() == "torch::autograd::Error":
                raise NotImplementedError("a custom function is marked once_differentiable")
            seen.add(node)
            waiting += [earlier for earlier, _ in node.next_functions]


@contextmanager
def _pulled_back(
    graph: Graph, count: int, row: Tensor, x: Tensor, *vectors: Tensor, create_graph: bool = False
) -> Iterator[Computed]:
    """The graph of another one's derivatives, by the row and by its `count` vectors; the others are its cotangents."""
    import torch

    # Only a derivative that is differentiated again gets a graph: a backward pass through NumPy could not make one.
    graph = partial(graph, create_graph=True) if count else graph
    with graph(row, x, *vectors[:count]) as (leaves, outputs):
        if count:
            check_differentiable(outputs[0])
        inputs = [*leaves, *vectors[:count]]
        # Through the cotangents this sum has a graph, even where all outputs are constant.
        total = sum((one * vector).sum() for one, vector in zip(outputs, vectors[count:], strict=True))
        found = torch.autograd.grad(total, inputs, create_graph=create_graph, materialize_grads=True)  # type: ignore[arg-type]
        by_row = torch.cat([aligned(as_real(one)).reshape(-1).to(row.dtype) for one in found[: len(leaves)]])
        yield leaves, (by_row, *found[len(leaves) :])


@contextmanager
def _with_saving_hooks() -> Iterator[None]:
    """Allow the hooks that checkpoints use. torch.func forbids them even inside a function that hides from it."""
    from torch._C import _autograd as engine

    refusal = engine._saved_tensors_hooks_get_disabled_error_message()
    engine._saved_tensors_hooks_enable()
    try:
        yield
    finally:
        if refusal is not None:
            engine._saved_tensors_hooks_disable(refusal)


@cache
def _function() -> Any:
    """Return the autograd function of a graph. A function creates it, because naming a model must not import torch."""
    import torch

    class Opaque(torch.autograd.Function):
        @staticmethod
        def forward(graph: Graph, row: Tensor, x: Tensor, *vectors: Tensor) -> tuple[Tensor, ...]:
            leaves = (vector.detach().requires_grad_() for vector in vectors)
            with torch.enable_grad(), _with_saving_hooks(), graph(row.detach(), x.detach(), *leaves) as (_, outputs):
                return tuple(one.detach().clone() for one in outputs)

        @staticmethod
        def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Any) -> None:
            ctx.graph = inputs[0]
            ctx.save_for_backward(*inputs[1:])

        @staticmethod
        def backward(ctx: Any, *cotangents: Tensor) -> tuple[Tensor | None, ...]:
            row, x, *vectors = ctx.saved_tensors
            pulled = partial(_pulled_back, ctx.graph, len(vectors))
            by_row, *by_vectors = _function().apply(pulled, row, x, *vectors, *cotangents)
            return None, by_row, None, *by_vectors

        @staticmethod
        def vmap(info: Any, axes: tuple[int | None, ...], graph: Graph, *tensors: Tensor) -> tuple[Any, ...]:
            def one(i: int) -> Any:
                pairs = zip(tensors, axes[1:], strict=True)
                return _function().apply(
                    graph, *(each if axis is None else each.select(axis, i) for each, axis in pairs)
                )

            outputs = tuple(map(torch.stack, zip(*map(one, range(info.batch_size)), strict=True)))
            return outputs, (0,) * len(outputs)

    return Opaque


@contextmanager
def differentiable_in_evaluation(module: nn.Module) -> Iterator[None]:
    """Turn cuDNN off if the module has a recurrent layer in evaluation mode, whose backward pass cuDNN refuses."""
    from torch import nn
    from torch.backends import cudnn

    with ExitStack() as undo:
        if any(isinstance(layer, nn.RNNBase) and not layer.training for layer in module.modules()):
            undo.enter_context(PROCESS_STATE)
            undo.callback(setattr, cudnn, "enabled", cudnn.enabled)
            cudnn.enabled = False
        yield


@contextmanager
def twice_differentiable(module: nn.Module) -> Iterator[None]:
    """Let the block avoid kernels without a true second derivative: fused attention, weight norm, cuDNN's RNNs."""
    from unittest.mock import patch

    import torch
    from torch.backends import cudnn, mha
    from torch.nn.attention import SDPBackend, sdpa_kernel
    from torch.utils.checkpoint import CheckpointFunction

    def at_once(function: Callable[..., Any], _: bool, *inputs: Any) -> Any:
        return function(*inputs)

    def weight_norm(direction: Tensor, length: Tensor, dim: int = 0) -> Tensor:
        return direction * (length / torch.norm_except_dim(direction, 2, dim))

    # torch has no switch for checkpoints and weight norm. A reentrant checkpoint hides its parameters from all but
    # `backward()`, and the second derivative of the fused weight norm takes the norm for a constant.
    changes: list[tuple[Any, str, Any]] = []
    for owner in (torch, sys.modules.get("torch.nn.utils.weight_norm")):
        if hasattr(owner, "_weight_norm"):
            changes.append((owner, "_weight_norm", weight_norm))
    if any(isinstance(layer, torch.nn.RNNBase) for layer in module.modules()):
        changes.append((cudnn, "enabled", False))  # without it, torch convolves one example at a time
    with PROCESS_STATE, sdpa_kernel(SDPBackend.MATH), ExitStack() as undo:
        undo.callback(mha.set_fastpath_enabled, mha.get_fastpath_enabled())
        mha.set_fastpath_enabled(False)
        # `apply` is inherited. Assigning it back would bind it to this class for all subclasses.
        undo.enter_context(patch.object(CheckpointFunction, "apply", at_once))
        for owner, name, value in changes:
            undo.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, value)
        yield
