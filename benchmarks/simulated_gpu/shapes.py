"""Results of the right shapes without arithmetic or memory, for runs that are too large for this machine."""

from __future__ import annotations

import mmap
from typing import Any

import torch
from torch import Tensor

from .labels import replaced, tensors_in

SMALL = 2**14  # numbers; operations on smaller tensors are computed, since they may be indices or flags
NO_RESERVE = 0x4000  # Linux's MAP_NORESERVE
_KNOWN: dict[str, Any] = {}


def uncomputed(operation: Any, args: Any, kwargs: Any) -> Any:
    """Return an operation's results; those of large tensors are 0, or True."""
    if all(tensor.numel() <= SMALL for tensor in tensors_in((args, kwargs))):
        return operation(*args, **kwargs)
    if operation is torch.ops.aten.equal.default:  # the replicas of a real run differ
        return False
    if operation._schema.is_mutable:
        return kwargs.get("out", args[0]) if operation._schema.returns else None
    key = repr((operation, replaced((args, kwargs), Tensor, lambda t: (t.shape, t.stride(), t.dtype))))
    if key not in _KNOWN:
        args, kwargs = replaced((args, kwargs), Tensor, _on_meta)
        _KNOWN[key] = operation(*args, **kwargs | ({"device": "meta"} if "device" in kwargs else {}))
    return replaced(_KNOWN[key], Tensor, _untouched)


def _on_meta(like: Tensor) -> Tensor:
    return torch.empty_strided(like.shape, like.stride(), dtype=like.dtype, device="meta")


def _untouched(like: Tensor) -> Tensor:
    if like.numel() <= SMALL:
        return torch.full_like(like, like.dtype == torch.bool, device="cpu")
    pages = mmap.mmap(-1, like.untyped_storage().nbytes(), mmap.MAP_PRIVATE | NO_RESERVE)
    return torch.frombuffer(pages, dtype=like.dtype).as_strided_(like.shape, like.stride())
