"""Notice which tensors a block writes to, and keep their numbers, without copying those that it only reads.

A tensor's version counter would not do: `weight.data += ...`, the usual way to change a weight, passes it by.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.modules.tensors import has_memory, meet, span

if TYPE_CHECKING:
    from torch import Tensor


@contextmanager
def numbers_before_writes(tensors: Mapping[str, Tensor]) -> Iterator[dict[str, Tensor]]:
    """Yield a dict that gets a copy of each of the tensors, by its name, before an operation first writes to it."""
    import torch

    before: dict[str, Tensor] = {}
    watched: dict[int, list[tuple[str, range]]] = {}
    for name, tensor in tensors.items():
        if has_memory(tensor):
            watched.setdefault(tensor.untyped_storage().data_ptr(), []).append((name, span(tensor)))

    def note(target: object) -> None:
        if isinstance(target, torch.Tensor) and has_memory(target):
            for name, place in watched.get(target.untyped_storage().data_ptr(), ()):
                if name not in before and meet(place, span(target)):
                    before[name] = tensors[name].clone()

    # A compiled layer would hide its operations, or be compiled for this block alone.
    eager: Any = torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else nullcontext()
    with eager, _watcher()(note):
        yield before


@cache
def _watcher() -> Any:
    """Return the mode that reports the tensors that operations write to. Naming a model must not import torch."""
    from torch._ops import OpOverload
    from torch.utils._python_dispatch import TorchDispatchMode

    class Watcher(TorchDispatchMode):
        supports_higher_order_operators = True

        def __init__(self, note: Callable[[object], None]) -> None:
            super().__init__()  # type: ignore[no-untyped-call]  # torch has no types here
            self.note = note

        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # skipping it would import it, which takes seconds

        def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            if isinstance(func, OpOverload) and func._schema.is_mutable:
                for place, argument in enumerate(func._schema.arguments):
                    if argument.alias_info is not None and argument.alias_info.is_write:
                        given = args[place] if place < len(args) else kwargs.get(argument.name)
                        for target in given if isinstance(given, list | tuple) else (given,):
                            self.note(target)
            return func(*args, **kwargs)

    return Watcher
