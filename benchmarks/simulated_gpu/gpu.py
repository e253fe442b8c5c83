"""Run and count the operations on a simulated GPU."""

from __future__ import annotations

import sys
import weakref
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

from .graphs import Tape
from .labels import HOST, current_device, label, replaced, tensors_in
from .refusals import PRODUCTS, check_operation, is_layer, is_misaligned
from .shapes import uncomputed
from .tensor_cores import with_rounded_factors

WITHOUT_KERNEL = ("_unsafe_view", "set_", "resize_", "is_same_size", "sparse_compressed_tensor")
INDEXING = ("index", "index_put", "index_put_", "_index_put_impl_")
CHECKED_ON_HOST = ("_linalg_eigh", "_linalg_svd", "_linalg_check_errors")
READ_BY_HOST = {torch.Tag.data_dependent_output, torch.Tag.dynamic_output_shape}
NOT_CALLERS = str(Path(torch.__file__).parent), str(Path(__file__).parent)

_PINNED: weakref.WeakSet[Any] = weakref.WeakSet()


class Traits(NamedTuple):
    """An operation's name, and whether it launches a kernel, draws random numbers, and makes the host wait."""

    name: str
    launches: bool
    draws: bool
    waits: bool


@cache
def traits_of(func: Any) -> Traits:
    """Read an operation's tags once: comparing them takes longer than a small kernel."""
    name = func.overloadpacket.__name__
    is_view = func.is_view or torch.Tag.inplace_view in func.tags
    return Traits(
        name,
        launches=not (is_view or "empty" in name or name in WITHOUT_KERNEL),
        draws=torch.Tag.nondeterministic_seeded in func.tags,
        waits=name in CHECKED_ON_HOST or not READ_BY_HOST.isdisjoint(func.tags),
    )


