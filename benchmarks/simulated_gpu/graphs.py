"""A CUDA graph: it repeats operations on the memory that they had, and none of the Python between them."""

from __future__ import annotations

import weakref
from typing import Any

import torch
from torch import Tensor

from .labels import replaced, tensors_in


class Address:
    """The place of a tensor. Like a pointer, it does not keep the memory."""

    def __init__(self, tensor: Tensor) -> None:
        self.storage, self.size = weakref.ref(tensor.untyped_storage()), tensor.untyped_storage().nbytes()
        self.dtype, self.geometry = tensor.dtype, (tensor.storage_offset(), tensor.shape, tensor.stride())


class Tape:
    """The operations that were captured."""

    def __init__(self) -> None:
        self.operations: list[tuple[Any, Any]] = []
        self.pool: dict[int, Any] = {}  # references to the memory that was allocated in the capture

    def allocated(self, tensor: Tensor) -> None:
        reference = weakref.ref(tensor.untyped_storage())
        self.pool[id(reference)] = reference

    def add(self, operation: Any, args: Any, kwargs: Any, results: Any) -> None:
        """Record a launch. Numbers on the host become constants."""
        called = replaced((args, kwargs, results), Tensor, lambda t: Address(t) if t.is_cuda else t.clone())
        self.operations.append((operation, called))

    def play(self) -> None:
        """Repeat the operations. Raise RuntimeError if one reads memory that has been freed."""
        scratch: dict[int, Any] = {}

        def at(address: Address) -> Tensor:
            storage = address.storage()
            if storage is None:
                if id(address.storage) not in self.pool:
                    raise RuntimeError("a CUDA graph uses a tensor that was freed after the capture")
                storage = scratch.setdefault(id(address.storage), torch.UntypedStorage(address.size))
            return torch.empty(0, dtype=address.dtype).set_(storage, *address.geometry)

        for operation, called in self.operations:
            args, kwargs, results = replaced(called, Address, at)
            for place, result in zip(tensors_in(results), tensors_in(operation(*args, **kwargs)), strict=True):
                place.copy_(result)
