"""Convolutions, pooling, normalizations and linear layers of k replicas, each as one operation.

Source: Wang et al. 2021, arXiv 2102.02344, which fuses models by grouped convolutions. Every tensor here has a first
axis of length k, or of length 1 if the replicas share it. Arguments are named as in `torch.nn.functional`.

In memory, images (k, B, C, H, W) are (B, H, W, k, C): one batch with k C channels, channels last. Pointwise operations
keep that order, so no activation is copied between two layers. Torch's own batching rules lose it. Behind wide
shared filters, images are (k, B, H, W, C): one batch of k B examples.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import handle_torch_function, has_torch_function

from dsgd.ensemble.kernels.channels_last import ARGUMENTS, AVERAGES, is_ordinary, pads_average
from dsgd.ensemble.kernels.row_gradients import Lookup, Places, Product, is_taken_by_row, lookup, product

Rule = Callable[..., Any]

FULL_VECTOR = 16  # channels; narrower layers are faster side by side, even with the same filters


def convolution(
    function: Rule, k: int, input: Tensor, weight: Tensor, bias: Tensor | None = None, *ordered: Any, **options: Any
) -> Tensor:
    """Convolve in one to three dimensions, also transposed, with the replicas as groups."""
    if input.dim() != weight.dim():
        raise NotImplementedError("a convolution without a batch dimension")
    transposed = "transpose" in function.__name__
    names = ARGUMENTS["conv_transpose2d" if transposed else "conv2d"][3:]
    options.update(zip(names, ordered, strict=False))

    shared = len(weight) == 1 and (bias is None or len(bias) == 1)
    if shared and weight.shape[1] >= FULL_VECTOR and _by_examples(input):
        images = _in_order(input.flatten(0, 1), _suits_channels_last(weight, options))
        return function(images, weight.squeeze(0), _joined(1, bias), **options).unflatten(0, (k, -1))

    images, convolve = joint_convolution(function, k, input, weight, bias, **options)
    return from_channels(k, convolve(images))


def joint_convolution(
    function: Rule, k: int, input: Tensor, weight: Tensor, bias: Tensor | None = None, **options: Any
) -> tuple[Tensor, Rule]:
    """Return the replicas' images as one batch, and the function that convolves any of its examples to k C channels."""
    last = _suits_channels_last(weight, options)
    groups = options.get("groups", 1)
    if len(input) == 1 and groups == 1 and "transpose" not in function.__name__:  # all filters read the same images
        images = input.squeeze(0)
    else:
        images = _to_channels(k, input)
        options["groups"] = k * groups
    return _in_order(images, last), partial(function, weight=_joined(k, weight), bias=_joined(k, bias), **options)


def _suits_channels_last(weight: Tensor, options: dict[str, Any]) -> bool:
    """True unless the CPU's kernels for channels last are faulty for these filters. Float64 has none."""
    if weight.dim() != 5 or weight.dtype == torch.float64:
        return False
    return weight.is_cuda or is_ordinary(weight.shape[1:], **options)


def pooling(function: Rule, axes: int, k: int, input: Tensor, *ordered: Any, **options: Any) -> Tensor:
    """Apply a function that treats all examples and channels alike, in the layout that needs no copy."""
    by_examples = input.dim() != axes + 3 or _by_examples(input)
    images = input.flatten(0, 1) if by_examples else _to_channels(k, input)
    if images.is_cuda and function.__name__ in AVERAGES and pads_average(*ordered, **options):
        images = _in_order(images, channels_last=False)
    outputs = function(images, *ordered, **options)
    if outputs.dim() == 4 and outputs.requires_grad and not outputs.is_contiguous():
        # A gradient that comes back through `flatten` would make torch convert the larger inputs, there and back.
        outputs.register_hook(partial(_in_order, channels_last=True))
    return outputs.unflatten(0, (k, -1)) if by_examples else from_channels(k, outputs)


def rectified_maxima(function: Rule, input: Tensor, *ordered: Any, **options: Any) -> Tensor:
    """Return max-pooling of relu(input). The two commute, and pooling leaves the ReLU fewer numbers."""

    def both(images: Tensor) -> Tensor:
        # Unlike `relu`, `threshold` does not keep its outputs, which the module may change in place.
        return functional.threshold(function(images, *ordered, **options), 0, 0)

    return pooling(both, POOLINGS[function], len(input), input)


