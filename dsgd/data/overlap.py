"""Split sliding windows without a leak: hold out the last rows, and drop the rows that overlap them.

Windows of a text or a time series repeat their neighbours, so random held-out rows would repeat the training rows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median_low

import numpy as np

from dsgd.data.columns import Array
from dsgd.data.examples import DataSet, Examples, Labels
from dsgd.data.representatives import seeded_sample
from dsgd.ensemble.kernels.arguments import Argument

COMPARED_PAIRS = 32
LEAST_PAIRS = 8  # that overlap; fewer may agree by chance
LEAST_POSITIONS = 2  # that two windows share
WITHOUT_OVERLAP = "rows overlap, so the last are held out, and those that overlap them are dropped"


def reach_of(examples: Examples, order: Labels, arguments: Sequence[Argument] = ()) -> int:
    """Return the number of following rows that a row's inputs or labels overlap; 0 unless the rows are windows.

    Args:
        examples: The rows.
        order: Their indices, in the order in which the user has them.
        arguments: The several inputs of a row, if it has several.
    """
    pairs = neighbours(order)
    if len(pairs) < 2 * LEAST_PAIRS:
        return 0
    x = examples.x[pairs]
    arrays = [x]
    if len(arguments) > 1:
        ends = np.cumsum([math.prod(argument.shape) for argument in arguments])
        parts = zip(np.split(x, ends[:-1], axis=1), arguments, strict=True)
        arrays = [part.reshape(len(x), *argument.shape) for part, argument in parts]
    return max(map(reach_in, (*arrays, examples.y[pairs])))


def neighbours(order: Labels) -> Labels:
    """Return some of the indices in `order`, each followed by the next."""
    places = seeded_sample(len(order) - 1, COMPARED_PAIRS)
    return np.column_stack([order[places], order[places + 1]]).ravel()


def reach_in(pairs: Array) -> int:
    """Return the number of following rows that a row overlaps, given the rows of some `neighbours`."""
    reaches = [0]
    for axis in range(1, pairs.ndim):  # any axis may be the time
        windows = np.moveaxis(pairs, axis, 1)
        reaches.append(_reach(windows[::2], windows[1::2]))
        reaches.append(_reach(windows[1::2], windows[::2]))  # the newest value first, as in lag_1, lag_2, ...
    return max(reaches)


def _reach(rows: Array, following: Array) -> int:
    """Return the reach of windows (pairs, positions, ...) if most of them end as the following ones begin."""
    positions = rows.shape[1]
    width = rows.itemsize * math.prod(rows.shape[2:])
    # Each shared piece counts once, since padding and backgrounds are the same in all pairs.
    shared = {_shared(row.tobytes(), other.tobytes(), width) for row, other in zip(rows, following, strict=True)}
    strides = [positions - len(piece) // width for piece in shared if piece]
    # Windows have one stride, up to rounding, whereas sparse rows share zeros of any length.
    usual = median_low(strides or [0])
    regular = [stride for stride in strides if abs(stride - usual) <= 1]
    if len(regular) < LEAST_PAIRS or len(regular) <= len(rows) / 2:
        return 0
    return math.ceil(positions / min(regular)) - 1


def _shared(row: bytes, following: bytes, width: int) -> bytes:
    """Return the longest end of a row with which the following row begins, in positions of `width` bytes."""
    if len(row) <= LEAST_POSITIONS * width:
        return b""
    head, start = following[: LEAST_POSITIONS * width], 0
    while (start := row.find(head, start + width)) >= 0:
        start -= start % width
        if following.startswith(memoryview(row)[start:]):
            return row[start:]
    return b""


@dataclass(frozen=True)
class Split:
    """The indices of the examples to train on and to hold out, with the notes and doubts for their data set."""

    trained: Labels
    tested: Labels
    notes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()

    def mark(self, data: DataSet) -> DataSet:
        """Return the data set that was made of this split, with its notes and doubts."""
        return data.with_notes(*self.notes).with_doubts(*self.doubts)


def last_rows(rows: Labels, y: Array, size: int, reach: int, sites: Array | None = None) -> Split:
    """Hold out the last `size` windows, and train on those that overlap none of them.

    Each site holds out its own last rows, in proportion, as does each class of data that are sorted by class.

    Args:
        rows: The row of each example in the user's data.
        y: The labels.
        size: The number of examples to hold out.
        reach: The number of following rows that a row overlaps.
        sites: The client of each example, if it has one.
    """
    if sites is None:
        sites = y if _is_sorted_by_class(y[np.argsort(rows)]) else np.zeros(len(rows))
    _, groups, sizes = np.unique(sites, return_inverse=True, return_counts=True)
    places = np.empty(len(rows), np.int64)  # in the order of the groups, and within a group in that of the rows
    places[np.lexsort((rows, groups))] = np.arange(len(rows))
    after = np.cumsum(sizes)[groups] - 1 - places  # the group's later rows
    lateness = (after + 0.5) / sizes[groups]
    tested = np.sort(np.argsort(lateness, kind="stable")[:size])

    # Clients may have successive pieces of one series, or a series each, whose rows alternate in a table.
    overlapping = _are_near(rows, rows[tested], reach)
    overlapping |= _are_near(places + reach * groups, places[tested] + reach * groups[tested], reach)
    if len(np.unique(groups[~overlapping])) == len(sizes):
        return Split(np.flatnonzero(~overlapping), tested, (WITHOUT_OVERLAP,))
    whose = "of a client or class " if len(sizes) > 1 else ""
    got = (
        f"windows that overlap the next {reach:,}, so that all training rows {whose}overlap the {size:,} held-out ones"
    )
    doubt = f"task: got {got}; expected more rows, or splits of your own, as in task=(train, validation, test)"
    return Split(np.delete(np.arange(len(rows)), tested), tested, (WITHOUT_OVERLAP,), (doubt,))


def without_leak(data: DataSet, rows: Labels, split: Split) -> Split:
    """Return the random split of which `data` were made, or one of their `last_rows` if these are windows.

    `rows` has the user's row of each example that the split divides.
    """
    trained = split.trained[: len(data.train)]  # a limit may have cut both parts
    reach = reach_of(data.train, np.argsort(rows[trained]), data.arguments)
    if not reach:
        return split
    y = np.zeros(len(rows), np.int64)
    if data.targets == "classes" and len(data.train) + len(data.test) == len(rows):
        y[split.trained], y[split.tested] = data.train.y, data.test.y
    return last_rows(rows, y, len(split.tested), reach)


def _is_sorted_by_class(y: Array) -> bool:
    return y.ndim == 1 and y.dtype.kind in "iu" and np.count_nonzero(np.diff(y)) == len(np.unique(y)) - 1


def _are_near(rows: Labels, others: Labels, reach: int) -> Array:
    """Return which rows are at most `reach` from one of the others."""
    others = np.sort(others)
    return others.searchsorted(rows + reach, side="right") > others.searchsorted(rows - reach)
