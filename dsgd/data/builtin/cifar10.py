"""CIFAR-10: 50,000 + 10,000 colour images of 32 x 32 pixels in ten classes.

Source: Krizhevsky 2009, Learning Multiple Layers of Features from Tiny Images; https://www.cs.toronto.edu/~kriz/cifar.html.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data.builtin.cifar_files import PIXELS, TRAIN, examples_of, found, read_batches
from dsgd.data.download import Downloadable
from dsgd.data_arrays.examples import DataSet, check_train_size
from dsgd.data_arrays.representatives import SHUFFLED

if TYPE_CHECKING:
    from pathlib import Path

FILES = (*(f"data_batch_{k}.bin" for k in range(1, 6)), "test_batch.bin")
RECORD = 1 + PIXELS  # bytes
FILE_BYTES = 10_000 * RECORD
MEAN, STD = (0.4914, 0.4822, 0.4465), (0.2470, 0.2435, 0.2616)


@dataclass(frozen=True, init=False)
class Cifar10(Downloadable):
    """CIFAR-10: 50,000 + 10,000 colour images in ten classes; `download=true` fetches it.

    Images have the shape (3, 32, 32) and are standardised per channel.

    - `train_size`: use only the first so many training examples
    - `download`: download the files if they are missing
    """

    train_size: int | None = None

    _order = SHUFFLED

    def __init__(self, train_size: int | None = None, *, download: bool = False) -> None:
        vars(self).update(train_size=train_size)
        self._permit(download)
        self.__post_init__()

    def __post_init__(self) -> None:
        check_train_size(self.train_size, TRAIN)

    def load(self) -> DataSet:
        """Load the data set. Raise FileNotFoundError for a missing file, ValueError for one of wrong size or labels."""
        return _load(self, found(10, FILES, self._may_download))


@lru_cache(maxsize=2)
def _load(spec: Cifar10, paths: tuple[Path, ...]) -> DataSet:
    *train, test = read_batches(paths, 10, dict.fromkeys(FILES, FILE_BYTES))
    digest = hashlib.sha256()
    for records in (*train, test):
        digest.update(records.data)
    kept = np.concatenate(train)[: spec.train_size]
    splits = examples_of(kept, 0, MEAN, STD), examples_of(test, 0, MEAN, STD)
    return DataSet(*splits, classes=10, sha256=digest.hexdigest())
