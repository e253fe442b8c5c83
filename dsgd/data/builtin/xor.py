"""The XOR data set: x uniform on {-1, 1}^d, with label y = x1 x2.

Source: Wen, Li & Ma 2023, arXiv 2307.11007, section 2 (P_xor) and condition 1; no label is ever wrong.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np

from dsgd.data_arrays.examples import DataSet, Examples, Inputs
from dsgd.data_arrays.representatives import SHUFFLED
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value

SIGNS = ((1, 1), (1, -1), (-1, 1), (-1, -1))  # of x1 and x2
MOST_NUMBERS = 2**26


@dataclass(frozen=True)
class Xor:
    """Random signs labelled by the product of the first two, with the squared error (f - y)^2.

    Inputs have the shape (dimension,). The label is 1 where x1 x2 = 1 and 0 where it is -1.

    - `dimension`: the number of signs in an input
    - `train_size`, `test_size`: the number of examples
    - `split`: the seed of the examples
    - `crossed`: let the training inputs satisfy the paper's condition 1: all four signs of (x1, x2) times train_size /
      4 draws of the other signs, redrawn until their differences span all directions
    """

    dimension: int = 30
    train_size: int = 100
    test_size: int = 5000
    split: int = 0
    crossed: bool = False

    _order = SHUFFLED

    def __post_init__(self) -> None:
        if self.dimension < 2:
            raise bad_value("dimension", self.dimension, "at least 2")
        for name in ("train_size", "test_size"):
            if getattr(self, name) < 1:
                raise bad_value(name, getattr(self, name), "at least 1")
        examples = self.train_size + self.test_size
        if self.dimension * examples > MOST_NUMBERS:
            raise bad_value(
                "dimension",
                self.dimension,
                f"at most {MOST_NUMBERS // examples} for {examples} examples",
            )
        if self.split < 0:
            raise bad_value("split", self.split, "a number from 0 on")
        if self.crossed and (self.train_size % 4 or self.train_size < 4 * (self.dimension - 1)):
            raise bad_value(
                "train_size",
                self.train_size,
                f"a multiple of 4 that is at least {4 * (self.dimension - 1)}, for crossed inputs of dimension "
                f"{self.dimension}",
            )

    @property
    def alike(self) -> Xor:
        """Return the first draw of these sizes: runs that differ only in the draw are trained together."""
        return replace(self, split=0)

    def load(self) -> DataSet:
        """Load the data set; a few milliseconds the first time."""
        return _load(self)


@lru_cache(maxsize=64)
def _load(spec: Xor) -> DataSet:
    train = _crossed(spec) if spec.crossed else _signs(spec, spec.train_size, spec.dimension, "train")
    test = _signs(spec, spec.test_size, spec.dimension, "test")
    found = hashlib.sha256(train.tobytes() + test.tobytes()).hexdigest()
    return DataSet(_labelled(train), _labelled(test), 2, found, "signed_squared_error")


def _crossed(spec: Xor) -> Inputs:
    for attempt in range(100):
        rest = _signs(spec, spec.train_size // 4, spec.dimension - 2, "crossed", attempt)
        if np.linalg.matrix_rank(rest[1:] - rest[0]) == spec.dimension - 2:
            pairs = np.repeat(np.array(SIGNS, np.float32), len(rest), axis=0)
            return np.concatenate([pairs, np.tile(rest, (len(SIGNS), 1))], axis=1)
    raise bad_value(
        "train_size",
        spec.train_size,
        f"more, so that the crossed inputs of split {spec.split} differ in all {spec.dimension - 2} directions",
    )


def _signs(spec: Xor, count: int, dimension: int, *purpose: str | int) -> Inputs:
    bits = generator(spec.split, "xor", *purpose).integers(0, 2, (count, dimension))
    return (2 * bits - 1).astype(np.float32)


def _labelled(x: Inputs) -> Examples:
    return Examples(x, (x[:, 0] * x[:, 1] > 0).astype(np.int64))
