"""Settings that trade a step's time and memory against its last digits: precision, micro-batches and compilation."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from dsgd.ensemble.held_flags import FLAGS
from dsgd.ensemble.torch_flags import ROUNDING, Rounding, rounds_products


@dataclass(frozen=True)
class Arithmetic:
    """The way in which training steps are computed; measurements take the default one.

    Args:
        precision: full; tf32 for matrix products on a GPU; or bf16 by autocast.
        micro_batch_size: The most examples of a replica that pass through the module at once; 0 sets no limit.
        compiled: Compute gradients by `torch.compile` in the loop over replicas, unless that replays a CUDA graph.
        graphs: Replay small passes on a GPU as CUDA graphs.
    """

    precision: str = "full"
    micro_batch_size: int = 0
    compiled: bool = False
    graphs: bool = False


PLAIN = Arithmetic()


@contextmanager
def tensor_float(allowed: bool = True, cuda: bool = True) -> Iterator[None]:
    """Let matrix products and convolutions on GPUs round their factors to TF32 during the block, or forbid it.

    Without `cuda` the block leaves cuDNN's flags alone, since torch cannot restore their first state.
    """
    with ROUNDING.held(lambda now: now.with_tf32(cuda) if allowed else now.full(cuda)):
        yield


@contextmanager
def unrounded_products() -> Iterator[None]:
    """Compute the block's matrix products in the type of their factors, whatever torch's flags and autocast say.

    Every product with W, or over replicas, needs this. In TF32 three weights of 1/3 sum to 0.99976, so each step would
    shrink the model. Call it as `arithmetic.unrounded_products()`, so that a test can replace it in one place.
    """
    # The lock keeps another thread from allowing TF32 in the middle of the block.
    with FLAGS, without_autocast():
        if not rounds_products():
            yield
            return
        own = Rounding.current()
        full = own.with_full_products()
        full.set_after(own)
        try:
            yield
        finally:
            own.set_after(full)


@contextmanager
def without_autocast() -> Iterator[None]:
    """Turn a caller's autocast off during the block."""
    import torch

    with ExitStack() as undo:
        for device in filter(torch.is_autocast_enabled, ("cpu", "cuda", "xpu", "mps")):
            undo.enter_context(torch.autocast(device, enabled=False))
        yield
