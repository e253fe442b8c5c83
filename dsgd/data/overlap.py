"""Split sliding windows without a leak: hold out the last rows, and drop the rows that overlap them.

Windows of a text or a time series repeat their neighbours, so random held-out rows would repeat the training rows.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import batched
from statistics import median_low

import numpy as np

from dsgd.data_arrays.columns import Array
from dsgd.data_arrays.examples import DataSet, Examples, Labels
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.ensemble.kernels.arguments import Argument

COMPARED_PAIRS = 32
LEAST_PAIRS = 8  # that overlap; fewer may agree by chance
LEAST_POSITIONS = 2  # that two windows share
LONG_SERIES = 10  # reaches; a shorter series would lose too many rows beside its own held-out ones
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
    for windows in _along_each_axis(pairs):
        if strides := _strides(windows):
            reaches.append(math.ceil(windows.shape[1] / min(strides)) - 1)
    return max(reaches)


def _along_each_axis(rows: Array) -> Iterator[Array]:
    """Yield the rows as windows (rows, positions, ...), since any axis may be the time."""
    for axis in range(1, rows.ndim):
        windows = np.moveaxis(rows, axis, 1)
        yield windows
        yield windows[:, ::-1]  # the newest value first, as in lag_1, lag_2, ...


def _strides(pairs: Array) -> set[int]:
    """Return the strides of pairs of windows if most first ones end as the second ones begin; else nothing."""
    if np.count_nonzero(pairs) <= len(pairs):  # one-hot rows
        return set()
    positions, width = pairs.shape[1], pairs.itemsize * math.prod(pairs.shape[2:])
    # Each shared piece counts once, since padding and backgrounds are the same in all pairs.
    shared = {_shared(row.tobytes(), following.tobytes(), width) for row, following in batched(pairs, 2, strict=True)}
    strides = [positions - len(piece) // width for piece in shared if piece]
    # Windows have one stride, up to rounding, whereas sparse rows share zeros of any length.
    usual = median_low(strides or [0])
    regular = [stride for stride in strides if abs(stride - usual) <= 1]
    is_most = len(regular) >= LEAST_PAIRS and len(regular) > len(pairs) / 4
    return {*regular} if is_most else set()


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


def last_rows(examples: Examples, rows: Labels, size: int, reach: int, sites: Array | None = None) -> Split:
    """Hold out the last `size` windows, and train on those that overlap none of them.

    Each site holds out its own last rows, in proportion. Without sites, each of the `_series` does.

    Args:
        examples: The windows.
        rows: The row of each example in the user's data.
        size: The number of examples to hold out.
        reach: The number of following rows that a row overlaps.
        sites: The client of each example, if it has one.
    """
    names = _series(examples, np.argsort(rows), reach) if sites is None else sites
    _, groups, sizes = np.unique(names, return_inverse=True, return_counts=True)
    places = np.empty(len(rows), np.int64)  # in the order of the groups, and within a group in that of the rows
    places[np.lexsort((rows, groups))] = np.arange(len(rows))
    after = np.cumsum(sizes)[groups] - 1 - places  # the group's later rows
    lateness = (after + 0.5) / sizes[groups]
    tested = np.sort(np.argsort(lateness, kind="stable")[:size])

    # Clients may have successive pieces of one series, or a series each, whose rows alternate in a table.
    overlapping = _are_near(rows, rows[tested], reach)
    apart = places + 3 * reach * groups
    overlapping |= _are_near(apart, apart[tested], reach)
    if len(np.unique(groups[~overlapping])) >= (1 if sites is None else len(sizes)):
        return Split(np.flatnonzero(~overlapping), tested, (WITHOUT_OVERLAP,))
    whose = "of a client " if sites is not None and len(sizes) > 1 else ""
    got = f"windows that overlap the next {reach:,}, so all training rows {whose}overlap the {size:,} held-out ones"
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
    whole = Examples(np.zeros(len(rows), np.float32), np.zeros(len(rows)))
    if len(data.train) + len(data.test) == len(rows):
        order = np.argsort(np.concatenate([split.trained, split.tested]))
        whole = replace(whole, y=np.concatenate([data.train.y, data.test.y])[order])
        if data.train.in_memory:
            whole = replace(whole, x=np.concatenate([data.train.x, data.test.x])[order])
    return last_rows(whole, rows, len(split.tested), reach)


def _series(examples: Examples, order: Labels, reach: int) -> Labels:
    """Number the long series of windows that follow each other. The rest is one, or one per class if sorted so."""
    rest: Labels | int = -1
    if examples.y.ndim == 1 and examples.y.dtype.kind in "iu":
        classes, y = np.unique(examples.y[order], return_inverse=True)
        if np.count_nonzero(np.diff(y)) == len(classes) - 1:
            rest = -1 - y

    continues = np.zeros(len(order) - 1, bool)
    for windows in _along_each_axis(examples.x) if examples.in_memory else ():
        for stride in _strides(windows[neighbours(order)]):
            ends = windows[order[:-1], stride : stride + LEAST_POSITIONS]
            continues |= (ends == windows[order[1:], :LEAST_POSITIONS]).reshape(len(ends), -1).all(axis=1)
    series = np.concatenate([[0], np.cumsum(~continues)])
    numbers = np.empty(len(order), np.int64)
    numbers[order] = np.where(np.bincount(series)[series] >= LONG_SERIES * reach, series, rest)
    return numbers


def _are_near(rows: Labels, held_out: Labels, reach: int) -> Array:
    """Return which rows overlap a held-out row. Later rows do so for longer, since their inputs have its labels."""
    held_out = np.sort(held_out)
    return held_out.searchsorted(rows + reach, side="right") > held_out.searchsorted(rows - 2 * reach - 1)
