"""Open-world data: train on some classes only; the others first appear in the test examples."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from dsgd.data.derived.source_rows import numbered
from dsgd.data_arrays.examples import DataSet, DataSource, InputTraits
from dsgd.declarations import declared
from dsgd.ensemble.rng import generator
from dsgd.errors import KnobError, bad_value


@dataclass(frozen=True)
class EmergingClasses:
    """Data whose training examples have only some of the classes; the others first appear in the tests.

    The classes are numbered anew, so that those trained on are 0 to `base` - 1.

    - `source`: the data set with all classes
    - `base`: the number of classes to train on
    - `order`: the seed of the new order of classes
    """

    source: DataSource
    base: int = 6
    order: int = 0

    def __post_init__(self) -> None:
        if self.base < 2:
            raise bad_value("base", self.base, "at least 2 classes")
        if self.order < 0:
            raise bad_value("order", self.order, "at least 0")

    def load(self) -> DataSet:
        """Load the data set. Raise ValueError if no class is left to emerge."""
        whole = self.source.load()
        labels = whole.labels
        if len(labels) < 3:
            raise KnobError("source", f"got {len(labels)} classes; expected data of 3 or more, so that some emerge")
        if self.base >= len(labels):
            raise bad_value("base", self.base, f"2 to {len(labels) - 1}, so that some classes emerge")
        number = np.zeros(whole.classes, np.int64)
        number[labels] = generator(self.order, "classes", "order").permutation(len(labels))
        train, test = number[whole.train.y], number[whole.test.y]
        known = train < self.base
        trained = replace(numbered(whole), y=train).subset(known)
        validation = None if whole.validation is None else replace(whole.validation, y=number[whole.validation.y])

        encoding = whole.description.encoding
        before = encoding.source_classes or range(whole.classes)
        source_classes = [before[label] for label in labels[np.argsort(number[labels])]]
        return replace(
            whole,
            train=trained if declared(InputTraits, trained.x).drawn else trained.loaded(),
            test=replace(whole.test, y=test),
            validation=validation,
            description=replace(whole.description, encoding=replace(encoding, source_classes=source_classes)),
        )
