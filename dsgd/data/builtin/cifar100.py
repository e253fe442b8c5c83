"""CIFAR-100: 50,000 + 10,000 colour images of 32 x 32 pixels in 100 classes.

Source: Krizhevsky 2009, Learning Multiple Layers of Features from Tiny Images. Mean and deviation
are those of conf/global_settings.py in github.com/weiaicunzai/pytorch-cifar100.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Literal

from dsgd.data.builtin.cifar_files import PIXELS, TRAIN, examples_of, found, read_batches
from dsgd.data.download import Downloadable
from dsgd.data_arrays.examples import DataSet, check_train_size
from dsgd.data_arrays.representatives import SHUFFLED
from dsgd.errors import bad_value

if TYPE_CHECKING:
    from pathlib import Path

FILES = {"train.bin": TRAIN, "test.bin": 10_000}  # with their records
CLASSES = {"coarse": 20, "fine": 100}  # in the order of a record's labels
MEAN, STD = (0.5071, 0.4867, 0.4408), (0.2675, 0.2565, 0.2761)


@dataclass(frozen=True, init=False)
class Cifar100(Downloadable):
    """CIFAR-100: 50,000 + 10,000 colour images in 100 classes; `download=true` fetches it.

    Images have the shape (3, 32, 32) and are standardised per channel.

    - `train_size`: use only the first so many training examples
    - `labels`: fine for the 100 classes, or coarse for their 20 groups
    - `download`: download the files if they are missing
    """

    train_size: int | None = None
    labels: Literal["fine", "coarse"] = "fine"

    _order = SHUFFLED

    def __init__(
        self, train_size: int | None = None, labels: Literal["fine", "coarse"] = "fine", *, download: bool = False
    ) -> None:
        vars(self).update(train_size=train_size, labels=labels)
        self._permit(download)
        self.__post_init__()

    def __post_init__(self) -> None:
        check_train_size(self.train_size, TRAIN)
        if self.labels not in CLASSES:
            raise bad_value("labels", self.labels, "fine or coarse")

    def load(self) -> DataSet:
        """Load the data set. Raise FileNotFoundError for a missing file, ValueError for one of wrong size or labels."""
        return _load(self, found(100, [*FILES], self._may_download))


@lru_cache(maxsize=2)
def _load(spec: Cifar100, paths: tuple[Path, ...]) -> DataSet:
    train, test = read_batches(paths, 100, {name: count * (2 + PIXELS) for name, count in FILES.items()})
    digest = hashlib.sha256(spec.labels.encode())
    for records in (train, test):
        digest.update(records.data)
    label = [*CLASSES].index(spec.labels)
    splits = examples_of(train[: spec.train_size], label, MEAN, STD), examples_of(test, label, MEAN, STD)
    return DataSet(*splits, classes=CLASSES[spec.labels], sha256=digest.hexdigest())
