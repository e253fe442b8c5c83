"""Draw the masks of dropout on a CPU with the very bits of torch's `bernoulli_`, several times as fast.

Torch calls its Mersenne Twister (Matsumoto & Nishimura 1998) twice for each number, one call at a time. That takes up
to a quarter of a transformer's step. A compiled loop advances the same generator by whole blocks of its state.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.compiled import compiled

if TYPE_CHECKING:
    from torch import Generator, Tensor

Fill = Callable[["Tensor", float, "Generator"], bool]  # draws a mask with a share p of ones, or returns False

WORDS, SHIFT = 624, 397  # the Twister's n and m
STATE_BYTES = 5056  # of `Generator.get_state()`
LARGE_MASK = 2**12  # numbers; torch draws fewer before the state has been read and written


@cache
def quick_masks() -> Fill | None:
    """Return the function that draws masks, if numba is installed and this build of torch draws the same ones."""
    import torch

    try:
        fill = partial(_fill, compiled(_draw))
    except ImportError:
        return None
    ours, torchs = (torch.Generator().manual_seed(1) for _ in range(2))
    for _ in range(2):  # from a fresh state, and from an odd place within one
        mask = torch.empty(LARGE_MASK, dtype=torch.float32, device="cpu")
        if not fill(mask, 0.7, ours) or not mask.equal(torch.empty_like(mask).bernoulli_(0.7, generator=torchs)):
            return None
        for generator in (ours, torchs):
            mask[:1].uniform_(generator=generator)
    return fill if ours.get_state().equal(torchs.get_state()) else None


def _fill(draw: Callable[..., int], mask: Tensor, p: float, generator: Generator) -> bool:
    """Do what `mask.bernoulli_(p, generator=generator)` does. Return False for a mask that is left to torch."""
    import torch

    ordinary = type(mask) is torch.Tensor and mask.dtype == torch.float32 and mask.numel() >= LARGE_MASK
    if not (ordinary and 0 <= p <= 1 and mask.is_contiguous()) or len(state := generator.get_state()) != STATE_BYTES:
        return False
    try:
        numbers = mask.numpy().reshape(-1)
    except (RuntimeError, TypeError):  # it needs a gradient, has no memory, or is on another device
        return False
    # The state has the seed; one more than the words that are left, and a flag; the next word's place; and the words.
    halves, wholes = state.numpy().view(np.int32), state.numpy().view(np.int64)
    place = draw(wholes[3 : 3 + WORDS], WORDS + 1 - int(halves[2]), math.ceil(p * 2**53), numbers)
    halves[2], wholes[2] = WORDS + 1 - place, place
    generator.set_state(state)
    torch.autograd.graph.increment_version(mask)
    return True


def _draw(words: np.ndarray, place: int, limit: int, mask: np.ndarray) -> int:
    """Write 1 where the last 53 bits of two outputs are below `limit`, else 0. Return the next word's place."""
    outputs, held, done = np.empty(WORDS + 1, np.int64), 0, 0
    while done < len(mask):
        if place == WORDS:
            # Three ranges without a remainder in their indices, so that the compiler takes several words at once.
            for k in range(WORDS - SHIFT):
                y = (words[k] & 0x80000000) | (words[k + 1] & 0x7FFFFFFF)
                words[k] = words[k + SHIFT] ^ (y >> 1) ^ (-(y & 1) & 0x9908B0DF)
            for k in range(WORDS - SHIFT, WORDS - 1):
                y = (words[k] & 0x80000000) | (words[k + 1] & 0x7FFFFFFF)
                words[k] = words[k + SHIFT - WORDS] ^ (y >> 1) ^ (-(y & 1) & 0x9908B0DF)
            y = (words[WORDS - 1] & 0x80000000) | (words[0] & 0x7FFFFFFF)
            words[WORDS - 1] = words[SHIFT - 1] ^ (y >> 1) ^ (-(y & 1) & 0x9908B0DF)
            place = 0
        count = min(WORDS - place, 2 * (len(mask) - done) - held)
        taken, tempered = words[place:], outputs[held:]
        for k in range(count):
            y = taken[k] ^ (taken[k] >> 11)
            y ^= (y << 7) & 0x9D2C5680
            y ^= (y << 15) & 0xEFC60000
            tempered[k] = y ^ (y >> 18)
        place, held, rest = place + count, held + count, mask[done:]
        for k in range(held // 2):
            rest[k] = ((outputs[2 * k] & 0x1FFFFF) << 32 | outputs[2 * k + 1]) < limit
        outputs[0] = outputs[held - 1]  # an odd one waits for the next block's first
        done, held = done + held // 2, held % 2
    return place
