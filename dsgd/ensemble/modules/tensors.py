"""The parameters and buffers of a module by name, as the real numbers that a replica's row holds."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import TYPE_CHECKING

from dsgd.ensemble.params import Layout

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

SMALL = 2**12  # numbers of a tensor that is cheaper to copy than to watch
SAME = 1e-4  # the relative difference of two equal passes; a GPU adds in any order


def trained(module: nn.Module) -> dict[str, nn.Parameter]:
    """Return the parameters that training changes, by name; frozen ones stay in the module."""
    return {name: leaf for name, leaf in module.named_parameters() if leaf.requires_grad}


def tensors_of(module: nn.Module) -> dict[str, Tensor]:
    """Return all parameters and buffers by name."""
    return dict(module.named_parameters()) | dict(module.named_buffers())


def saved_names(module: nn.Module) -> set[str]:
    """Return the names of the parameters and of the buffers that are no caches, without the hooks of `state_dict`."""
    layers = module.named_modules()
    return {*tensors_of(module)} - {f"{at}.{name}".lstrip(".") for at, one in layers for name in _caches(one)}


def _caches(layer: nn.Module) -> set[str]:
    caches: set[str] = vars(layer).get("_non_persistent_buffers_set", set())
    return caches


def as_real(tensor: Tensor) -> Tensor:
    """Return a dense tensor of real numbers; a complex one gets a last axis of 2, as in torch's optimizers."""
    import torch

    dense = tensor if tensor.layout == torch.strided else tensor.to_dense()
    return torch.view_as_real(dense.resolve_conj()) if dense.is_complex() else dense


def from_real(numbers: Tensor, dtype: torch.dtype) -> Tensor:
    """Return the tensor of this type that `as_real` gave these numbers for. Gossip leaves whole numbers inexact."""
    import torch

    if dtype.is_complex:
        return torch.complex(numbers[..., 0], numbers[..., 1]).to(dtype)
    return (numbers if dtype.is_floating_point else numbers.round()).to(dtype)


def layout_of(tensors: Mapping[str, Tensor]) -> Layout:
    """Return the layout of a row with these tensors."""
    shapes = ((*tensor.shape, 2) if tensor.is_complex() else tuple(tensor.shape) for tensor in tensors.values())
    return Layout(tuple(tensors), tuple(shapes))


def row_of(tensors: Mapping[str, Tensor], layout: Layout, like: Tensor) -> Tensor:
    """Return the tensors that the layout names as one row (d,), with the type and device of `like`.

    A buffer that gets its shape in the first pass is NaN until then.
    """
    row = like.new_full((layout.d,), float("nan"))
    for name, place in layout.leaves(row).items():
        if name in tensors and (numbers := as_real(tensors[name].detach())).shape == place.shape:
            place.copy_(numbers)
    return row


def widened(dtype: torch.dtype) -> torch.dtype:
    """Return the type that takes this one's place in a computation in float64."""
    import torch

    return torch.complex128 if dtype.is_complex else torch.float64 if dtype.is_floating_point else dtype


def in_float64(module: nn.Module) -> nn.Module:
    """Convert a module to float64 and return it. torch's `to` would drop imaginary parts, and `double` skips them."""
    for tensor in tensors_of(module.double()).values():
        if tensor.is_complex():
            tensor.data = tensor.data.to(widened(tensor.dtype))
    return module


def has_memory(tensor: Tensor) -> bool:
    """True for an ordinary tensor with numbers at an address: not sparse, quantized, lazy, or of a subclass."""
    import torch

    ordinary = type(tensor) in (torch.Tensor, torch.nn.Parameter) and tensor.layout == torch.strided
    return ordinary and not (tensor.is_meta or tensor.is_quantized or tensor.is_nested) and tensor.numel() > 0


def span(tensor: Tensor) -> range:
    """Return the addresses from a tensor's first byte to its last."""
    last = sum((side - 1) * stride for side, stride in zip(tensor.shape, tensor.stride(), strict=True))
    return range(tensor.data_ptr(), tensor.data_ptr() + (last + 1) * tensor.element_size())


def meet(one: range, other: range) -> bool:
    """True if two spans have an address in common."""
    return one.start < other.stop and other.start < one.stop


def overlapping(tensors: Mapping[str, Tensor]) -> Iterator[tuple[str, str]]:
    """Yield the names of each two tensors that have a number in the same memory."""
    by_storage: dict[int, list[str]] = {}
    for name, tensor in tensors.items():
        if has_memory(tensor):
            by_storage.setdefault(tensor.untyped_storage().data_ptr(), []).append(name)
    for names in by_storage.values():
        spans = {name: span(tensors[name]) for name in names}
        for one, other in combinations(names, 2):
            if meet(spans[one], spans[other]) and _interlock(tensors[one], tensors[other]):
                yield one, other


def _interlock(one: Tensor, other: Tensor) -> bool:
    """True if two views of one storage share a number. Blocks of columns of one matrix do not."""
    import torch

    if one.element_size() != other.element_size():
        return True
    marks = torch.zeros(one.untyped_storage().nbytes() // one.element_size(), dtype=torch.bool, device="cpu")
    marks.as_strided(one.shape, one.stride(), one.storage_offset()).fill_(True)
    return bool(marks.as_strided(other.shape, other.stride(), other.storage_offset()).any())


def checksum(tensor: Tensor) -> int:
    """Return the sum of a tensor's bits as whole numbers. It needs no copy, and does not depend on the threads."""
    bits = _bits(tensor)
    return int(bits.sum(dtype=bits.dtype))


def same_bits(one: Tensor, other: Tensor) -> bool:
    """True if either tensor can stand for the other: they have one type, device and order, and all bits are equal."""
    forms = {(each.dtype, each.device, each.shape, each.stride()) for each in (one, other)}
    return len(forms) == 1 and _bits(one).equal(_bits(other))


def _bits(tensor: Tensor) -> Tensor:
    import torch

    numbers = as_real(tensor.detach())
    return numbers.view({1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}[numbers.element_size()])


def differ(one: Tensor, other: Tensor) -> bool:
    """True unless two tensors have the same shape, type and numbers."""
    if one is other:
        return False
    if (one.shape, one.dtype, one.device) != (other.shape, other.dtype, other.device):
        return True
    if one.is_meta or (has_memory(one) and has_memory(other) and one.is_set_to(other)):
        return False
    one, other = as_real(one.detach()), as_real(other.detach())
    return not (one.equal(other) or (one.is_floating_point() and one.nan_to_num().equal(other.nan_to_num())))


def close(one: Tensor, other: Tensor) -> bool:
    """True if two tensors are equal but for the order of sums."""
    if (one.shape, one.dtype) != (other.shape, other.dtype) or not (one.is_floating_point() or one.is_complex()):
        return not differ(one, other)
    one, other = (as_real(each.detach()).nan_to_num(0, 0, 0) for each in (one, other))
    return not differ(one, other) or bool((one - other).norm() <= SAME * other.norm())
