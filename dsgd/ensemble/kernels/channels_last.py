"""Convolve images whose channels are last in memory: the rule that chooses it, and the layers that do it on a CPU.

In the usual order oneDNN and cuDNN transpose the images before and after each convolution, and torch pools and
normalises them more slowly. A GPU gets the filters with channels last. A CPU converts the input of each convolution,
which costs nothing after the first one, and leaves the filters where they are: frozen ones stay shared.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from dsgd.declarations import declared
from dsgd.ensemble.kernels.module_copies import is_plain, is_standard
from dsgd.ensemble.modules.traits import ModuleTraits

if TYPE_CHECKING:
    from torch import Tensor, nn

LARGE_FILTERS = 2**16  # numbers; smaller ones are transposed in less time than the calls of `_by_product` take

ARGUMENTS = {  # of torch's functions, in their order
    "conv2d": ("input", "weight", "bias", "stride", "padding", "dilation", "groups"),
    "conv_transpose2d": ("input", "weight", "bias", "stride", "padding", "output_padding", "groups", "dilation"),
}
NOISES = ("rand_like", "randn_like", "randint_like", "normal_", "uniform_", "bernoulli_")  # drawn in order of memory
AVERAGES = ("avg_pool1d", "avg_pool2d")

Sides = int | Sequence[int]  # a number for both axes of an image, or one for each
Method = tuple["nn.Module", str, Callable[..., Any]]  # a layer, and the name and replacement of one of its methods


def gains_by_channels_last(module: nn.Module, like: Tensor) -> bool:
    """True if channels last is faster for replicas of this type and device, or if the module says so itself.

    oneDNN has no float64, and a GPU's group norms would transpose again. Before compute capability 8, as on a T4 or
    a V100, only float16 gains, and float32 is slower (torch's issue 44943).
    """
    import torch

    chosen, layers = declared(ModuleTraits, module).channels_last, [*module.modules()]
    convolves = any(isinstance(layer, torch.nn.Conv2d) for layer in layers)
    if not like.is_cuda:
        filters = (one for one in layers if isinstance(one, torch.nn.Conv2d | torch.nn.ConvTranspose2d))
        safe = all(is_ordinary(_shape_of(one), one.stride, one.padding, one.dilation, one.groups) for one in filters)
        return convolves and safe and like.dtype != torch.float64 and (chosen is None or chosen)
    averages = (layer for layer in layers if isinstance(layer, torch.nn.AvgPool2d))
    if any(pads_average(layer.kernel_size, layer.stride, layer.padding) for layer in averages):
        return False
    if chosen is not None:
        return chosen
    groups = any(type(layer).__name__ in ("GroupNorm", "EvoNorm") for layer in layers)
    return convolves and not groups and torch.cuda.get_device_capability(like.device)[0] >= 8


def is_ordinary(
    shape: Sequence[int], stride: Sides = 1, padding: Sides | str = 0, dilation: Sides = 1, groups: int = 1, **_: object
) -> bool:
    """False for a convolution of a shape at which oneDNN's kernels for channels last may write beyond their memory.

    These are strided 1 x 1 filters on fewer channels than a vector register holds (oneDNN's issue 6035), and strides or
    padding beyond the filter, or very long filters (torch's issues 136348 and 195394).
    """
    given = stride, 0 if isinstance(padding, str) else padding, dilation
    strides, pads, gaps = ((*one, *one)[:2] if isinstance(one, Sequence) else (one, one) for one in given)
    kernel = shape[2:]
    if max(kernel) == 1 < max(strides) and min(shape[0] // groups, shape[1]) < 16:
        return False
    axes = zip(kernel, strides, pads, gaps, strict=True)
    return all(size <= 32 and step <= max(size, 2) and pad <= gap * (size - 1) for size, step, pad, gap in axes)


def pads_average(kernel_size: Sides, stride: Sides | None = None, padding: Sides = 0, *_: object, **__: object) -> bool:
    """True if average pooling with these arguments has padding.

    With channels last, a GPU then returns shifted gradients before torch 2.14 (torch's issue 188344).
    """
    return any(padding) if isinstance(padding, Sequence) else padding != 0


def _shape_of(layer: nn.Conv2d | nn.ConvTranspose2d) -> tuple[int, ...]:
    """Return the shape of a layer's filters without reading them, which would run a parametrization."""
    return layer.out_channels, layer.in_channels // layer.groups, *layer.kernel_size


def ordinary_calls() -> AbstractContextManager[object]:
    """Return a context that raises before an operation that its device must not take with channels last.

    The check needs it for filters that belong to no layer of torch, as in `F.conv2d(x, self.filters, stride=2)`. It
    also raises before noise that would be drawn in another order, which may be too weak for the check to see.
    """
    from torch.overrides import TorchFunctionMode

    class Watch(TorchFunctionMode):
        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            name = getattr(func, "__name__", "")
            if name in NOISES and args and args[0].dim() == 4 and not args[0].is_contiguous():
                raise RuntimeError("noise has other numbers with channels last")
            if name in AVERAGES and args[0].is_cuda and pads_average(*args[1:], **(kwargs or {})):
                raise RuntimeError("padded average pooling is not safe with channels last")
            if names := ARGUMENTS.get(name):
                given = dict(zip(names, args, strict=False)) | (kwargs or {})
                if not given["weight"].is_cuda and not is_ordinary(given["weight"].shape, **given):
                    raise RuntimeError("a convolution of this shape is not safe with channels last")
            return func(*args, **(kwargs or {}))

    return Watch()


def prefers_channels_last(module: nn.Module) -> bool:
    """True if an unchecked module may have channels last: it asks for it, or has the layers of torch and dsgd."""
    chosen = declared(ModuleTraits, module).channels_last
    return is_standard(module) if chosen is None else chosen


def methods_for_cpu(module: nn.Module) -> list[Method]:
    """Return the methods that give a module channels last on a CPU. Those that a user has replaced are left alone."""
    from torch import nn

    replaced: list[tuple[type[nn.Module], str, Callable[..., Tensor]]] = [
        (nn.Conv2d, "_conv_forward", _convolve),
        (nn.Dropout, "forward", _drop_in_usual_order),
    ]
    evaluated = (one for one in module.modules() if not one.training and pooled_blocks(one))
    early: list[Method] = [
        (one, "forward", partial(run_blocks, one, pooled_blocks(one), _pool_first)) for one in evaluated
    ]
    return early + [
        (layer, name, partial(method, layer))
        for layer in module.modules()
        for kind, name, method in replaced
        if isinstance(layer, kind) and getattr(type(layer), name) is getattr(kind, name) and name not in vars(layer)
    ]


def pooled_blocks(module: nn.Module) -> list[int]:
    """Return where a plain `Sequential` has batch normalisation that is followed by ReLU and max-pooling."""
    from torch import nn

    if not isinstance(module, nn.Sequential) or type(module).forward is not nn.Sequential.forward:
        return []
    layers = [*module]  # in the order of `forward`, which a subclass's indices need not have
    kinds = [type(layer) for layer in layers]
    found = [i for i in range(len(kinds)) if kinds[i : i + 3] == [nn.BatchNorm2d, nn.ReLU, nn.MaxPool2d]]
    return [i for i in found if layers[i].affine and not layers[i + 2].return_indices and is_plain(module)]


def run_blocks(layers: Any, blocks: Sequence[int], pooled_norm: Callable[..., Tensor], input: Tensor) -> Tensor:
    """Run a `Sequential` with `pooled_norm(norm, pool, x)` in its `pooled_blocks`, before their ReLU.

    Increasing functions commute with max-pooling, which leaves them a quarter of the numbers.
    """
    layers = [*layers]
    for i, layer in enumerate(layers):
        if i in blocks:
            input = pooled_norm(layer, layers[i + 2], input)
        elif i - 2 not in blocks:
            input = layer(input)
    return input


def _pool_first(norm: nn.BatchNorm2d, pool: nn.MaxPool2d, x: Tensor) -> Tensor:
    increasing = not norm.training and norm.running_mean is not None and min(norm.weight.tolist()) > 0
    found: Tensor = norm(pool(x)) if increasing else pool(norm(x))
    return found


def check_norms(loss: Tensor, parameters: Sequence[Tensor], examples: int) -> None:
    """Raise RuntimeError if the loss has a norm that torch cannot differentiate with channels last on a CPU.

    Batch and instance norms of a single example get wrong gradients. A group norm whose input depends on none of the
    parameters ends the process. The graph also shows the norms that are called as functions, or on a detached tensor.
    """
    nodes = [*_nodes_below(loss.grad_fn)]
    if examples == 1 and any("BatchNormBackward" in type(node).__name__ for node in nodes):
        raise RuntimeError("a norm of one example has no backward pass with channels last")
    norms = [node for node in nodes if "GroupNormBackward" in type(node).__name__]
    trained = {id(leaf) for leaf in parameters} if norms else set()
    for norm in norms:
        leaves = (node for node in _nodes_below(norm.next_functions[0][0]) if type(node).__name__ == "AccumulateGrad")
        if not any(id(leaf.variable) in trained for leaf in leaves):
            raise RuntimeError("a group norm behind frozen layers has no backward pass with channels last")


def _nodes_below(top: Any) -> Iterator[Any]:
    """Yield the nodes of autograd's graph from this one down, the nearest first."""
    nodes, seen = [] if top is None else [top], {top, None}
    for node in nodes:
        yield node
        for below, _ in node.next_functions:
            if below not in seen:
                seen.add(below)
                nodes.append(below)


def _drop_in_usual_order(layer: nn.Dropout, input: Tensor) -> Tensor:
    """Drop the numbers that a plain loop drops: torch draws a mask in the order of memory."""
    if not (layer.training and layer.p and input.dim() == 4):
        return type(layer).forward(layer, input)
    dropped = type(layer).forward(layer, input.contiguous())
    return input.copy_(dropped) if layer.inplace and dropped is not input else dropped


def _convolve(layer: nn.Conv2d, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    """Return a layer's convolution of images (B, C, H, W), with channels last."""
    import torch

    if x.dim() != 4:
        return type(layer)._conv_forward(layer, x, weight, bias)
    simple = layer.groups == 1 and layer.padding_mode == "zeros" and not isinstance(layer.padding, str)
    # The product pays while its matrix of patches is no larger than the filters.
    positions = len(x) * x.shape[2] * x.shape[3] // (layer.stride[0] * layer.stride[1])
    if simple and weight.numel() >= LARGE_FILTERS and 0 < positions <= len(weight):
        return _by_product(layer, x, weight, bias)
    # Images of one channel count as contiguous in both orders. Unlike `contiguous`, `to` gives them the strides.
    return type(layer)._conv_forward(layer, x.to(memory_format=torch.channels_last), weight, bias)


def _by_product(layer: nn.Conv2d, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    """Convolve small images with large filters as one matrix product, which reads the filters as they are stored.

    oneDNN would transpose the filters and their gradient several times, which takes longer than the arithmetic in the
    last stages of a ResNet.
    """
    import torch

    taps = _taps(x.shape[2:], weight.shape[2:], *map(tuple, (layer.stride, layer.padding, layer.dilation)))
    # With the examples last, a pixel is a run of numbers, which is quick to gather and to add a gradient to.
    pixels = torch.nn.functional.pad(x.permute(1, 2, 3, 0).flatten(1, 2), (0, 0, 1, 0))  # (C, 1 + H W, B)
    patches = pixels.index_select(1, taps.flatten()).view(weight[0].numel(), -1)
    filters = weight.flatten(1)
    product = filters @ patches if bias is None else torch.addmm(bias[:, None], filters, patches)
    # A copy, not a view: the next layer may change it in place.
    return product.view(-1, *taps.shape[2:], len(x)).permute(3, 0, 1, 2).clone(memory_format=torch.channels_last)


@lru_cache(maxsize=64)
def _taps(image: tuple[int, ...], kernel: tuple[int, ...], *steps: tuple[int, ...]) -> Tensor:
    """Return the pixel that each tap of a filter reads at each position, (kH, kW, H', W'), from 1; 0 is the padding.

    `steps` are the stride, the padding and the dilation.
    """
    import torch

    stride, padding, dilation = steps
    with torch.inference_mode(False):  # a later backward pass needs the cached tensor
        numbers = torch.arange(1, image[0] * image[1] + 1, device="cpu").view(image)
        taps = torch.nn.functional.pad(numbers, (padding[1], padding[1], padding[0], padding[0]))
        for axis in (0, 1):
            taps = taps.unfold(axis, dilation[axis] * (kernel[axis] - 1) + 1, stride[axis])[..., :: dilation[axis]]
        return taps.permute(2, 3, 0, 1).contiguous()