def batch_norm(
    k: int,
    input: Tensor,
    running_mean: Tensor | None,
    running_var: Tensor | None,
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    training: bool = False,
    **options: Any,
) -> Tensor:
    """Normalize k C channels, which is one batch norm per replica."""
    statistics = [_statistics(k, one, training) for one in (running_mean, running_var)]
    arguments: Any = (*statistics, _joined(k, weight), _joined(k, bias), training)
    images = _to_channels(k, input)
    if images.is_contiguous() and 1 not in images.shape:
        return from_channels(k, functional.batch_norm(images, *arguments, **options))
    # A matrix has one layout. Torch misreads that of images with an axis of length 1, and returns wrong gradients.
    pixels = images.movedim(1, -1).contiguous()
    outputs = functional.batch_norm(pixels.flatten(0, -2), *arguments, **options)
    return from_channels(k, outputs.view_as(pixels).movedim(-1, 1))


def by_channels(input: Tensor, *vectors: Tensor | None, function: Rule) -> Tensor:
    """Call a batch norm in training mode on images, running mean and variance, weight and bias. A block fuses it."""
    if has_torch_function((input,)):
        return handle_torch_function(by_channels, (input,), input, *vectors, function=function)
    return function(input, *vectors)


def _by_joint_channels(k: int, input: Tensor, *vectors: Tensor | None, function: Rule) -> Tensor:
    statistics = [_statistics(k, one, updated=True) for one in vectors[:2]]
    images = _in_order(_to_channels(k, input), channels_last=True)
    return from_channels(k, function(images, *statistics, *(_joined(k, one) for one in vectors[2:])))


def instance_norm(
    k: int,
    input: Tensor,
    running_mean: Tensor | None = None,
    running_var: Tensor | None = None,
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    use_input_stats: bool = True,
    **options: Any,
) -> Tensor:
    """Normalize each of the k C channels of each example."""
    statistics = [_statistics(k, one, use_input_stats) for one in (running_mean, running_var)]
    arguments: Any = (*statistics, _joined(k, weight), _joined(k, bias), use_input_stats)
    images = _to_channels(k, input)
    # With one axis of pixels, torch cannot take the gradient of a single example for channels last.
    outputs = functional.instance_norm(images.flatten(2), *arguments, **options)
    return from_channels(k, outputs.view_as(images))


def group_norm(
    k: int, input: Tensor, num_groups: int, weight: Tensor | None = None, bias: Tensor | None = None, **options: Any
) -> Tensor:
    """Normalize with k times as many groups."""
    images = _to_channels(k, input)
    # With channels last, the backward pass ends the process unless the input needs a gradient.
    safe = input.requires_grad or not torch.is_grad_enabled()
    images = _in_order(images, safe and images.dim() == 4 and not images.is_contiguous())
    outputs = functional.group_norm(images, k * num_groups, _joined(k, weight), _joined(k, bias), **options)
    return from_channels(k, outputs)


def weight_norm(k: int, v: Tensor, g: Tensor, dim: int = 0) -> Tensor:
    """Return g v / |v|, with one norm for each number of g."""
    lengths = g.unflatten(0, (-1, *[1] * (v.dim() - g.dim())))
    return v * (lengths * v.square().sum_to_size(len(v), *lengths.shape[1:]).rsqrt())


