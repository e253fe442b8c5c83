"""Send a share of the numbers; the receiver takes the others as 0. Stich et al. 2018, arXiv 1809.07599."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Layout, Params, as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row, generator, stream_key
from dsgd.ensemble.transfers import to_device
from dsgd.errors import bad_value
from dsgd.gossip.compression.blocks import blocks_of, few_rows
from dsgd.gossip.compression.compressor import Compressor, CompressorTraits, check_compressor, check_whole, compress
from dsgd.gossip.compression.floats import Uncompressed
from dsgd.gossip.compression.message import Compressed
from dsgd.gossip.compression.packing import Bits
from dsgd.gossip.compression.quantizers import Quantized

if TYPE_CHECKING:
    import torch
    from torch import Tensor

LONG = 2**14  # numbers; in a longer block a threshold from a sample first rules out most
SAMPLE = 2**12  # numbers at least


def largest(x: Tensor, k: int) -> Tensor:
    """Return the places (rows, number, k) of the k largest magnitudes in each block of `x`, in rising order.

    The result is the same on every device and with any number of threads. Magnitudes are compared as the whole numbers
    that their bits spell. That is their order, with NaN above infinity. Of equal ones the first are taken.
    """
    import torch

    return torch.cat([(plain_largest if x.is_cuda else _on_cpu)(x[rows], k) for rows in few_rows(x)])


def plain_largest(x: Tensor, k: int) -> Tensor:
    """Return `largest` by torch alone. The host waits for no result, and `topk`'s choice among equals is not used."""
    import torch

    size = _as_whole(x) & torch.iinfo(_as_whole(x).dtype).max
    least = size.topk(k, dim=2, sorted=False).values.amin(dim=2, keepdim=True)
    above, equal = size > least, size == least
    kept = above | (equal & (equal.cumsum(dim=2) <= k - above.sum(dim=2, keepdim=True)))
    ranks = torch.arange(1, k + 1, device=x.device).expand(*x.shape[:2], k)
    return torch.searchsorted(kept.cumsum(dim=2), ranks.contiguous())


def _as_whole(x: Tensor) -> Tensor:
    import torch

    return x.view({2: torch.int16, 4: torch.int32, 8: torch.int64}[x.element_size()])


def _on_cpu(x: Tensor, k: int) -> Tensor:
    """Return `largest` by NumPy, whose selection is several times faster, and needs no compiler."""
    import torch

    whole = _as_whole(x).numpy()
    size = (whole & whole.dtype.type(np.iinfo(whole.dtype).max)).reshape(-1, x.shape[2])
    places = np.stack([_among_candidates(one, k) for one in size]) if x.shape[2] >= LONG else _exactly(size, k)
    return torch.from_numpy(places).view(*x.shape[:2], k)