class Gpu(TorchDispatchMode):
    """The GPU that a thread uses inside a `with` block. Without `numbers` it skips the arithmetic on large tensors.

    `launches` counts operations, and a graph as one. `moved` adds the bytes of their arguments and results. `waits`
    counts by line of code where the host waits. `live` and `peak` are allocated bytes, with the pools of graphs.
    `misaligned` counts by line of code the layers and products that get a misaligned tensor. After an `error` of CUDA,
    every operation raises it again.
    """

    def __init__(self, numbers: bool = True) -> None:
        super().__init__()  # type: ignore[no-untyped-call]  # torch is typed in part
        self.numbers, self.live = numbers, 0
        self.generator, self.sync_mode = torch.Generator(), 0
        self.tape: Tape | None = None
        self.error = ""
        self._storages: weakref.WeakSet[Any] = weakref.WeakSet()
        self.reset()

    def reset(self) -> None:
        """Count from now on."""
        self.launches, self.moved, self.peak = 0, 0, self.live
        self.waits: Counter[str] = Counter()
        self.misaligned: Counter[str] = Counter()

    def hold(self, owner: object, size: int) -> None:
        """Count bytes as allocated while their owner lives."""
        self.live += size
        self.peak = max(self.peak, self.live)
        weakref.finalize(owner, lambda: setattr(self, "live", self.live - size))

    def wait(self, why: str) -> None:
        """Count a wait of the host; raise RuntimeError where CUDA or torch would."""
        where = f"{why} in {_caller()}"
        if self.error:
            raise RuntimeError(self.error)
        if self.tape:
            raise RuntimeError(f"operation not permitted when stream is capturing: {where}")
        if self.sync_mode:
            raise RuntimeError(f"called a synchronizing CUDA operation: {where}")
        self.waits[where] += 1

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # else torch wraps every call for its compiler

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, launches, draws, waits = traits_of(func)
        kwargs = dict(kwargs or {})
        if name == "is_pinned":
            return args[0].untyped_storage() in _PINNED
        if name == "_pin_memory" or kwargs.pop("pin_memory", False):
            pinned = args[0].clone() if name == "_pin_memory" else func(*args, **kwargs)
            _PINNED.add(pinned.untyped_storage())
            return pinned
        given = tensors_in((*args, *kwargs.values()))
        here = [(tensor, tensor.get_device()) for tensor in given if tensor.is_cuda]
        target = kwargs.get("device") or (args[0].device if name == "copy_" else here[0][0].device if here else None)
        if target is None or not (here or target.type == "cuda"):
            return func(*args, **kwargs)
        index = HOST if target.type != "cuda" else current_device() if target.index is None else target.index
        if self.error and launches:
            raise RuntimeError(self.error)
        if launches or waits or len(given) > 1:  # a view of one tensor cannot fail
            self._check(name, waits, args, kwargs, given, index)
        if "device" in kwargs and index != HOST:
            kwargs["device"] = torch.device("cpu")
        with _on_host(here), self._drawing() if draws else nullcontext():
            if name == "sparse_compressed_tensor":  # it keeps its arguments, which must stay the host's
                args = (*(part.clone() for part in args[:3]), *args[3:])
            kernel = with_rounded_factors(func, args) if self.numbers and launches else func
            if name in INDEXING or not waits:  # the host reads the others' numbers, and raises an ordinary error
                kernel = partial(self._asserting, kernel)
            results = kernel(*args, **kwargs) if self.numbers or not launches else uncomputed(func, args, kwargs)
        outputs = tensors_in(results)
        if index != HOST:
            for tensor in outputs:
                self._adopt(tensor, index)
        if launches:
            self.launches += 1
            self.moved += _bytes_moved(func, name, given, outputs)
            if self.tape and self.numbers:
                self.tape.add(kernel, args, kwargs, results)
        return results

    def _asserting(self, kernel: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Call a kernel. If it refuses its numbers, such as an index out of range, the GPU is lost."""
        try:
            return kernel(*args, **kwargs)
        except IndexError, RuntimeError:
            # An error of shapes or types is raised here again. A card's host finds it before the launch.
            kernel(*replaced(args, Tensor, _harmless), **replaced(kwargs, Tensor, _harmless))
        self.error = "CUDA error: device-side assert triggered"
        raise RuntimeError(self.error)

    def _check(self, name: str, waits: bool, args: Any, kwargs: Any, given: list[Tensor], index: int) -> None:
        """Count what makes the host wait, and raise RuntimeError for what a card refuses, such as mixed devices."""
        if name in ("_to_copy", "copy_"):
            hosts = [tensor for tensor in given if not tensor.is_cuda]
            pinned = all(tensor.untyped_storage() in _PINNED for tensor in hosts)
            queued = pinned and (kwargs.get("non_blocking") or any(args[2:])) and not self.tape
            if (hosts or index == HOST) and not queued:
                self.wait("copy")
            return
        if (is_layer(name) or name in PRODUCTS) and any(map(is_misaligned, given)):
            self.misaligned[f"{name} in {_caller()}"] += 1
        if name in INDEXING:
            if any(one.dtype == torch.bool or not one.is_cuda for one in tensors_in(args[1])):
                self.wait(name)
            given = [args[0], *(one for one in tensors_in(args[1]) if one.is_cuda), *tensors_in(args[2:])]
        elif waits:
            self.wait(name)
        if len(devices := {one.device for one in given if one.is_cuda or one.dim()}) > 1:
            found = sorted(map(str, devices))
            raise RuntimeError(f"Expected all tensors to be on the same device, but {name} found {found}")
        try:
            check_operation(name, args)
        except RuntimeError as error:
            self.error = str(error) if str(error).startswith("CUDA error") else ""
            raise

    def _adopt(self, tensor: Tensor, index: int) -> None:
        if tensor.layout == torch.strided and (storage := tensor.untyped_storage()) not in self._storages:
            self._storages.add(storage)
            self.hold(storage, storage.nbytes())
            if self.tape:
                self.tape.allocated(tensor)
        label(tensor, index)

    @contextmanager
    def _drawing(self) -> Iterator[None]:
        """Draw from the GPU's own generator, and leave the CPU's as it is."""
        before = torch.get_rng_state()
        torch.set_rng_state(self.generator.get_state())
        try:
            yield
        finally:
            self.generator.set_state(torch.get_rng_state())
            torch.set_rng_state(before)


def _harmless(like: Tensor) -> Tensor:
    """Return numbers that no kernel refuses: indices of 0, and probabilities and conditions of 1."""
    return torch.full_like(like, like.is_floating_point() or like.dtype == torch.bool)


def _caller() -> str:
    """Return the file and line outside torch that has led to the present operation."""
    frame = sys._getframe()
    while frame.f_back and frame.f_code.co_filename.startswith(NOT_CALLERS):
        frame = frame.f_back
    return f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"


@contextmanager
def _on_host(tensors: list[tuple[Tensor, int]]) -> Iterator[None]:
    for tensor, _ in tensors:
        label(tensor, HOST)
    try:
        yield
    finally:
        for tensor, index in tensors:
            label(tensor, index)


def _bytes_moved(func: Any, name: str, given: list[Tensor], results: list[Tensor]) -> int:
    """Return the bytes read and written, if each argument is read once; of a table only the rows that are taken."""
    if name in ("index", "index_select", "copy_"):
        given = results
    elif name.startswith("new_") or name.endswith("_like"):
        given = []
    elif func._overloadname.endswith("out"):
        results = []
    return sum(tensor.nbytes for tensor in (*given, *results) if tensor.layout == torch.strided)
