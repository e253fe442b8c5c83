"""Round the factors of float32 products and convolutions to TF32, as a card may wherever torch's flags allow it."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from .convolutions import safe_kernel

# The flag of each operation, and the places of its factors. Products with a vector never use TF32.
FACTORS = {
    "mm": ("matmul", (0, 1)),
    "bmm": ("matmul", (0, 1)),
    "addmm": ("matmul", (1, 2)),
    "baddbmm": ("matmul", (1, 2)),
    "addbmm": ("matmul", (1, 2)),
    "convolution": ("conv", (0, 1)),
    "convolution_backward": ("conv", (0, 1, 2)),
}
DROPPED = 13  # of float32's 23 bits


def with_rounded_factors(operation: Any, args: Any) -> Any:
    """Return the kernel for this call. The flags count now, and not when a graph repeats it."""
    kind, places = FACTORS.get(operation.overloadpacket.__name__.rstrip("_"), ("", ()))
    dense = all(args[i].dtype == torch.float32 and args[i].layout == torch.strided for i in places)
    kernel = safe_kernel(operation, args)
    if not (places and dense and _allowed(kind)):
        return kernel
    return lambda *given, **named: kernel(*(tf32(x) if i in places else x for i, x in enumerate(given)), **named)


def tf32(tensor: Tensor) -> Tensor:
    """Return the nearest numbers with 10 bits behind the point."""
    bits = (tensor.view(torch.int32) + (1 << DROPPED - 1)) & -(1 << DROPPED)
    return bits.view(torch.float32).where(tensor.isfinite(), tensor)


def _allowed(kind: str) -> bool:
    cudnn = torch.backends.cudnn
    if kind == "conv" and not cudnn.enabled:  # torch's own convolutions are matrix products
        kind = "matmul"
    if getter := vars(torch._C).get("_get_fp32_precision_getter"):
        return bool(getter("cuda", kind) == "tf32")
    return bool(cudnn.allow_tf32 if kind == "conv" else torch.backends.cuda.matmul.allow_tf32)
