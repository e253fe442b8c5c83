"""Give parts of a row memory of their own before a GPU's kernels read them.

Row i of the ensemble begins at byte 4 d i, and a parameter anywhere within it. In plain PyTorch each parameter begins
an allocation. Some kernels rely on that and end the process otherwise: cuDNN's batch norm (torch's issue 195186),
fused attention, and compiled code. cuBLAS and cuDNN also choose their algorithms by the address, and with them the
rounding. So every part is copied, wherever it lies.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.params import Layout


def aligned(tensor: Tensor) -> Tensor:
    """Return a dense copy of a tensor on a GPU, whose gradients of any order are copied too; else the tensor."""
    if not tensor.is_cuda:
        return tensor
    if not tensor.is_floating_point():
        return tensor.clone()
    # `clone` passes gradients on as they are. In a Hessian product these are parts of the vector, and act as weights.
    return tensor * 1


def all_aligned(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Apply `aligned` to each tensor."""
    return {name: aligned(tensor) for name, tensor in tensors.items()}


def aligned_parts(layout: Layout, row: Tensor) -> list[Tensor]:
    """Return the tensors in a row (d,). On a GPU they are copies, made by the kernel that torch's optimizers use."""
    import torch

    parts = [*layout.leaves(row).values()]
    if row.is_cuda and parts:
        return [*torch._foreach_mul(parts, 1)]  # one launch for all
    return parts
