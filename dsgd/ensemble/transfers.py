"""Copy numbers between the host and a GPU through pinned memory, which the GPU reads and writes by itself."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import torch
    from torch import Tensor

BLOCK = 2**26  # bytes at a time; pinned memory is scarce, and torch never returns it


def to_device(numbers: Any, device: torch.device, dtype: torch.dtype | None = None) -> Tensor:
    """Return an array or a list as a tensor on a device. For up to `BLOCK` bytes the host does not wait for the GPU."""
    import torch

    tensor = torch.as_tensor(numbers, dtype=dtype)
    if device.type != "cuda" or tensor.nbytes > BLOCK:
        return tensor.to(device)
    return tensor.pin_memory().to(device, non_blocking=True)


def to_host(tensor: Tensor) -> Tensor:
    """Return a tensor on the CPU; that of a GPU is copied a block at a time."""
    import torch

    if not tensor.is_cuda:
        return tensor
    size = BLOCK // tensor.element_size()
    whole = torch.empty(tensor.shape, dtype=tensor.dtype)
    pinned = torch.empty(min(size, tensor.numel()), dtype=tensor.dtype, pin_memory=True)
    for place, block in zip(whole.view(-1).split(size), tensor.reshape(-1).split(size), strict=True):
        place.copy_(pinned[: len(block)].copy_(block))
    return whole


def column_blocks(rows: int, like: Tensor) -> Iterator[slice]:
    """Yield ranges of the columns of `like` (..., d) in which so many rows have at most `BLOCK` bytes."""
    width = max(1, BLOCK // (rows * like.element_size()))
    return (slice(start, start + width) for start in range(0, like.shape[-1], width))
