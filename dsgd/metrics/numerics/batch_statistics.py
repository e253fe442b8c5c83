"""Batch normalisation with channels last on a CPU, as accurate as in the usual order.

torch adds up all pixels of a channel one after another in float32. For 256 images of 28 x 28 pixels, the gradient then
has a relative error of 3e-3 instead of 5e-5. Training does not mind, but differences of gradients would need float64.
Here each sum runs over the examples alone, and the pixels are combined in float64, which takes no longer.
Such batches do not fit the cache, so where max-pooling follows, only the maxima are normalised.
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.kernels.batch_norm import norm_layers
from dsgd.ensemble.kernels.channels_last import gains_by_channels_last, pooled_blocks, run_blocks
from dsgd.ensemble.objective import Network

if TYPE_CHECKING:
    from torch import Tensor, nn


def with_accurate_statistics(network: Network, like: Tensor) -> Network:
    """Return the network with a copy of its module that normalises in this way, if rows like `like` need it."""
    on_cpu = network.way in ("in_turn", "vmapped") and not like.is_cuda
    if not (on_cpu and norm_layers(network.module) and gains_by_channels_last(network.module, like)):
        return network
    module = network.copy()
    for layer in module.modules():
        if blocks := pooled_blocks(layer):
            vars(layer)["forward"] = partial(run_blocks, layer, blocks, _pooled_norm)
    for layer in norm_layers(module).values():
        vars(layer).setdefault("forward", partial(_forward, layer))
    return network.with_module(module)


def _forward(layer: nn.Module, *args: Any, **kwargs: Any) -> Any:
    with _mode()():  # a mode holds for one thread, so it cannot enclose the kernels
        return type(layer).forward(layer, *args, **kwargs)


def _pooled_norm(norm: nn.BatchNorm2d, pool: nn.MaxPool2d, x: Tensor) -> Any:
    with _mode()(pool) as mode:
        found = type(norm).forward(norm, x)
    return found if mode.pooled else pool(found)


@cache
def _mode() -> Any:
    """Return the class of the mode that replaces `batch_norm`. Naming a metric must not import torch."""
    import torch
    from torch.nn.functional import batch_norm

    from dsgd.ensemble.kernels.fusion.layers import by_channels

    class Normalise(torch.autograd.Function):
        @staticmethod
        def forward(ctx: Any, x: Tensor, weight: Tensor, bias: Tensor, mean: Tensor, var: Tensor, eps: float) -> Tensor:
            ctx.eps = eps
            ctx.save_for_backward(x, weight, mean, (var + eps).rsqrt())
            return batch_norm(x, mean, var, weight, bias, eps=eps)

        @staticmethod
        def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
            x, weight, mean, inverse_std = ctx.saved_tensors
            arguments = grad, x, weight, None, None, mean, inverse_std, True, ctx.eps, ctx.needs_input_grad[:3]
            return *torch.ops.aten.native_batch_norm_backward(*arguments), None, None, None

    class NormaliseMaxima(torch.autograd.Function):
        @staticmethod
        def forward(
            ctx: Any, x: Tensor, weight: Tensor, bias: Tensor, mean: Tensor, var: Tensor, eps: float, pool: Any
        ) -> Tensor:
            window = pool.kernel_size, pool.stride, pool.padding, pool.dilation, pool.ceil_mode
            maxima, pixels = torch.nn.functional.max_pool2d_with_indices(x, *window)
            ctx.eps = eps
            ctx.save_for_backward(x, maxima, pixels, weight, mean, var)
            return batch_norm(maxima, mean, var, weight, bias, eps=eps)

        @staticmethod
        def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
            x, maxima, pixels, weight, mean, var = ctx.saved_tensors
            grad = grad.contiguous(memory_format=torch.channels_last)
            arguments = grad, maxima, weight, mean, var, None, None, False, ctx.eps, [True] * 3
            by_maxima, by_weight, by_bias = torch.ops.aten.native_batch_norm_backward(*arguments)
            # Every pixel acts through the statistics, which is affine in x. The maxima also act directly.
            factor = -weight * (var + ctx.eps).rsqrt() * (x.shape[1] / x.numel())
            by_x = batch_norm(x, mean, var, factor * by_weight, factor * by_bias, eps=ctx.eps)
            by_x.view(*x.shape[:2], -1).mT.scatter_add_(1, pixels.flatten(2).mT, by_maxima.flatten(2).mT)
            return by_x, by_weight, by_bias, None, None, None, None

    def normalise(x: Tensor, *vectors: Any, momentum: float, eps: float, pool: nn.MaxPool2d | None) -> Any:
        running_mean, running_var, weight, bias = vectors
        if not x.is_contiguous(memory_format=torch.channels_last):
            outputs = batch_norm(x, running_mean, running_var, weight, bias, True, momentum, eps)
            return pool(outputs) if pool else outputs
        of_pixels = torch.batch_norm_update_stats(x.detach().permute(0, 2, 3, 1).flatten(1), None, None, 0.0)
        means, variances = (one.view(-1, x.shape[1]).double() for one in of_pixels)  # (pixels, channels)
        mean, var = means.mean(dim=0).float(), (variances.mean(dim=0) + means.var(dim=0, correction=0)).float()
        if running_mean is not None:  # the module may read them later in the pass
            running_mean.data.lerp_(mean, momentum)
            running_var.data.lerp_(var / (1 - x.shape[1] / x.numel()), momentum)
        # A comparison of tensors would be traced as a non-smooth operation of the module.
        if pool and min(weight.tolist()) > 0:
            return normalise_maxima(x, weight, bias, mean, var, eps, pool)
        outputs = normalise_all(x, weight, bias, mean, var, eps)
        return pool(outputs) if pool else outputs

    normalise_all: Any = Normalise.apply
    normalise_maxima: Any = NormaliseMaxima.apply

    class Accurate(torch.overrides.TorchFunctionMode):
        def __init__(self, pool: nn.MaxPool2d | None = None) -> None:
            super().__init__()
            self.pool, self.pooled = pool, False

        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            if func is not batch_norm or not kwargs["training"]:
                return func(*args, **(kwargs or {}))
            x = args[0]
            if x.dtype != torch.float32 or x.dim() != 4 or len(x) < 2:
                return func(*args, **kwargs)
            self.pooled = self.pool is not None
            function = partial(normalise, momentum=kwargs["momentum"], eps=kwargs["eps"], pool=self.pool)
            return by_channels(*args, kwargs["weight"], kwargs["bias"], function=function)

    return Accurate
