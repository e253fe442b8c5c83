"""Trace training examples back to the user's data, through shuffles, validation splits and other selections."""

from __future__ import annotations

import numpy as np

from dsgd.data.files.table_examples import Rows
from dsgd.data_arrays.examples import DataSet, DataSource, Examples, Labels
from dsgd.ensemble.rng import generator


def source_rows(source: DataSource) -> Labels:
    """Return each training example's row in the user's data, (N,)."""
    return user_rows(source.load())[0]


def user_rows(data: DataSet) -> tuple[Labels, int]:
    """Return each training example's row in the user's data, (N,), and the number of rows that these have.

    The data sets of `per_replica` count as one after another.
    """
    train = data.train
    if train.columns.user_rows is not None and len(train.columns.user_rows) == len(train):
        return train.columns.user_rows, train.columns.user_size
    if isinstance(train, Rows) and train.rows is not None:
        return train.rows, train.in_file

    # Other examples are in the user's order, unless their description has their rows.
    rows = np.arange(len(train))
    if len(data.description.rows) == len(train):
        rows = np.array(data.description.rows)
    if train.owners is not None:
        shuffle = generator(0, "owners").permutation(len(train))  # that of `per_replica`
        if np.array_equal(np.sort(train.owners)[shuffle], train.owners):
            rows = rows[shuffle]
    return rows, int(rows.max()) + 1


def numbered(data: DataSet) -> Examples:
    """Return the training examples with their rows in the user's data, which then follow them into every subset."""
    return data.train.with_user_rows(*user_rows(data))


def is_renumbered(data: DataSet) -> bool:
    """Return True if the user's rows differ from the examples' positions, or from the rows of a table."""
    train = data.train
    counted = train.rows if isinstance(train, Rows) and train.rows is not None else np.arange(len(train))
    return not np.array_equal(user_rows(data)[0], counted)
