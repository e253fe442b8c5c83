"""Settings that trade a step's time and memory against its last digits: precision, micro-batches and compilation."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(frozen=True)
class Arithmetic:
    """The way in which training steps are computed; measurements take the default one.

    Args:
        precision: full; tf32 for matrix products on a GPU; or bf16 by autocast.
        micro_batch_size: The most examples of a replica that pass through the module at once; 0 sets no limit.
        compiled: Compute gradients by `torch.compile`.
    """

    precision: str = "full"
    micro_batch_size: int = 0
    compiled: bool = False


PLAIN = Arithmetic()


@contextmanager
def tensor_float(allowed: bool = True) -> Iterator[None]:
    """Let matrix products and convolutions on GPUs round their factors to TF32 during the block, or forbid it."""
    from torch.backends import cuda, cudnn

    before = cuda.matmul.allow_tf32, cudnn.allow_tf32
    cuda.matmul.allow_tf32 = cudnn.allow_tf32 = allowed
    try:
        yield
    finally:
        cuda.matmul.allow_tf32, cudnn.allow_tf32 = before
