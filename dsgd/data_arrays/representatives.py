"""Choose the examples that stand for a data set: a seeded sample of all of them.

The first examples of shuffled built-in data are such a sample.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np
import numpy.typing as npt

from dsgd.declarations import declared
from dsgd.ensemble.rng import generator

Indices = npt.NDArray[np.int64]
Labels = npt.NDArray[np.int64]

SURE = 50  # differing neighbours expected in a stretch: by chance a third as many are found once in 10^8


@dataclass(frozen=True)
class Order:
    """The known order of a data set's examples. A built-in data set declares it as `_order`.

    Args:
        train_shuffled: The training examples are in random order.
        test_shuffled: The test and validation examples are.
        chronological: A validation set should follow the training examples, as in a stream.
        holds_out_last: The last examples are the validation set, even if they seem sorted.
    """

    train_shuffled: bool = False
    test_shuffled: bool = False
    chronological: bool = False
    holds_out_last: bool = False


SHUFFLED = Order(train_shuffled=True, test_shuffled=True)


@dataclass(frozen=True)
class _OrderTraits:
    """A data set's own order, or the source whose order it keeps."""

    _order: Order | None = None
    source: object = None


def source_of(data: object) -> Any:
    """Return the data set that another one wraps, or None."""
    return declared(_OrderTraits, data).source


def layers_of(data: object) -> list[Any]:
    """List a data set and those that it wraps, from the outside in. The last is its reader."""
    source = source_of(data)
    return [data] if source is None else [data, *layers_of(source)]


def order_of(data: object) -> Order:
    """Return the order of a data set without loading it. That of a user's class or subclass is unknown."""
    if not type(data).__module__.startswith("dsgd."):
        return Order()
    traits = declared(_OrderTraits, data)
    if traits._order is None and traits.source is not None:
        return order_of(traits.source)
    return traits._order or Order()


def seeded_sample(total: int, count: int, *key: int) -> Indices:
    """Return `count` random indices below `total`, or all, in ascending order. They are the same in every run."""
    return _seeded_sample(total, count, *key).copy()


@lru_cache(maxsize=16)  # every evaluation asks again, and a corpus has millions of windows to permute
def _seeded_sample(total: int, count: int, *key: int) -> Indices:
    return np.sort(generator(0, "representatives", *key).permutation(total)[:count])


def in_blocks(y: Labels) -> bool:
    """True if the data, or a stretch of them, are sorted by class.

    Neighbours then differ less than a third as often as by chance. Other labels than classes count as sorted.
    """
    if y.ndim > 1:
        return True
    differ, share = np.diff(y) != 0, np.bincount(y) / len(y)
    expected = 1 - np.square(share).sum()
    stretches = min(10, max(1, int(expected * len(differ) / SURE)))
    return any(np.count_nonzero(part) < expected * len(part) / 3 for part in np.array_split(differ, stretches))


def representatives(y: Labels, count: int, blocks: bool, last: bool = False) -> slice | Indices:
    """Return the indices of `count` examples: the first, or the `last`.

    If the data are sorted in `blocks`, and a class's share is off by more than a third, random ones are taken instead.
    They are the same in every run.
    """
    part = slice(len(y) - count, None) if last else slice(count)
    if not blocks or (y.ndim == 1 and _alike(y[part], y)):
        return part
    return seeded_sample(len(y), count)


def _alike(part: Labels, y: Labels) -> bool:
    share = np.bincount(y) / len(y)
    return bool((np.abs(np.bincount(part, minlength=len(share)) / len(part) - share) <= share / 3).all())