def _among_candidates(size: np.ndarray, k: int) -> np.ndarray:
    """Return the places of the k largest of one long block. The sample decides the time alone, never the result."""
    # An odd stride does not stay in one column of a matrix, whose width is mostly even.
    sample = size[:: (len(size) // SAMPLE - 1) | 1]
    expected = k * len(sample) / len(size)
    rank = math.ceil(expected + 4 * math.sqrt(expected)) + 2
    if 2 * rank < len(sample):
        candidates = np.flatnonzero(size >= np.partition(sample, -rank)[-rank])
        if len(candidates) >= k:
            return np.take(candidates, _exactly(size[None, candidates], k)[0])
    return np.ravel(_exactly(size[None], k))


def _exactly(size: np.ndarray, k: int) -> np.ndarray:
    """Return the places (blocks, k) of the k largest in each row of `size` (blocks, length)."""
    least = np.partition(size, -k, axis=1)[:, -k, None]
    kept = size >= least
    if np.count_nonzero(kept) > k * len(size):
        extra = np.count_nonzero(kept, axis=1) - k
        for row in np.flatnonzero(extra):
            kept[row, np.flatnonzero(size[row] == least[row])[-extra[row] :]] = False
    return np.flatnonzero(kept).reshape(-1, k) % size.shape[1]


class Selection(NamedTuple):
    """The `places` that are sent, and how a receiver does `find` the columns (k, kept) from them and their senders."""

    places: Sequence[Bits]
    find: Callable[[Sequence[Tensor], Sequence[Row]], Tensor]

    def columns(self, senders: Sequence[Row]) -> Tensor:
        """Return the columns (rows, kept) of the rows that were selected from."""
        return self.find([one.numbers for one in self.places], senders)


@dataclass(frozen=True)
class TopK:
    """Top-k sparsification: the fraction `share` of the entries with the largest magnitudes, and their indices.

    Of d numbers it keeps round(share d), at least one; of equal ones the first. A place takes ceil(log2 d) bits.

    - `share`: the fraction of the entries that is sent
    - `per_tensor`: that share of each tensor, not of the whole vector
    - `block`: that share of every so many numbers; 0 for no such blocks
    - `values`: the compressor of the kept numbers, which it gets as one vector
    """

    share: float = 0.01
    per_tensor: bool = False
    block: int = 0
    values: Compressor = field(default_factory=Uncompressed)

    def __post_init__(self) -> None:
        _check_share(self.share)
        check_compressor("values", self.values)
        check_whole("block", self.block, 0)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        return _sparse(p, noise, self.select(p, noise), self.values)

    def select(self, p: Params, noise: Noise) -> Selection:
        """Choose the numbers that are sent."""
        import torch

        all_blocks = blocks_of(p, self.per_tensor, self.block)
        places = [
            Bits(largest(blocks.of(p.matrix), kept(self.share, blocks.length)), (blocks.length - 1).bit_length())
            for blocks in all_blocks
        ]

        def columns(tensors: Sequence[Tensor], senders: Sequence[Row]) -> Tensor:
            if len(all_blocks) == all_blocks[0].number == 1:
                return tensors[0][:, 0]
            firsts = (torch.arange(one.start, one.stop, one.length, device=tensors[0].device) for one in all_blocks)
            return torch.cat([(at + first[:, None]).flatten(1) for at, first in zip(tensors, firsts, strict=True)], 1)

        return Selection(places, columns)

    def gamma(self, layout: Layout) -> float:
        return float(self.share**0.7) * _gamma_of_values(self.values, self.share, layout)


@dataclass(frozen=True)
class QuantizedTopK(TopK):
    """top_k as in SparseLoCo: 128 of every 4,096 numbers of a tensor, with two bits each."""

    share: float = 1 / 32
    per_tensor: bool = True
    block: int = 4096
    values: Compressor = field(default_factory=partial(Quantized, bits=2, block=128))


@dataclass(frozen=True)
class RandomK:
    """A random fraction `share` of the entries, not rescaled. No indices are sent: the receiver repeats the draw.

    Of d numbers it keeps round(share d), at least one. Each replica draws its own in every step.

    - `share`: the fraction of the entries that is sent
    - `values`: the compressor of the kept numbers, which it gets as one vector
    - `on_device`: draw with torch on the run's device, so that a GPU does not wait for NumPy. It takes one number from
      each of k equal stretches of the vector, which begin at a random offset. All devices draw the same indices.
    """

    share: float = 0.01
    values: Compressor = field(default_factory=Uncompressed)
    on_device: bool = field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        _check_share(self.share)
        check_compressor("values", self.values)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        return _sparse(p, noise, self.select(p, noise), self.values)

    def select(self, p: Params, noise: Noise) -> Selection:
        """Choose the numbers that are sent."""
        d, device = p.matrix.shape[1], p.matrix.device
        drawn: dict[Row, np.ndarray] = {}

        def columns(tensors: Sequence[Tensor], senders: Sequence[Row]) -> Tensor:
            if self.on_device:
                keys = [stream_key(seed, *noise.path, "random_k", noise.step, replica) for seed, replica in senders]
                return _stratified_indices(keys, kept(self.share, d), d, device)
            for seed, replica in set(senders) - set(drawn):
                stream = generator(seed, *noise.path, "random_k", noise.step, replica)
                drawn[seed, replica] = np.sort(stream.choice(d, kept(self.share, d), replace=False, shuffle=False))
            return to_device(np.stack([drawn[sender] for sender in senders]), device)

        return Selection([], columns)

    def gamma(self, layout: Layout) -> float:
        return self.share / (2 - self.share) * _gamma_of_values(self.values, self.share, layout)


def kept(share: float, length: int) -> int:
    """Return how many of `length` numbers are sent."""
    return max(1, round(share * length))


def _stratified_indices(keys: Sequence[int], k: int, d: int, device: torch.device) -> Tensor:
    """Return k distinct indices below d for each key, (keys, k). Each index is chosen with probability k / d.

    Torch's generators give other numbers on another model of GPU, and a receiver must repeat its sender's draw. So the
    numbers are hashes of a counter, in exact integer arithmetic: SplitMix64 (Steele et al. 2014).
    """
    import torch

    counter = torch.arange(k + 1, device=device)
    # The constants are written as signed integers, whose products wrap around. The masks make the shifts unsigned.
    z = to_device([key % 2**63 for key in keys], device)[:, None] + counter * (0x9E3779B97F4A7C15 - 2**64)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB)):
        z = (z ^ ((z >> shift) & (2 ** (64 - shift) - 1))) * (factor - 2**64)
    z = (z >> 16) & (2**48 - 1)  # the high bits are the well mixed ones
    edges = counter * d // k
    # The lengths of the stretches differ by one. The random offset gives all indices the same chance nevertheless.
    return (edges[:-1] + z[:, 1:] % edges.diff() + z[:, :1]) % d


def compress_values(values: Compressor, numbers: Tensor, noise: Noise) -> Compressed:
    """Return the messages of the kept `numbers` (rows, k)."""
    return compress(values, as_rows(numbers), replace(noise, path=(*noise.path, "values")))


def _sparse(p: Params, noise: Noise, selection: Selection, values: Compressor) -> Compressed:
    like, count, find = p.matrix.new_empty(0, p.matrix.shape[1]), len(selection.places), selection.find
    inner = compress_values(values, p.matrix.gather(1, selection.columns(noise.rows)), noise)
    decode = inner.decode

    def vectors(tensors: Sequence[Tensor], senders: Sequence[Row]) -> Tensor:
        numbers = decode(tensors[count:], senders)
        return new_matrix(len(numbers), like).zero_().scatter_(1, find(tensors[:count], senders), numbers)

    message = Compressed(p, noise, [*selection.places, *inner.parts], vectors)
    message.size += inner.size - inner.packed_size
    return message


def _gamma_of_values(values: Compressor, share: float, layout: Layout) -> float:
    """Return the factor by which compressed values lower the step size; for a user's that names none, a half."""
    gamma = declared(CompressorTraits, values).gamma
    return gamma(Layout(("rows",), ((kept(share, layout.d),),))) if gamma else 0.5


def _check_share(share: float) -> None:
    if not 0 < share <= 1:
        raise bad_value("share", share, "a number in (0, 1], the fraction that is sent")
