"""Send every number as a code of a few bits, and for each block the scale of its codes.

A block that holds NaN or infinity has a scale that is not finite, so its receiver gets no finite number of it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row, stream_key
from dsgd.errors import KnobError
from dsgd.gossip.compression.blocks import Blocks, blocks_of, cut, few_rows
from dsgd.gossip.compression.compressor import check_whole
from dsgd.gossip.compression.message import Compressed
from dsgd.gossip.compression.packing import Bits

if TYPE_CHECKING:
    from torch import Tensor

Encode = Callable[["Tensor", slice, Blocks], tuple["Tensor", "Tensor"]]


@dataclass(frozen=True)
class Sign:
    """The sign of every number, times the mean of their magnitudes: one bit per number. 0 counts as positive.

    Karimireddy et al. 2019, arXiv 1901.09847.

    - `per_tensor`: a scale for each tensor, not one for the whole vector
    - `block`: a scale for every so many numbers; 0 for no such blocks
    """

    per_tensor: bool = False
    block: int = 0

    def __post_init__(self) -> None:
        check_whole("block", self.block, 0)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        def encode(x: Tensor, rows: slice, blocks: Blocks) -> tuple[Tensor, Tensor]:
            return x < 0, _norm(x, 1) / blocks.length

        def decode(negative: Tensor, scale: Tensor) -> Tensor:
            return negative.mul_(-2).add_(1).mul_(scale)

        return _coded(p, noise, blocks_of(p, self.per_tensor, self.block), 1, encode, decode)

    def gamma(self, layout: Layout) -> float:
        return 0.4


@dataclass(frozen=True)
class Qsgd:
    """Every magnitude rounded at random to a multiple of the norm over `levels`, with its sign.

    Alistarh et al. 2017, arXiv 1610.02132. For d numbers and s levels the result is divided by
    1 + min(d / s^2, sqrt(d) / s), which makes it a contraction: Koloskova et al. 2019, arXiv 1902.00340. Codes have
    a fixed length, where the paper has Elias's.

    - `levels`: s, the number of magnitudes above 0
    - `unbiased`: do not divide, so that the expected message is the vector; its error may exceed the vector
    - `per_tensor`: a norm for each tensor, not one for the whole vector
    - `block`: a norm for every so many numbers, the paper's buckets; 0 for no such blocks
    """

    levels: int = 15
    unbiased: bool = False
    per_tensor: bool = False
    block: int = 0

    def __post_init__(self) -> None:
        check_whole("levels", self.levels, 1, 2**15 - 1)
        check_whole("block", self.block, 0)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        s = self.levels

        def encode(x: Tensor, rows: slice, blocks: Blocks) -> tuple[Tensor, Tensor]:
            norm = _norm(x, 2)
            exact = _over(x.abs(), norm.to(x.dtype)).mul_(s)
            level = exact.floor()
            level += _uniform(x, noise, noise.rows[rows], blocks.start) < exact - level
            scale = norm / s if self.unbiased else norm / (s * self._excess(blocks.length))
            return level.clamp_(max=s).copysign_(x).add_(s), scale

        def decode(code: Tensor, scale: Tensor) -> Tensor:
            return code.sub_(s).mul_(scale)

        return _coded(p, noise, blocks_of(p, self.per_tensor, self.block), (2 * s).bit_length(), encode, decode)

    def gamma(self, layout: Layout) -> float:
        blocks = cut(layout.sizes if self.per_tensor else (layout.d,), self.block)
        excess = self._excess(max(one.length for one in blocks))
        if self.unbiased and excess > 2:  # an error above the vector grows in the estimates, whatever gamma is
            got = "none, and no value is safe with an unbiased qsgd whose error may exceed the vector"
            raise KnobError("algorithm.gamma", f"got {got}; expected unbiased=false, or block={self.levels**2} or less")
        return 1 / (excess * excess if self.unbiased else excess)

    def _excess(self, d: int) -> float:
        """Return the bound on the expected squared norm of an unbiased message, over that of its d numbers."""
        return 1 + min(d / self.levels**2, math.sqrt(d) / self.levels)


@dataclass(frozen=True)
class Int8:
    """Every number rounded to the nearest multiple of a 127th of the largest magnitude: one byte per number.

    - `per_tensor`: a scale for each tensor, not one for the whole vector
    - `block`: a scale for every so many numbers; 0 for no such blocks
    """

    per_tensor: bool = False
    block: int = 0

    def __post_init__(self) -> None:
        check_whole("block", self.block, 0)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        def encode(x: Tensor, rows: slice, blocks: Blocks) -> tuple[Tensor, Tensor]:
            largest = x.abs().amax(dim=2, keepdim=True)
            return _over(x, largest).mul_(127).round_().add_(127), largest

        def decode(code: Tensor, largest: Tensor) -> Tensor:
            return code.sub_(127).div_(127).mul_(largest)

        return _coded(p, noise, blocks_of(p, self.per_tensor, self.block), 8, encode, decode)

    def gamma(self, layout: Layout) -> float:
        return 1.0


@dataclass(frozen=True)
class Quantized:
    """A sign, and the nearest of 2^(bits - 1) evenly spaced magnitudes from the smallest to the largest.

    It spends no code on numbers below the smallest, so it suits the `values` of `top_k`.

    - `bits`: the bits of each number, including its sign
    - `per_tensor`: a range for each tensor, not one for the whole vector
    - `block`: a range for every so many numbers; 0 for no such blocks
    """

    bits: int = 2
    per_tensor: bool = False
    block: int = 0

    def __post_init__(self) -> None:
        check_whole("bits", self.bits, 2, 16)
        check_whole("block", self.block, 0)

    def compress(self, p: Params, noise: Noise) -> Compressed:
        import torch

        levels = 2 ** (self.bits - 1)

        def encode(x: Tensor, rows: slice, blocks: Blocks) -> tuple[Tensor, Tensor]:
            size = x.abs()
            low, high = size.amin(dim=2, keepdim=True), size.amax(dim=2, keepdim=True)
            level = _over(size.sub_(low), high - low).mul_(levels - 1).round_()
            return level.add_(x < 0, alpha=levels), torch.cat([low, high], dim=2)

        def decode(code: Tensor, ends: Tensor) -> Tensor:
            low, high = ends.split(1, dim=2)
            size = (code % levels).div_(levels - 1).mul_(high - low).add_(low)
            return size.where(code < levels, -size)

        return _coded(p, noise, blocks_of(p, self.per_tensor, self.block), self.bits, encode, decode)

    def gamma(self, layout: Layout) -> float:
        return min(1.0, 0.2 * (self.bits - 1))


def _coded(
    p: Params,
    noise: Noise,
    all_blocks: Sequence[Blocks],
    width: int,
    encode: Encode,
    decode: Callable[[Tensor, Tensor], Tensor],
) -> Compressed:
    """Return the messages of a quantizer. Its two functions compute in float32 or wider.

    Args:
        p: The vectors.
        noise: The step's random numbers.
        all_blocks: The blocks of a vector.
        width: The bits of a code.
        encode: Takes some rows of some blocks (k, number, length), the slice of these rows, and the blocks. It returns
            codes of the same shape, and scales (k, number, any).
        decode: Takes codes, which it may overwrite, and scales. It returns the numbers.
    """
    import torch

    like, wide = p.matrix.new_empty(0, p.matrix.shape[1]), torch.promote_types(p.matrix.dtype, torch.float32)
    codes = p.matrix.new_empty(p.matrix.shape, dtype=torch.uint8 if width <= 8 else torch.int32)
    scales = []
    for blocks in all_blocks:
        x, found = blocks.of(p.matrix), []
        for rows in few_rows(x):
            blocks.of(codes)[rows], scale = encode(x[rows].to(wide), rows, blocks)
            found.append(scale.to(wide))
        scales.append(torch.cat(found))

    def vectors(tensors: Sequence[Tensor], senders: Sequence[Row]) -> Tensor:
        out = new_matrix(len(tensors[0]), like)
        for blocks, scale in zip(all_blocks, tensors[1:], strict=True):
            code = blocks.of(tensors[0])
            for rows in few_rows(code):
                blocks.of(out)[rows] = decode(code[rows].to(wide), scale[rows])
        return out

    return Compressed(p, noise, [codes if width == 8 else Bits(codes, width), *scales], vectors)


def _norm(x: Tensor, order: int) -> Tensor:
    """Return the norm of each block. In float64 the order of the sum, and so the threads, do not reach a float32."""
    size = x.abs().double()
    return size.sum(dim=2, keepdim=True) if order == 1 else size.square_().sum(dim=2, keepdim=True).sqrt()


def _over(x: Tensor, scale: Tensor) -> Tensor:
    """Return x / scale, and 0 where that is not finite: in a block of zeros, or in one whose scale tells of it."""
    return (x / scale).nan_to_num_(0.0, 0.0, 0.0)


def _uniform(x: Tensor, noise: Noise, senders: Sequence[Row], start: int) -> Tensor:
    """Return numbers from [0, 1) like `x`, each row keyed by its sender. CPU and CUDA streams differ."""
    import torch

    drawn, stream = x.new_empty(x.shape, dtype=torch.float32), torch.Generator(device=x.device)
    for row, (seed, replica) in zip(drawn, senders, strict=True):
        row.uniform_(generator=stream.manual_seed(stream_key(seed, *noise.path, "qsgd", noise.step, start, replica)))
    return drawn
