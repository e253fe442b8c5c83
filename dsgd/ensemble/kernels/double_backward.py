"""The layers of a CNN in forms whose second derivative is cheap on a CPU, for Hessian-vector products.

torch differentiates a convolution's backward pass by convolutions with batch and channels swapped, that of batch
normalisation by dozens of elementwise operations, and those of ReLU and max-pooling into tensors of zeros. The forms
here are the same functions. `Hessian` compares their gradient with that of the plain layers before it relies on them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cache
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.kernels.channels_last import is_ordinary

if TYPE_CHECKING:
    from torch import Tensor


def cheap_double_backward(channels_last: bool) -> AbstractContextManager[object]:
    """Return a context in which this thread's convolutions, batch norms, ReLUs and max-pooling take these forms."""
    return _mode()(channels_last)


@cache
def _mode() -> Any:
    """Return the class of the mode. A function creates it, because naming a model must not import torch."""
    import torch
    from torch.nn import functional

    convolve, normalise = _convolution(), _batch_norm()

    class Rewriting(torch.overrides.TorchFunctionMode):
        """Each method has the signature of torch's function, and returns None to leave the call to torch."""

        def __init__(self, channels_last: bool) -> None:
            super().__init__()
            self.channels_last = channels_last
            # The last convolution or ReLU: its kind, its output with the version, and its inputs
            self.last: tuple[str, Tensor | None, int, Any] = "", None, 0, None

        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            on_images = func in forms and args and args[0].dim() == 4 and args[0].is_floating_point()
            found = forms[func](self, *args, **kwargs) if on_images and torch.is_grad_enabled() else None
            return func(*args, **kwargs) if found is None else found

        def inputs_of(self, kind: str, x: Tensor) -> Any:
            """Return the inputs of the last layer, if it is of this kind and x is its unchanged output."""
            last_kind, output, version, inputs = self.last
            return inputs if last_kind == kind and output is x and version == x._version else None

        def conv2d(
            self,
            x: Tensor,
            weight: Tensor,
            bias: Tensor | None = None,
            stride: Any = 1,
            padding: Any = 0,
            dilation: Any = 1,
            groups: int = 1,
        ) -> Tensor | None:
            # torch's batch norm of one example has a wrong gradient with channels last.
            last = self.channels_last and len(x) > 1 and is_ordinary(weight.shape, stride, padding, dilation, groups)
            x = x.to(memory_format=torch.channels_last) if last else x.contiguous()
            if isinstance(padding, str):
                return torch.conv2d(x, weight, bias, stride, padding, dilation, groups)
            sides = ([*one, *one][:2] if np.ndim(one) else [one] * 2 for one in (stride, padding, dilation))
            inputs = x, weight, bias, (*sides, False, [0, 0], groups)
            output = convolve(*inputs)
            self.last = "conv2d", output, output._version, inputs
            return output

        def batch_norm(
            self,
            x: Tensor,
            mean: Tensor,
            var: Tensor,
            *,
            weight: Tensor | None,
            bias: Tensor | None,
            training: bool,
            momentum: float,
            eps: float,
        ) -> Tensor | None:
            weight = x.new_ones(x.shape[1]) if weight is None else weight
            bias = x.new_zeros(x.shape[1]) if bias is None else bias
            if training:
                return normalise(x, weight, bias, (mean, var, True, momentum, eps)) if len(x) > 1 else None
            scale = weight * (var + eps).rsqrt()
            shift = bias - mean * scale
            if inputs := self.inputs_of("conv2d", x):  # folded into the filters, the layer costs a product nothing
                images, filters, offset, settings = inputs
                shift = shift if offset is None else shift + offset * scale
                return convolve(images, filters * scale.view(-1, 1, 1, 1), shift, settings)
            return x * scale.view(-1, 1, 1) + shift.view(-1, 1, 1)

        def relu(self, x: Tensor, inplace: bool = False) -> Tensor:
            before, mask = x.clone() if inplace else x, x.detach().sign().clamp_(min=0)
            output = x.mul_(mask) if inplace else x * mask
            self.last = "relu", output, output._version, before
            return output

        def max_pool2d(self, x: Tensor, *args: Any, **kwargs: Any) -> Tensor:
            if (before := self.inputs_of("relu", x)) is not None:  # they commute, and pooling leaves fewer numbers
                return self.relu(self.max_pool2d(before, *args, **kwargs))
            pixels = functional.max_pool2d_with_indices(x.detach(), *args, **kwargs)[1]
            if x.is_contiguous():
                return x.flatten(2).gather(2, pixels.flatten(2)).view(pixels.shape)
            # Select the maxima by their places in memory, (B, H', W', C).
            pixels = pixels.permute(0, 2, 3, 1)
            starts = torch.arange(0, x.numel(), x[0].numel()).view(-1, 1, 1, 1) + torch.arange(x.shape[1])
            places = starts.add(pixels, alpha=x.shape[1]).flatten()
            return x.permute(0, 2, 3, 1).flatten().gather(0, places).view(pixels.shape).permute(0, 3, 1, 2)

        def dropout(self, x: Tensor, p: float, training: bool, inplace: bool) -> Tensor | None:
            """Draw the mask of the usual order: torch draws it in the order of memory."""
            if not training or x.is_contiguous():
                return None
            mask = torch.empty_like(x).copy_(functional.dropout(x.new_ones(x.shape), p))
            return x.mul_(mask) if inplace else x * mask

        def group_norm(self, x: Tensor, *args: Any, **kwargs: Any) -> Tensor:
            """Leave channels last, with which the backward pass behind frozen layers ends the process."""
            return functional.group_norm(x.contiguous(), *args, **kwargs)

    names = "conv2d", "batch_norm", "relu", "max_pool2d", "dropout", "group_norm"
    forms: dict[Any, Any] = {vars(functional)[name]: vars(Rewriting)[name] for name in names}
    forms |= dict.fromkeys((torch.relu, torch.Tensor.relu), Rewriting.relu)
    return Rewriting


