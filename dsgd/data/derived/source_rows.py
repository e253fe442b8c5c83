"""Trace training examples back to the user's data, through shuffles, validation splits and other selections."""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, replace

import numpy as np

from dsgd.data.columns import columns_of
from dsgd.data.derived.emerging_classes import EmergingClasses
from dsgd.data.derived.held_out import HeldOut, HeldOutRows, HeldOutSplit
from dsgd.data.derived.input_noise import InputNoise
from dsgd.data.derived.label_noise import LabelNoise
from dsgd.data.derived.long_tail import LongTail
from dsgd.data.derived.regression import Regression
from dsgd.data.derived.resized import Resized
from dsgd.data.derived.validation import Validated, ValidatedOn
from dsgd.data.examples import DataSet, DataSource, Labels
from dsgd.data.files.table_examples import Rows
from dsgd.ensemble.rng import generator

ROW = "source row"


def source_rows(source: DataSource) -> Labels:
    """Return each training example's index in the innermost data set, (N,).

    For a table that is its row. The data sets of `per_replica` count as one after another.
    """
    # A subclass may select in another way.
    if type(source).__module__.startswith("dsgd."):
        if isinstance(source, ValidatedOn | HeldOutSplit | LabelNoise | InputNoise | Regression | Resized):
            return source_rows(source.source)
        if isinstance(source, Validated | HeldOut | HeldOutRows | LongTail | EmergingClasses):
            numbered = copy(source)  # `replace` would drop a validation split's rule
            vars(numbered)["source"] = _Numbered(source.source)
            return numbered.load().train.columns[ROW]

    data = source.load()
    train = data.train
    if isinstance(train, Rows) and train.rows is not None:
        return train.rows
    rows = np.arange(len(train))
    if len(data.description.rows) == len(train):
        rows = np.array(data.description.rows)
    if train.owners is not None:
        shuffle = generator(0, "owners").permutation(len(train))  # that of `per_replica`
        if np.array_equal(np.sort(train.owners)[shuffle], train.owners):
            return rows[shuffle]
    return rows


@dataclass(frozen=True)
class _Numbered:
    """A data set with its source rows as a column, which follows the examples into every subset."""

    source: DataSource

    def load(self) -> DataSet:
        data = self.source.load()
        own = data.train.columns.subset(slice(None), len(data.train))  # one of them may name the sites
        columns = columns_of({**own, ROW: source_rows(self.source)})
        return replace(data, train=replace(data.train, columns=columns))
