"""An empty data set, for models whose output is itself the loss, such as quadratic landscapes."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cache

import numpy as np

from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.data_arrays.representatives import SHUFFLED


@dataclass(frozen=True)
class NoData:
    """No data, for models whose output is itself the loss, such as quadratic ones.

    There is one empty input of shape (0,) with label 0, for training and for testing.
    """

    _order = SHUFFLED

    def load(self) -> DataSet:
        """Load the data set with its one empty example."""
        return _load()


@cache
def _load() -> DataSet:
    empty = Examples(np.zeros((1, 0), np.float32), np.zeros(1, np.int64))
    return DataSet(empty, empty, classes=1, sha256=hashlib.sha256().hexdigest(), criterion="output")
