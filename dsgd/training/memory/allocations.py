"""Record, in order, the memory that the tensors of this thread take and give back."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from dsgd.ensemble.allocator import LARGE, forget_freed
from dsgd.ensemble.heap import WORTH_RELEASING, release_freed_memory
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.modules.tensors import has_memory
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.threads import side_by_side

if TYPE_CHECKING:
    from torch import Tensor

Kind = Literal["allocator", "lasting", "passing"]

# A trial ends within seconds: after so many tensors, or when it has written its peak so many times and these bytes.
MOST_TENSORS, MOST_TURNOVER, MOST_WRITTEN = 10**5, 32, 2**30


class Change(NamedTuple):
    """The bytes that a tensor takes, or gives back if negative.

    They are of dsgd's "allocator", which keeps them for the next matrix, or else of the heap: "lasting" ones were taken
    before the recording began to be `repeating`, and "passing" ones since.
    """

    size: int
    kind: Kind


class Allocations:
    """The changes of memory so far. Taking more than `most` bytes at once, or too much work, raises an error."""

    def __init__(self, most: float) -> None:
        self.changes: list[Change] = []
        self.repeating, self.count = False, 0
        self._most, self._taken, self._peak, self._written = most, 0, 0, 0
        self._alive: dict[int, weakref.ref[Any]] = {}

    def note(self, tensor: Tensor, from_numpy: bool) -> None:
        """Count the memory of a tensor until its last view is gone, unless it is counted already."""
        storage = tensor.untyped_storage()
        key, size = id(storage), storage.nbytes()
        if key in self._alive:
            return
        kind: Kind = "allocator" if from_numpy and size >= LARGE else "passing" if self.repeating else "lasting"

        def give_back(_: object) -> None:
            self._alive.pop(key, None)
            self._taken -= size
            self.changes.append(Change(-size, kind))

        self._alive[key] = weakref.ref(storage, give_back)
        self._taken += size
        self._peak, self._written = max(self._peak, self._taken), self._written + size
        self.count += 1
        self.changes.append(Change(size, kind))
        if self._taken > self._most:
            raise MemoryError
        if self.count > MOST_TENSORS or self._written > MOST_WRITTEN + MOST_TURNOVER * self._peak:
            raise OverflowError("too many operations")

    def renew(self) -> None:
        """Allow as much work again."""
        self.count = self._written = 0

    def close(self) -> None:
        """Ignore the tensors that are freed from now on."""
        self._alive.clear()


@contextmanager
def harmless() -> Iterator[None]:
    """Run a trial in this thread alone. It leaves no warning, no change of a generator, and no memory for reuse."""
    import torch

    try:
        with (
            side_by_side(1),
            drawing(0, torch.device("cpu")),
            filtered_warnings("ignore"),
            # A compiled layer would hide its operations, or be compiled for the trial's shapes. The call itself
            # changes the whole process, so it comes under the lock that the blocks above hold.
            torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else nullcontext(),
        ):
            yield
    finally:
        forget_freed()
        release_freed_memory(WORTH_RELEASING)


@contextmanager
def recorded(allocations: Allocations) -> Iterator[None]:
    """Note the result of each operation in the block. Temporaries inside one stay unseen; convolutions give 0."""
    try:
        with _recorder()(allocations.note):
            yield
    finally:
        allocations.close()


def _tensors_in(value: object) -> Iterator[Tensor]:
    import torch

    if isinstance(value, list | tuple):
        for item in value:
            yield from _tensors_in(item)
    elif isinstance(value, torch.Tensor) and has_memory(value):
        yield value


@cache
def _recorder() -> Any:
    """Return the mode that reports new tensors. A function creates it, because naming it must not import torch."""
    import torch
    from torch.utils._python_dispatch import TorchDispatchMode

    class Recorder(TorchDispatchMode):
        supports_higher_order_operators = True

        def __init__(self, note: Callable[[Tensor, bool], None]) -> None:
            super().__init__()  # type: ignore[no-untyped-call]  # torch has no types here
            self.note = note

        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # skipping it would import it, which takes seconds

        def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            # Convolutions would take most of the time of a trial, which needs only the shapes of their results.
            if func is torch.ops.aten.convolution.default:
                empty = func(args[0][:0], *args[1:])
                result = empty.new_zeros(len(args[0]), *empty.shape[1:])
            elif func is torch.ops.aten.convolution_backward.default:
                wanted = zip((args[1].shape, args[2].shape, args[0].shape[1:2]), args[-1], strict=True)
                result = tuple(args[0].new_zeros(shape) if needed else None for shape, needed in wanted)
            else:
                result = func(*args, **(kwargs or {}))
            # `from_numpy` shows its new tensor as the argument of this operation.
            lifted = func is torch.ops.aten.lift_fresh.default
            given = () if lifted else _tensors_in((args, [*(kwargs or {}).values()]))
            known = {tensor.untyped_storage().data_ptr() for tensor in given}
            for tensor in _tensors_in(result):
                if tensor.untyped_storage().data_ptr() not in known:
                    self.note(tensor, lifted and tensor.dtype == torch.uint8)
            return result

    return Recorder
