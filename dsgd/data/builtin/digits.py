"""The digits data set: 1,797 handwritten digits of 8 x 8 pixels, included in scikit-learn, so there is no download.

Source: E. Alpaydin and C. Kaynak, Optical Recognition of Handwritten Digits, UCI Machine Learning Repository, 1998.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.examples import DataSet, Examples, Labels, Pixels, check_train_size
from dsgd.data_arrays.representatives import SHUFFLED
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value

ALL, TEST = 1797, 360


@dataclass(frozen=True)
class Digits:
    """Handwritten digits of 8 x 8 pixels from scikit-learn: 1,437 to train on, 360 to test on.

    Images have the shape (1, 8, 8), with pixels in [0, 1]. The division into training and test examples does not depend
    on the run's seed.

    - `train_size`: use only the first so many of the shuffled training examples
    - `test_size`: the number of test examples
    - `split`: the seed of the division into training and test examples
    - `centred`: use pixels in [-1, 1]
    """

    train_size: int | None = None
    test_size: int = TEST
    split: int = 0
    centred: bool = False

    _order = SHUFFLED

    def __post_init__(self) -> None:
        if not 1 <= self.test_size < ALL:
            raise bad_value("test_size", self.test_size, f"1 to {ALL - 1}")
        if self.split < 0:
            raise bad_value("split", self.split, "a number from 0 on")
        check_train_size(self.train_size, ALL - self.test_size)

    def load(self) -> DataSet:
        """Load the data set, the first time in about 10 milliseconds.

        Raise ModuleNotFoundError without scikit-learn.
        """
        return _load(self)


@lru_cache(maxsize=8)
def _load(spec: Digits) -> DataSet:
    pixels, y = _pixels_and_labels()
    scaled = pixels / 8 - 1 if spec.centred else pixels / 16
    x = scaled.astype(np.float32).reshape(-1, 1, 8, 8)
    train, test = stratified_split(y, spec.test_size, generator(spec.split, "digits", "split"))
    train = train[: spec.train_size]
    found = hashlib.sha256(pixels.tobytes() + y.tobytes()).hexdigest()
    return DataSet(Examples(x[train], y[train]), Examples(x[test], y[test]), classes=10, sha256=found)


def stratified_split(
    y: Labels, test_size: int, stream: np.random.Generator
) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
    """Return shuffled indices for training and for testing, with equal class proportions up to one example."""
    order = stream.permutation(len(y))
    quantile = np.empty(len(y))
    for label in np.unique(y):
        members = order[y[order] == label]
        quantile[members] = (np.arange(len(members)) + 0.5) / len(members)
    tested = np.isin(order, np.argsort(quantile, kind="stable")[:test_size])
    return order[~tested], order[tested]


def _pixels_and_labels() -> tuple[Pixels, Labels]:
    """Return pixels from 0 to 16, shape (1797, 64), and labels."""
    table = _table()
    return table[:, :-1].astype(np.uint8), table[:, -1].astype(np.int64)


def _table() -> npt.NDArray[np.float64]:
    """Read scikit-learn's file directly in 10 milliseconds; importing sklearn.datasets takes a second."""
    package = find_spec("sklearn")
    for folder in (package and package.submodule_search_locations) or ():
        path = Path(folder) / "datasets" / "data" / "digits.csv.gz"
        if path.is_file():
            return np.loadtxt(path, delimiter=",")
    return _table_by_import()


def _table_by_import() -> npt.NDArray[np.float64]:
    from sklearn.datasets import load_digits  # type: ignore[import-untyped]  # it has no types

    digits = load_digits()
    return np.column_stack([digits.data, digits.target])