def linear(places: Places, k: int, input: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    """Return x W^T + b by one batched product."""
    if weight.dim() != 3:
        raise NotImplementedError("a linear layer whose weight is no matrix")
    x = input.reshape(len(input), -1, input.shape[-1])
    dw, db = places.get(id(weight)), places.get(id(bias))
    has_usual_bias = bias is None or bias.shape == weight.shape[:2]
    has_places = bias is None or db is not None
    is_one_product = len(weight) > 1 and has_usual_bias and not torch.is_autocast_enabled(x.device.type)
    if is_one_product and not torch.is_grad_enabled():
        outputs = product(_for_all(k, x), weight, bias)
    elif is_one_product and dw and has_places:
        outputs = Product.apply(_for_all(k, x), weight, bias, dw, db, None)
    else:
        outputs = _linear_by_autograd(k, x, weight, bias)
    return outputs.view(len(outputs), *input.shape[1:-1], -1)


def _linear_by_autograd(k: int, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    has_larger_gradient = x.requires_grad and x.shape[1] > weight.shape[1]  # than the weights
    if len(weight) == 1:
        outputs = functional.linear(x, weight.squeeze(0))
    elif x.shape[1] < x.shape[2] and weight.requires_grad and not has_larger_gradient:
        # Autograd returns the gradient of a second factor W^T transposed. Here the outputs are the smaller copy.
        outputs = torch.bmm(weight, _for_all(k, x).mT).mT.contiguous()
    else:
        outputs = torch.bmm(_for_all(k, x), weight.mT)
    if bias is not None:
        outputs = outputs + bias.reshape(len(bias), 1, -1).to(outputs.dtype)  # which autocast may have narrowed
    return outputs


def embedding(
    places: Places, k: int, input: Tensor, weight: Tensor, padding_idx: int | None = None, **options: Any
) -> Tensor:
    """Look tokens up in one table. Torch's own rule would train the padding of all replicas but the first."""
    if options.get("max_norm") is not None or options.get("sparse") or options.get("scale_grad_by_freq"):
        raise NotImplementedError("an embedding with max_norm, sparse or scale_grad_by_freq")
    if len(weight) == 1:
        return functional.embedding(input, weight.squeeze(0), padding_idx)
    tokens = _for_all(k, input).reshape(k, -1)
    if is_taken_by_row(weight) and not torch.is_grad_enabled():
        vectors = lookup(tokens, weight)
    elif is_taken_by_row(weight) and id(weight) in places:
        vectors = Lookup.apply(tokens, weight, places[id(weight)])
    else:
        # The tables are interleaved, so that a token beyond the vocabulary is an error, and not the next replica's.
        replica = torch.arange(k, device=input.device).view(k, 1)
        vectors = functional.embedding(tokens * k + replica, weight.transpose(0, 1).flatten(0, 1))
    vectors = vectors.view(k, *input.shape[1:], weight.shape[2])
    if padding_idx is None:
        return vectors
    is_padding = input == padding_idx % weight.shape[1]
    return torch.where(is_padding.unsqueeze(-1), vectors.detach(), vectors)


def _for_all(k: int, tensor: Tensor) -> Tensor:
    return tensor if len(tensor) == k else tensor.expand(k, *tensor.shape[1:])


def _joined(k: int, tensor: Tensor | None) -> Tensor | None:
    """Return the parameters (k, C, ...) of k layers as those of one, (k C, ...)."""
    return None if tensor is None else _for_all(k, tensor).flatten(0, 1).contiguous()


def _statistics(k: int, tensor: Tensor | None, updated: bool) -> Tensor | None:
    """Return running statistics (k C,), in the replicas' own memory if the layer updates them."""
    if tensor is not None and updated and not (len(tensor) == k and tensor.is_contiguous()):
        raise NotImplementedError("running statistics that are no buffers of each replica")
    return _joined(k, tensor)


def _by_examples(images: Tensor) -> bool:
    """True if images (k, B, ...) are one batch of k B examples in memory."""
    return images.stride(0) > images.stride(2) and images.stride(0) >= images.stride(1)


def _to_channels(k: int, images: Tensor) -> Tensor:
    """Return images (k, B, C, ...) as (B, k C, ...). If that takes a copy, channels that are last stay last."""
    images = _for_all(k, images)
    if images.dim() > 3 and images.stride(2) == 1 and images.stride(0) != images.shape[2]:
        return images.movedim((0, 2), (-2, -1)).flatten(-2).movedim(-1, 1)
    return images.transpose(0, 1).flatten(1, 2)


def from_channels(k: int, images: Tensor) -> Tensor:
    return images.unflatten(1, (k, -1)).transpose(0, 1)


def _in_order(images: Tensor, channels_last: bool) -> Tensor:
    """Return dense images with the strides of one layout, which `contiguous` alone leaves open for axes of length 1."""
    order = torch.channels_last if channels_last else torch.contiguous_format
    return images.contiguous(memory_format=order).to(memory_format=order)


CONVOLUTIONS = [getattr(torch, f"{name}{axes}d") for name in ("conv", "conv_transpose") for axes in (1, 2, 3)]
POOLINGS = {
    getattr(functional, f"{name}_pool{axes}d"): axes
    for name in ("max", "avg", "adaptive_max", "adaptive_avg", "lp")
    for axes in (1, 2, 3)
}
MAX_POOLINGS = {functional.max_pool1d, functional.max_pool2d, functional.max_pool3d}
RELUS = {functional.relu, torch.relu, Tensor.relu}
LAYERS: dict[Rule, Rule] = {
    **{function: partial(convolution, function) for function in CONVOLUTIONS},
    **{function: partial(pooling, function, axes) for function, axes in POOLINGS.items()},
    torch.max_pool2d: partial(pooling, torch.max_pool2d, 2),
    functional.batch_norm: batch_norm,
    by_channels: _by_joint_channels,
    functional.instance_norm: instance_norm,
    functional.group_norm: group_norm,
}
LAYERS_WITH_PLACES: dict[Rule, Rule] = {functional.linear: linear, functional.embedding: embedding}
if hasattr(torch, "_weight_norm"):
    LAYERS[torch._weight_norm] = weight_norm
