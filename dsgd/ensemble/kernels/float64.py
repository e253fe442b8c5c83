"""Keep a user's code in float64 during a measurement, although it casts to float32 or creates float32 tensors.

Converting a module's parameters is not enough. Llama's norm casts its input to float32 and back, and at the learning
rates of fine-tuning that rounding is as large as the differences of gradients that the metrics measure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from functools import cache
from typing import Any

from dsgd.ensemble.modules.tensors import widened


def keeping_float64() -> AbstractContextManager[object]:
    """Return a context in which this thread's casts and new floating-point tensors give float64.

    It does not reach into TorchScript, compiled extensions or NumPy.
    """
    return _mode()()


@cache
def _mode() -> Any:
    """Return the class of the mode. A function creates it, because naming a model must not import torch."""
    import torch
    from torch import Tensor
    from torch.autograd.graph import get_gradient_edge
    from torch.overrides import TorchFunctionMode

    narrow = {torch.float32, torch.float16, torch.bfloat16, torch.complex64}
    wide = {torch.float64, torch.complex128}

    def dtypes_in(values: Iterable[Any]) -> Iterator[torch.dtype]:
        for value in values:
            if isinstance(value, Tensor):
                yield value.dtype
            elif type(value) in (list, tuple):
                yield from dtypes_in(value)

    def promote(value: Any) -> Any:
        if isinstance(value, Tensor):
            return value.to(widened(value.dtype)) if value.dtype in narrow else value
        if isinstance(value, torch.dtype):
            return widened(value) if value in narrow else value
        return type(value)(map(promote, value)) if type(value) in (list, tuple) else value

    class KeepFloat64(TorchFunctionMode):
        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs, name = kwargs or {}, getattr(func, "__name__", "")
            if func is Tensor.backward or func is torch.autograd.grad:
                return self.differentiate(func, args, kwargs)
            if name == "view":  # with a dtype it reinterprets the bits
                return func(*args, **kwargs)
            given = {*dtypes_in((*args, *kwargs.values()))}
            if given & wide:
                # Constants outside the module, such as a loss's class weights, are promoted where they meet float64.
                # A tensor that is written to must stay the same object.
                writes = name == "__setitem__" or name == "__set__" or (name[-1:] == "_" and name[-2:] != "__")
                args = (*args[:writes], *map(promote, args[writes:]))
                kwargs = {key: value if key == "out" else promote(value) for key, value in kwargs.items()}
            result = func(*args, **kwargs)
            # The result of a float32 tensor may be a view, through which the caller writes.
            if not isinstance(result, Tensor) or result.dtype not in narrow or given & narrow:
                return result
            if name in ("float", "half", "bfloat16", "cfloat", "type"):
                return args[0].to(result.device, widened(result.dtype), copy=result.dtype.itemsize == 2)
            # A new tensor is converted afterwards, so that random numbers and constants are those of training.
            return promote(result.detach()).requires_grad_() if kwargs.get("requires_grad") else promote(result)

        def differentiate(self, func: Any, args: Any, kwargs: dict[str, Any]) -> Any:
            """Take a scalar's backward pass inside the mode: checkpoints and custom functions run user code there.

            torch leaves a mode for the length of any call that has tensors as arguments, so this passes graph edges.
            """
            (loss, *more), inputs = (args, ()) if func is Tensor.backward else args
            unusual = more or any(kwargs.get(key) is not None for key in ("gradient", "grad_outputs", "inputs"))
            if unusual or not all(isinstance(one, Tensor) and one.requires_grad for one in (loss, *inputs)):
                return func(*args, **kwargs)
            root, *edges = map(get_gradient_edge, (loss, *inputs))
            ones, graph = [torch.ones_like(loss)], {key: kwargs[key] for key in ("retain_graph", "create_graph")}
            with self:
                if func is Tensor.backward:
                    return torch.autograd.backward([root], ones, **graph)
                found = torch.autograd.grad([root], edges, ones, allow_unused=True, **graph)
            if not kwargs.get("materialize_grads"):
                return found
            return tuple(torch.zeros_like(at) if one is None else one for one, at in zip(found, inputs, strict=True))

    return KeepFloat64
