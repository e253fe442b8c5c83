"""Gaussian inputs with the labels of a hidden linear model, for linear and logistic regression.

Source: the generated problems of Li, Cen, Chen & Chi 2020, arXiv 1909.05844.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np

from dsgd.data.builtin.generated import MOST_NUMBERS, Generated, check_parameters, digest_of, examples_of
from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.ensemble.kernels.criteria import HALF_SQUARED
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value, check_least

TEST_SIZE = 1000


@dataclass(frozen=True, eq=False, repr=False)
class Synthetic(Generated):
    """Linear or logistic regression on Gaussian inputs, with labels from hidden weights that are uniform in [0, 1].

    There are 1,000 test examples. By default the run has a linear model with one output and no bias that starts at 0,
    float64, and the metric `optimum`.

    - `train_size`: the number of training examples of all nodes together
    - `dimension`: the number of inputs
    - `scale`: the standard deviation of the first input
    - `condition`: the variance of the first input divided by that of the last; it falls as a power of the index
    - `noise`: the standard deviation of the noise on numbers, or the probability that a class is flipped
    - `labels`: numbers, with half the squared error; or two classes, by the sign, with the logistic loss
    - `split`: the seed of the examples and hidden weights; by default the run's seed
    """

    train_size: int = 20000
    dimension: int = 40
    scale: float = 1.0
    condition: float = 1.0
    noise: float = 0.0
    labels: Literal["numbers", "classes"] = "numbers"
    split: int | None = None

    def __post_init__(self) -> None:
        check_parameters(self, scale=self.scale)
        check_least(self, train_size=1, noise=0)
        if self.labels not in ("numbers", "classes"):
            raise bad_value("labels", self.labels, "one of numbers, classes")
        if self.labels == "classes" and self.noise > 1:
            raise bad_value("noise", self.noise, "a probability in [0, 1] with labels=classes")
        if (self.train_size + TEST_SIZE) * self.dimension > MOST_NUMBERS:
            larger = "train_size" if self.train_size > self.dimension else "dimension"
            wanted = f"less: (train_size + {TEST_SIZE}) * dimension may be at most {MOST_NUMBERS:,}"
            raise bad_value(larger, getattr(self, larger), wanted)

    @property
    def alike(self) -> Synthetic:
        """Return the same value for all draws, so that their runs are trained together."""
        return replace(self, split=None)

    def generate(self) -> DataSet:
        train, test = self._examples("train", self.train_size), self._examples("test", TEST_SIZE)
        if self.labels == "classes":
            return DataSet(train, test, 2, digest_of(train))
        return DataSet(train, test, 1, digest_of(train), HALF_SQUARED)

    def _examples(self, purpose: str, count: int) -> Examples:
        d = self.dimension
        hidden = generator(self.draw, "synthetic", "weights").random(d)
        exponent = math.log(self.condition, d) if d > 1 else 0.0
        x = generator(self.draw, "synthetic", purpose).standard_normal((count, d))
        x *= self.scale * np.arange(1, d + 1) ** (-exponent / 2)

        stream = generator(self.draw, "synthetic", purpose, "noise")
        if self.labels == "classes":
            flipped = stream.random(count) < self.noise
            return examples_of(x, ((x @ hidden > 0) != flipped).astype(np.int64))
        return examples_of(x, (x @ hidden + self.noise * stream.standard_normal(count))[:, None])
