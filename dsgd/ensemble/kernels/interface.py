"""The interface of the kernels for many rows, and what they read of the network that chooses them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import cached_property
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Protocol, Self

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

    from dsgd.ensemble.kernels.arguments import Call
    from dsgd.ensemble.kernels.arithmetic import Arithmetic
    from dsgd.ensemble.kernels.criteria import Criterion, Targets
    from dsgd.ensemble.kernels.draws import Pass
    from dsgd.ensemble.kernels.fusion.survey import Survey
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.ensemble.modules.verdict import Fusion, Verdict
    from dsgd.ensemble.params import Layout, Params


class Kernels(Protocol):
    """Losses and gradients at rows `p` (rows, d) on x (rows, B, ...), y (rows, B), or with `shared` x (B, ...), y (B,).

    `logits` are (rows, B, classes). `loss_and_grad` returns the mean of the B losses, shape (rows,), or their sum with
    `weights` (rows, B), and its gradient (rows, d), a new tensor. Rows do not affect each other.
    """

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor: ...
    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]: ...


class Copies(defaultdict["torch.dtype", SimpleQueue[Any]]):
    """The copies of a module that no thread uses, by the type of their numbers, and the CUDA `graphs` of others.

    They are `spoiled` for threads once a pass has needed the process's generators of random numbers.
    `take_float64` says if module and loss work in float64; it is None until a measurement has tried that.
    `vmap_examples` says if vmap can take them over single examples; it is None until that has been tried.
    `surveys` are those of the passes so far, by the form of their inputs.
    """

    spoiled = False
    take_float64: bool | None = None
    vmap_examples: bool | None = None

    @cached_property
    def graphs(self) -> list[Any]:
        return []

    @cached_property
    def surveys(self) -> dict[object, Survey]:
        return {}


def queues() -> Copies:
    """Return room for the copies of a module."""
    return Copies(SimpleQueue)


class RowFunction(Protocol):
    """A module as a function of one row of parameters, which kernels compute for many rows.

    `Network` is one, and documents the members.
    """

    @property
    def module(self) -> nn.Module: ...
    @property
    def layout(self) -> Layout: ...
    @property
    def statistics_layout(self) -> Layout: ...
    @property
    def criterion(self) -> str | Criterion: ...
    @property
    def call(self) -> Call: ...
    @property
    def targets(self) -> Targets: ...
    @property
    def way(self) -> str: ...
    @property
    def random(self) -> bool: ...
    @property
    def arithmetic(self) -> Arithmetic: ...
    @property
    def during(self) -> Pass | None: ...
    @property
    def free(self) -> Copies: ...
    @property
    def compiled_for(self) -> set[tuple[int, ...]]: ...
    @property
    def real(self) -> RealModule | None: ...
    @property
    def verdict(self) -> Verdict | None: ...
    @property
    def fusion(self) -> Fusion: ...
    @property
    def pooled(self) -> bool: ...
    @property
    def evaluates(self) -> bool: ...
    @property
    def derives(self) -> bool: ...
    @property
    def constants(self) -> Mapping[str, Tensor]: ...
    @property
    def narrows(self) -> bool: ...
    def casts(self) -> AbstractContextManager[object]: ...
    def copy(self) -> nn.Module: ...
    def outputs(self, module: Callable[..., Any], x: Tensor) -> Tensor: ...
    def logits(self, row: Tensor, x: Tensor) -> Tensor: ...
    def losses(self, row: Tensor, x: Tensor, y: Tensor) -> Tensor: ...
    def criterion_of(self, outputs: Tensor, y: Tensor) -> Tensor: ...
    def detached(self) -> RowFunction: ...
    def with_module(self, module: nn.Module) -> Self: ...
