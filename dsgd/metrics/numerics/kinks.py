"""Find the operations with kinks or jumps that a pass really runs on numbers that depend on the parameters."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from typing import Any

# torch's names of operations that are not C^4
KINKS = frozenset(
    (
        *("relu", "relu6", "leaky_relu", "prelu", "rrelu", "threshold", "elu", "celu", "selu"),
        *("hardtanh", "hardswish", "hardsigmoid", "hardshrink", "softshrink"),
        *(f"{kind}max_pool{axes}d" for kind in ("", "adaptive_", "fractional_") for axes in (1, 2, 3)),
        *("max", "min", "amax", "amin", "aminmax", "maximum", "minimum", "fmax", "fmin", "cummax", "cummin"),
        *("argmax", "argmin", "topk", "sort", "median", "kthvalue", "gt", "ge", "lt", "le"),
        *("abs", "sign", "sgn", "heaviside", "round", "floor", "ceil", "trunc", "frac", "remainder", "fmod"),
        *("huber_loss", "smooth_l1_loss", "multi_margin_loss", "multilabel_margin_loss", "grid_sampler_2d"),
    )
)
CLAMPS = frozenset(("clamp", "clamp_min", "clamp_max"))
VARIANTS = ("_with_indices", "_with_noise", "_kernel", "_forward")  # ends of the names of torch's inner forms


@contextmanager
def noting_kinks() -> Iterator[list[str]]:
    """Yield a list that gets the name of each such operation of the block once, such as relu or max_pool2d."""
    import torch

    found: list[str] = []
    # A compiled layer would hide its operations, or be compiled for this block alone.
    eager: Any = torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else nullcontext()
    with eager, _tracer()(found):
        yield found


def _kink_of(operation: Any, args: Any, kwargs: Any) -> str | None:
    """Return the name of an operation if it has a kink in the parameters."""
    import torch

    name: str = operation.name().partition("::")[2].partition(".")[0].strip("_")
    for variant in VARIANTS:
        name = name.removesuffix(variant)
    # The formulas of derivatives compare and clamp too. A checkpoint repeats its forward pass with gradients enabled.
    differentiating = torch._C._current_graph_task_id() >= 0 and not torch.is_grad_enabled()
    if differentiating or not any(isinstance(one, torch.Tensor) and one.requires_grad for one in args):
        return None
    if name in CLAMPS:  # most clamps guard a division or a logarithm, as in `normalize`, and never act
        before = args[0].detach()
        return None if getattr(torch, name)(before, *args[1:], **kwargs).equal(before) else "clamp"
    if name == "linalg_vector_norm" and len(args) > 1 and args[1] in (1, torch.inf):
        return "abs"
    return name if name in KINKS else None


@cache
def _tracer() -> Any:
    """Return the class of the mode that notes kinks. A function creates it: naming a metric must not import torch."""
    from torch._ops import OpOverload
    from torch.utils._python_dispatch import TorchDispatchMode

    class Tracer(TorchDispatchMode):
        supports_higher_order_operators = True

        def __init__(self, found: list[str]) -> None:
            super().__init__()  # type: ignore[no-untyped-call]  # torch has no types here
            self.found = found

        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # skipping it would import it, which takes seconds

        def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            name = _kink_of(func, args, kwargs) if isinstance(func, OpOverload) else None
            if name and name not in self.found:
                self.found.append(name)
            return func(*args, **kwargs)

    return Tracer
