"""Long-tailed data: class sizes that fall exponentially, from many training examples (head) to few (tail).

Source: CIFAR-LT of Cui et al. 2019, arXiv 1901.05555; with `split` None cut as in ImbSAM's code (Zhou et al. 2023,
arXiv 2308.07815). CIFAR100-LT of factor 100 is `largest` 500, `imbalance` 0.01: 10,847 images.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from dsgd.data.derived.source_rows import numbered
from dsgd.data_arrays.examples import DataSet, DataSource
from dsgd.data_arrays.representatives import Order, order_of
from dsgd.ensemble.rng import generator
from dsgd.errors import KnobError, bad_value

if TYPE_CHECKING:
    from dsgd.data_arrays.examples import Labels

Indices = npt.NDArray[np.int64]


@dataclass(frozen=True)
class LongTail:
    """The examples of `source` with class sizes that fall exponentially, from `largest` to few.

    The class of rank r, from 0, keeps int(largest * imbalance^(r / (classes - 1))) training examples. The examples stay
    in the source's order.

    - `source`: the data set
    - `largest`: the number of training examples of the largest class
    - `imbalance`: the size of the smallest class relative to the largest
    - `split`: the seed of ranks and examples. Without it, ranks follow the classes' numbers, and each class keeps its
      first examples.
    - `test_each`: the number of test examples of each class, the first ones; all by default
    """

    source: DataSource
    largest: int = 500
    imbalance: float = 0.01
    split: int | None = None
    test_each: int | None = None

    def __post_init__(self) -> None:
        if not 0 < self.imbalance <= 1:
            raise bad_value(
                "imbalance", self.imbalance, "a number above 0 and at most 1, the rarest class's relative size"
            )
        if not self.largest * self.imbalance >= 1:
            raise bad_value(
                "largest",
                self.largest,
                f"at least {1 / self.imbalance:g}, so that the rarest class keeps an example at imbalance "
                f"{self.imbalance}",
            )
        if self.split is not None and self.split < 0:
            raise bad_value("split", self.split, "at least 0, or left out for classes in their order")
        if self.test_each is not None and self.test_each < 1:
            raise bad_value("test_each", self.test_each, "at least 1, or left out for all")

    def load(self) -> DataSet:
        """Load the data set. Raise ValueError if the source has fewer than two classes, or too few examples of one."""
        whole = self.source.load()
        labels = whole.labels.tolist()
        if len(labels) < 2:
            raise KnobError("source", f"got {len(labels)} class; expected data of at least 2 classes")
        counts = dict(zip(labels, self.counts(len(labels)).tolist(), strict=True))
        train = kept(self._ordered(whole.train.y), whole.train.y, counts, "training", "largest", self.largest)
        test = np.arange(len(whole.test))
        if self.test_each is not None:
            each = dict.fromkeys(labels, self.test_each)
            test = kept(test, whole.test.y, each, "test", "test_each", self.test_each)
        return replace(
            whole,
            train=numbered(whole).subset(train),
            test=whole.test.subset(test),
        )

    def counts(self, classes: int) -> Indices:
        """Return the number of training examples of each class, shape (classes,)."""
        shares = [self.imbalance ** (rank / (classes - 1)) for rank in self._ranks(classes)]
        return np.array([int(self.largest * share) for share in shares])

    @property
    def _order(self) -> Order:
        # Without a seed, the examples of rare classes all lie at the beginning.
        return Order() if self.split is None else order_of(self.source)

    def _ranks(self, classes: int) -> Indices:
        if self.split is None:
            return np.arange(classes)
        return generator(self.split, "long_tail", "ranks").permutation(classes)

    def _ordered(self, y: Labels) -> Indices:
        """Return the indices of the examples, those to keep first in each class."""
        indices = np.arange(len(y))
        return indices if self.split is None else generator(self.split, "long_tail", "examples").permutation(indices)


def kept(places: Indices, y: Labels, counts: Mapping[int, int], kind: str, knob: str, given: int) -> Indices:
    """Return the first counts[k] of the indices `places` with y = k, for all k, sorted.

    Raise KnobError if there are fewer. It names the parameter `knob`, whose value is `given`.
    """
    found = []
    for label, count in counts.items():
        own = places[y[places] == label]
        if not len(own):
            raise KnobError("source", f"got no {kind} examples of class {label}; expected some of each class")
        if len(own) < count:
            there = f"class {label} has {len(own)} {kind} examples, not {count}"
            raise bad_value(knob, given, f"a smaller number: {there}")
        found.append(own[:count])
    return np.sort(np.concatenate(found))
