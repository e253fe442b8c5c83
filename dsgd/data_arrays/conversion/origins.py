"""Record the user's row of each example that a reader has sampled, shuffled or split off."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import numpy as np

from dsgd.data_arrays.examples import DataSet, Labels
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError


@dataclass
class Origin:
    """The record of one pass over a source.

    Args:
        rows: The row of each example that was read.
        size: The number of rows that the source has.
        draws: The parts of the source that would give other examples in another pass, in words.
    """

    rows: Labels = field(default_factory=lambda: np.zeros(0, np.int64))
    size: int = 0
    draws: list[str] = field(default_factory=list)


def with_origins(data: DataSet, origins: Sequence[Origin]) -> DataSet:
    """Return the data with the rows of the training examples. The sources of clients count as one after another."""
    starts = np.cumsum([0, *(origin.size for origin in origins)])
    rows = np.concatenate([start + origin.rows for start, origin in zip(starts[:-1], origins, strict=True)])
    if data.train.owners is not None:
        rows = rows[generator(0, "owners").permutation(len(rows))]  # as the clients' examples are shuffled
    elif np.array_equal(rows, np.arange(len(rows))):
        return data
    return replace(data, train=data.train.with_user_rows(rows, int(starts[-1])))


def as_selection(data: DataSet, origin: Origin) -> DataSet:
    """Return the data that were read from some rows of the user's, with these rows."""
    places = data.train.columns.user_rows
    rows = origin.rows[: len(data.train)] if places is None else origin.rows[places]
    return replace(data, train=data.train.with_user_rows(rows, origin.size))


@contextmanager
def naming_rows(read_unsplit: Callable[[], object]) -> Iterator[None]:
    """Replace an error about a part that dsgd has split off by that of the unsplit data, which has the user's row."""
    try:
        yield
    except InputError as error:
        failure = error
    else:
        return
    with filtered_warnings("ignore"):
        read_unsplit()
    raise failure
