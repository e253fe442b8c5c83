"""Regression on class labels: the squared error, with which sharpness grows to the edge of stability.

Agarwala & Dauphin 2023, arXiv 2302.08692, and Cohen et al. 2021, arXiv 2103.00065, train with it.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import numpy as np

from dsgd.data.builtin.digits import Digits
from dsgd.data_arrays.encoding import Scale
from dsgd.data_arrays.examples import DataSet, DataSource, InputTraits
from dsgd.declarations import declared
from dsgd.errors import KnobError, bad_value


@dataclass(frozen=True)
class Regression:
    """The examples of `source` under the squared error, with which sharpness grows to the edge of stability.

    The loss is |f - y|^2 / 2, with y one-hot minus 1 / classes.

    - `source`: a data set with classes
    - `standardise`: subtract the mean training input from every input, and divide by the standard deviation
    """

    source: DataSource = field(default_factory=Digits)
    standardise: bool = True

    def load(self) -> DataSet:
        """Load the data set. Raise ValueError if the source has no labels."""
        whole = self.source.load()
        if whole.criterion != "cross_entropy" or whole.targets != "classes":
            raise bad_value("source", type(self.source).__name__, "data with labels to regress")
        if whole.tokens or whole.arguments:
            raise KnobError("source", "got tokens; expected numeric inputs")
        if declared(InputTraits, whole.train.x).drawn:
            raise KnobError("source", "got lazily read data; expected lazy=False, or a custom loss")
        whole = replace(whole, train=whole.train.loaded(), criterion="squared_error")
        if not self.standardise:
            return whole

        mean = whole.train.x.mean(axis=0, dtype=np.float64).astype(np.float32)
        spread = (whole.train.x - mean).std(dtype=np.float64).astype(np.float32) or np.float32(1)
        scale = Scale(mean.tolist(), float(spread))
        train, test = (part.mapped(scale.standardise) for part in (whole.train, whole.test))
        validation = None if whole.validation is None else whole.validation.mapped(scale.standardise)
        encoding = whole.description.encoding
        description = replace(whole.description, encoding=replace(encoding, scales=(*encoding.scales, scale)))
        return replace(whole, train=train, test=test, validation=validation, description=description)
