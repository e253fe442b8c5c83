"""A compressed message: the tensors that travel, and the vector that a receiver makes of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row
from dsgd.errors import InputError, bad_value
from dsgd.gossip.compression.packing import Bits, bytes_of, numbers_of, pack, unpack

if TYPE_CHECKING:
    from torch import Tensor

Decode = Callable[[Sequence["Tensor"], Sequence[Row]], "Tensor"]


class Compressed(Params):
    """The replicas' messages. As `Params` they are what a receiver reconstructs; arithmetic gives plain `Params`.

    `step.mix`, `step.average` and `step.neighbours` count `size` bytes for each, and send `pack()` between machines.
    Do not write into `matrix`: it may be the vector that was compressed, and receivers would not see the change.

    Args:
        p: The vectors that were compressed.
        noise: The random numbers that the compressor was given.
        parts: All that travels: tensors (rows, ...), or `Bits`. A tensor of booleans takes one bit a number.
        decode: A function `(tensors, senders)` that returns the vectors (k, d) of any k messages. It gets the tensors
            (k, ...) of the parts, and seed and replica of each sender. It must use no other numbers of `p`.

    Attributes:
        size: The bytes of one replica's message.
        packed_size: The length of a row of `pack()`. It is `size`, unless the message comes from `counted_as`.
    """

    __slots__ = ("decode", "packed_size", "parts", "senders", "size")

    def __init__(self, p: Params, noise: Noise, parts: Sequence[Tensor | Bits], decode: Decode) -> None:
        import torch

        self.parts = tuple(
            Bits(part, 1) if isinstance(part, torch.Tensor) and part.dtype == torch.bool else part for part in parts
        )
        tensors = [numbers_of(part) for part in self.parts]
        if not tensors or any(one.shape[:1] != (p.rows,) for one in tensors):
            shapes = [tuple(one.shape) for one in tensors]
            raise InputError(
                f"parts: got the shapes {shapes}; expected tensors ({p.rows}, ...), a row for each replica"
            )
        if any(isinstance(part, Bits) and part.numbers.is_floating_point() for part in self.parts):
            raise InputError("parts: got Bits of floating-point numbers; expected whole numbers, such as x.long()")
        self.decode, self.senders = decode, noise.rows
        self.size = self.packed_size = sum(map(bytes_of, self.parts))
        matrix = decode(tensors, noise.rows)
        if (matrix.shape, matrix.dtype) != (p.matrix.shape, p.matrix.dtype):
            raise InputError(
                f"decode: got {matrix.dtype} {tuple(matrix.shape)}; expected {p.matrix.dtype} "
                f"{tuple(p.matrix.shape)}, like the vectors that were compressed"
            )
        super().__init__(matrix.contiguous(), p.layout)

    @classmethod
    def counted_as(cls, received: Params, size: int) -> Compressed:
        """Return a message that counts as `size` bytes, for a compressor that defines no encoding.

        Receivers get the vectors `received`, which are sent at their full size between machines.
        """
        if isinstance(size, bool) or not isinstance(size, int) or size < 0:
            raise bad_value("size", size, "a whole number of bytes, at least 0")
        message = cls(received, Noise(0, ()), [received.matrix], lambda tensors, senders: tensors[0])
        message.size = size
        return message

    def pack(self) -> Tensor:
        """Return the messages as uint8 (rows, packed_size), on the device of the vectors."""
        import torch

        return torch.cat([pack(part) for part in self.parts], dim=1)

    def unpack(self, payload: Tensor, replicas: Sequence[int]) -> Tensor:
        """Return the vectors (k, d) of other replicas of this run, equal to their own `matrix` to the bit.

        Args:
            payload: Their `pack()` (k, packed_size) of the same step and compressor, on any device.
            replicas: Their numbers.
        """
        if tuple(payload.shape) != (len(replicas), self.packed_size):
            raise bad_value("payload", tuple(payload.shape), f"the shape {(len(replicas), self.packed_size)}")
        if not len(replicas):
            return self.matrix[:0]
        pieces = payload.to(self.matrix.device).split([bytes_of(part) for part in self.parts], dim=1)
        tensors = [unpack(piece, part) for piece, part in zip(pieces, self.parts, strict=True)]
        seed = self.senders[0][0] if self.senders else 0
        return self.decode(tensors, [(seed, int(replica)) for replica in replicas])
