"""A validation set: hold out training examples and test on them, to choose hyper-parameters without the test set."""

from __future__ import annotations

from dataclasses import dataclass, replace
from hashlib import sha256

import numpy as np

from dsgd.data.examples import DataSet, DataSource
from dsgd.data.files.table_examples import Rows
from dsgd.data.representatives import in_blocks, representatives
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value, check_least


@dataclass(frozen=True)
class HeldOut:
    """A validation set: test on some of the training examples of `source`, and train on the others.

    Use it to choose hyper-parameters, because the test set of the source is not read. The last examples are held out,
    or random ones if the examples are sorted by class.

    - `source`: the data set
    - `size`: the number of training examples to test on
    """

    source: DataSource
    size: int

    def __post_init__(self) -> None:
        check_least(self, size=1)

    def load(self) -> DataSet:
        """Load the two parts in the source's order. Raise ValueError if no example is left to train on."""
        whole = self.source.load()
        if self.size >= len(whole.train):
            raise bad_value("size", self.size, f"1 to {len(whole.train) - 1}, so that some are left")
        y = whole.train.y
        tested = representatives(y, self.size, in_blocks(y), last=True)
        trained = slice(-self.size) if isinstance(tested, slice) else np.delete(np.arange(len(y)), tested)
        train, test = whole.train.subset(trained), whole.train.subset(tested).loaded()
        # Random examples are other data than the last ones, which a stored run may have been trained without.
        found = whole.sha256 if isinstance(tested, slice) else sha256(f"{whole.sha256} drawn".encode()).hexdigest()
        return replace(whole, train=train, test=test, sha256=found)


@dataclass(frozen=True)
class HeldOutRows:
    """A validation set for the partition `index_lists`: the other examples keep the numbers by which they are listed.

    Random examples are held out, since the last ones are often all of one replica.
    """

    source: DataSource
    size: int

    def load(self) -> DataSet:
        """Load the two parts in the source's order."""
        whole = self.source.load()
        order = generator(0, "held out").permutation(len(whole.train))
        tested, trained = np.sort(order[: self.size]), np.sort(order[self.size :])
        left = whole.train.subset(trained)
        train = Rows(left.x, left.y, left.owners, columns=left.columns, rows=trained, in_file=len(whole.train))
        return replace(whole, train=train, test=whole.train.subset(tested).loaded())
