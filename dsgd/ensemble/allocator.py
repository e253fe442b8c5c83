"""Reuse memory for matrices of the ensemble's size, so that a run's memory use stays constant.

A step allocates and frees a few such matrices. The C library would give parts of the freed memory to mini-batches and
activations, so that a run could need memory for one more ensemble, or several.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import numpy as np
    from torch import Tensor

    Block = np.ndarray[tuple[int], np.dtype[np.uint8]]

ALIGNMENT = 64  # bytes, a cache line
LARGE = 2**20  # bytes; below, fragmentation does not matter
KEPT = 8  # blocks at most: as many matrices as a step frees, those of its optimizer included

_FREED: dict[int, list[Block]] = {}  # by size; only of the size requested last
_WHOLE: ContextVar[tuple[int, int]] = ContextVar("whole", default=(0, 0))  # the rows, and the bytes of one


def new_matrix(rows: int, like: Tensor) -> Tensor:
    """Return an uninitialised matrix (rows, d) of the dtype and on the device of `like` (..., d).

    On the CPU the memory of a large one is NumPy's, which asks for huge pages.
    """
    import torch

    d = like.shape[-1]
    size = rows * d * like.element_size()
    most, row = _WHOLE.get()
    block_size = (max(size, most * row) if size == rows * row else size) + ALIGNMENT
    if block_size < LARGE or like.is_cuda or like.is_meta:
        return like.new_empty(rows, d)
    block = _block(block_size)
    start = -block.ctypes.data % ALIGNMENT
    aligned = block[start : start + size]
    # Torch holds this very array as long as a tensor uses it; NumPy's views of it would hold the block alone.
    weakref.finalize(aligned, _take_back, block).atexit = False
    return torch.from_numpy(aligned).view(like.dtype).view(rows, d)


@contextmanager
def blocks_of(matrix: Tensor) -> Iterator[None]:
    """Let matrices with fewer of this one's rows take blocks of its size, so that they reuse each other's memory."""
    token = _WHOLE.set((len(matrix), matrix.shape[1] * matrix.element_size()))
    try:
        yield
    finally:
        _WHOLE.reset(token)


def is_large(matrix: Tensor) -> bool:
    """True if a matrix is worth the calls that save its memory."""
    return matrix.nbytes >= LARGE


def forget_freed() -> None:
    """Release the memory kept for the next matrices."""
    _FREED.clear()


def _block(size: int) -> Block:
    if size not in _FREED:
        _FREED.clear()
    with suppress(IndexError):
        return _FREED.setdefault(size, []).pop()
    return _new_block(size)


def _new_block(size: int) -> Block:
    import numpy as np

    return np.empty(size, dtype=np.uint8)


def _take_back(block: Block) -> None:
    freed = _FREED.get(block.size)
    if freed is not None and len(freed) < KEPT:
        freed.append(block)
