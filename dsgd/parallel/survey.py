"""Find out which tensors differ between the ranks, by checksums, without sending or copying the tensors."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import cache

import torch
from torch import Tensor

from dsgd.parallel.ranks import Ranks

WORDS = 2**18  # of a tensor that are summed at once


@dataclass(frozen=True)
class Finding:
    """What the ranks hold under one name.

    Args:
        alike: Every rank has it as a dense tensor, of the same shape and dtype.
        equal: Every rank has the same bits.
        marked: At least one rank has marked the name.
    """

    alike: bool
    equal: bool
    marked: bool


def survey(ranks: Ranks, tensors: Mapping[str, Tensor], doing: str, marked: Collection[str] = ()) -> dict[str, Finding]:
    """Compare the ranks' tensors by name. All ranks get the same findings in the same order; they may lack names."""
    own = {
        name: [f"{one.dtype}{[*one.shape]}" if is_dense(one) else None, checksum(one), name in marked]
        for name, one in tensors.items()
    }
    heard, findings = ranks.gather(own, doing), {}
    for name in dict.fromkeys(name for told in heard for name in told):
        forms, sums, marks = map(set, zip(*(told.get(name, (None, None, False)) for told in heard), strict=True))
        alike = len(forms) == 1 and None not in forms
        findings[name] = Finding(alike, len(forms) == len(sums) == 1, any(marks))
    return findings


def is_dense(tensor: Tensor) -> bool:
    """Return True for a tensor whose numbers lie in its memory as they are: not sparse, quantized or a wrapper."""
    plain = type(tensor).__torch_dispatch__ is Tensor.__torch_dispatch__
    return plain and tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_meta)


def is_mixable(tensor: Tensor) -> bool:
    """Return True if a mean of such tensors is one of their kind."""
    return tensor.is_floating_point() or tensor.is_complex()


def checksum(tensor: Tensor) -> int:
    """Return 64 bits that depend on every bit of a tensor and on its position; 0 if its numbers cannot be read.

    The tensor's own device computes it, since a frozen body may have gigabytes. Integers make it the same on each.
    """
    if tensor.layout != torch.strided:
        entries = tensor.detach().to_sparse_coo().coalesce()
        return checksum(entries.indices()) ^ checksum(entries.values())
    if not is_dense(tensor) or not tensor.numel():
        return 0
    flat = tensor.detach().resolve_conj().resolve_neg().contiguous().as_strided((tensor.numel(),), (1,))
    # Words of 64 bits would not do: two changes of their top bit, a float's sign, cancel in the sum.
    words = flat.view({1: torch.uint8, 2: torch.int16}.get(flat.element_size(), torch.int32))
    weights = _weights(words.device)
    total = weights.new_zeros(())
    for piece in words.split(WORDS):
        total = total * weights[0] + (piece * weights[: len(piece)]).sum()
    return int(total)


@cache
def _weights(device: torch.device) -> Tensor:
    drawn = torch.randint(2**62, (WORDS,), generator=torch.Generator().manual_seed(0), device="cpu")
    return (2 * drawn + 1).to(device)


def some_of(names: Collection[str]) -> str:
    """Return the first names for a message, and the number of the others."""
    return ", ".join([*names][:3]) + f" and {len(names) - 3} more" * (len(names) > 3)