def _convolution() -> Callable[..., Tensor]:
    """Return a convolution of images, filters, bias and settings whose derivatives use the kernels of training."""
    import torch

    gradients = torch.ops.aten.convolution_backward

    class Convolution(torch.autograd.Function):
        @staticmethod
        def forward(ctx: Any, x: Tensor, w: Tensor, b: Tensor | None, settings: Any) -> Tensor:
            ctx.settings = settings
            ctx.save_for_backward(x, w)
            return torch.convolution(x, w, b, *settings)

        @staticmethod
        def backward(ctx: Any, g: Tensor) -> Any:
            return *pull_back(g, *ctx.saved_tensors, ctx.settings, ctx.needs_input_grad[:3]), None

    class Gradients(torch.autograd.Function):
        @staticmethod
        def forward(ctx: Any, g: Tensor, x: Tensor, w: Tensor, settings: Any, wanted: Any) -> Any:
            ctx.settings = settings
            ctx.save_for_backward(g, x, w)
            found = gradients(g, x, w, [len(w)], *settings, wanted)
            return tuple(one if needed else None for one, needed in zip(found, wanted, strict=True))

        @staticmethod
        def backward(ctx: Any, dx: Tensor | None, dw: Tensor | None, db: Tensor | None) -> Any:
            # The derivatives of <g, conv(x, dw, db) + conv(dx, w)> by g, x and w
            g, x, w = ctx.saved_tensors
            dw = torch.zeros_like(w) if dw is None else dw
            by_g = torch.convolution(x, dw, db, *ctx.settings)
            if dx is None:
                return by_g, None, None, None, None
            dx = _in_order_of(x, dx)
            by_x, by_w, _ = gradients(g, dx, dw, None, *ctx.settings, (True, ctx.needs_input_grad[2], False))
            return by_g.add_(torch.convolution(dx, w, None, *ctx.settings)), by_x, by_w, None, None

    pull_back: Any = Gradients.apply
    return Convolution.apply


def _batch_norm() -> Callable[..., Tensor]:
    """Return batch normalisation in training mode, of images (B, C, H, W), weight, bias and torch's other arguments."""
    import torch

    def gradients(g: Tensor, x: Tensor, w: Tensor, mean: Tensor, r: Tensor) -> Any:
        """Return w r P g, sum(g z) and sum(g), where z = r (x - mean), and P projects out the constant and z."""
        return torch.ops.aten.native_batch_norm_backward(g, x, w, None, None, mean, r, True, 0.0, [True] * 3)

    class BatchNorm(torch.autograd.Function):
        @staticmethod
        def forward(ctx: Any, x: Tensor, w: Tensor, b: Tensor, others: Any) -> Tensor:
            output, mean, r = torch.native_batch_norm(x, w, b, *others)
            ctx.save_for_backward(x, w, mean, r)
            return output

        @staticmethod
        def backward(ctx: Any, g: Tensor) -> Any:
            return *pull_back(_in_order_of(ctx.saved_tensors[0], g), *ctx.saved_tensors), None

    class Gradients(torch.autograd.Function):
        @staticmethod
        def forward(ctx: Any, *inputs: Tensor) -> Any:
            by_x, by_w, by_b = gradients(*inputs)
            ctx.save_for_backward(*inputs, by_w, by_b)
            return by_x, by_w, by_b

        @staticmethod
        @torch.autograd.function.once_differentiable
        def backward(ctx: Any, dx: Tensor, dw: Tensor, db: Tensor) -> Any:
            # The derivatives of <g, w dz + dw z + db> by g, x and w, where dz = r P dx. Sums are by channel.
            g, x, w, mean, r, g_z, g_sum = ctx.saved_tensors
            count, ones, zeros = x.numel() // len(w), torch.ones_like(w), torch.zeros_like(w)

            def affine(slope: Tensor, offset: Tensor) -> Tensor:
                return torch.native_batch_norm(x, slope * r, offset, mean, ones, False, 0.0, 0.0)[0]  # slope z + offset

            def spread(factors: Tensor) -> Tensor:
                # Broadcast over the examples alone: with channels last, the inner loop would be only C long.
                return torch.empty_like(x[:1]).copy_(factors.view(-1, 1, 1))

            dz, dx_z, _ = gradients(_in_order_of(x, dx), x, ones, mean, r)
            only_sum = False, True, False
            by_w = torch.ops.aten.native_batch_norm_backward(g, dz, w, None, None, zeros, ones, True, 0.0, only_sum)[1]
            of_g = r * (dw - w * r * dx_z / count)  # the factor of P g
            by_x = affine(-(of_g * g_z + w * r * by_w) / count, -of_g * g_sum / count)
            by_x.addcmul_(g, spread(of_g)).addcmul_(dz, spread(-w * r * g_z / count))
            return affine(dw, db).addcmul_(dz, spread(w)), by_x, by_w, None, None

    pull_back: Any = Gradients.apply
    return BatchNorm.apply


def _in_order_of(x: Tensor, other: Tensor) -> Tensor:
    """Return images in the memory format of x. With mixed formats torch takes slow kernels."""
    import torch

    return other.contiguous(memory_format=torch.contiguous_format if x.is_contiguous() else torch.channels_last)
