"""What a real card refuses and the CPU's kernels would accept, imitated from the sources of torch 2.13 and Triton."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor

from .labels import replaced, tensors_in

ALIGNMENT = 16  # bytes
NOT_DETERMINISTIC = (
    "_adaptive_avg_pool2d_backward",
    "_adaptive_avg_pool3d_backward",
    "adaptive_max_pool2d_backward",
    "avg_pool3d_backward",
    "grid_sampler_2d_backward",
    "_ctc_loss_backward",
    "histc",
    "put_",
)
# Words in the names of operations. Batch norm and attention are known to fail on misaligned parameters. The kernels of
# the other layers never get such parameters from a plain program, so nothing vouches for them.
LAYERS = ("batch_norm", "layer_norm", "group_norm", "rms_norm", "convolution", "multi_head_attention", "transformer")
# These take any address. `Gpu.misaligned` counts them too, because cuBLAS chooses its algorithm by the address.
PRODUCTS = (
    "mm",
    "bmm",
    "addmm",
    "baddbmm",
    "baddbmm_",
    "embedding",
    "nll_loss_forward",
    "_fused_adam_",
    "_fused_adamw_",
    "_fused_sgd_",
)
_compile = torch.compile


def is_misaligned(tensor: Tensor) -> bool:
    """True if the numbers begin within an allocation, at no multiple of 16 bytes."""
    if tensor.layout != torch.strided or not tensor.numel():
        return False
    return int(tensor.storage_offset()) * tensor.element_size() % ALIGNMENT != 0


@cache
def is_layer(name: str) -> bool:
    return any(word in name for word in LAYERS)


def check_operation(name: str, args: Any) -> None:
    """Raise RuntimeError where the CUDA kernel of this operation does."""
    if is_layer(name):
        inputs = 2 if name.endswith("backward") else 1  # a plain program may slice these
        if any(map(is_misaligned, tensors_in(args[inputs:]))):
            raise RuntimeError(f"CUDA error: misaligned address in {name}")
    if name.startswith("_fused_") and not all(one.is_cuda for one in tensors_in(args)):
        raise RuntimeError(f"Expected all tensors to be on the same device, but {name} got state_steps on cpu")
    native = vars(torch.backends).get("python_native")
    if name == "bmm" and args[0].shape[2] == 1 and native and native.triton.enabled:
        _need_compiler()
    strict = torch.are_deterministic_algorithms_enabled() and not torch.is_deterministic_algorithms_warn_only_enabled()
    if strict and name in NOT_DETERMINISTIC:
        raise RuntimeError(f"{name.strip('_')}_cuda does not have a deterministic implementation, but you set ...")


def _need_compiler() -> None:
    if not ("CC" in os.environ or shutil.which("gcc") or shutil.which("clang")):
        raise RuntimeError("Failed to find C compiler. Please specify via CC environment variable.")


def compiled(module: Any, **options: Any) -> Any:
    """Stand for `torch.compile`. On a GPU it compiles nothing, but like Inductor trusts parameters to stay aligned."""
    leaves = [*module.parameters()] if isinstance(module, torch.nn.Module) else []
    if not any(leaf.is_cuda for leaf in leaves):
        return _compile(module, **options)
    trusted: list[Tensor] = []

    def call(*args: Any, **kwargs: Any) -> Any:
        _need_compiler()
        if not trusted:
            trusted.extend(leaf for leaf in leaves if leaf.data_ptr() % ALIGNMENT == 0)
        if any(leaf.data_ptr() % ALIGNMENT for leaf in trusted):
            raise RuntimeError("CUDA error: misaligned address")
        return module(*args, **kwargs)

    return call


def recurrent(layer: Callable[..., tuple[Tensor, ...]]) -> Callable[..., tuple[Tensor, ...]]:
    """Wrap a function such as `torch.lstm`: the host computes it, and its derivatives have the limits of cuDNN's."""

    def call(*args: Any) -> tuple[Tensor, ...]:
        if not args[0].is_cuda:
            return layer(*args)
        packed = isinstance(args[3], list)  # a packed sequence has one more argument in front
        training = args[6 + packed]

        def refuse(_: Tensor) -> None:
            if not training:
                raise RuntimeError("cudnn RNN backward can only be called in training mode")
            if torch.is_grad_enabled():
                raise NotImplementedError("the derivative for '_cudnn_rnn_backward' is not implemented")

        results = tuple(one.to(args[0].device) for one in layer(*replaced(args, Tensor, Tensor.cpu)))
        for one in results:
            if one.requires_grad and torch.backends.cudnn.enabled:
                one.register_hook(refuse)
        return results

    return call
