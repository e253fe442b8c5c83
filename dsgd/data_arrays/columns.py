"""The columns beside a data set's examples, such as a domain or an author, by which partitions share them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.originals import Original, SetAside

Array = npt.NDArray[Any]


@dataclass(frozen=True, eq=False)
class Columns(Mapping[str, Array]):
    """A value for each example, (N,), by the name of the column.

    Args:
        source: The columns of all rows that were read. Subsets share it, and a column is taken out on demand.
        rows: The row of each example in `source`.
        originals: For "x" and "y", if they were rounded to float32: the name, the original, and each example's row in
            it. They are no columns, but follow the examples into every subset as columns do.
        owner_names: The name of each owner of the examples, if they have names. They follow the examples too.
        user_rows: The row of each example in the user's data, if dsgd has selected or reordered them; else None.
        user_size: With `user_rows`, the number of rows in the user's data.
    """

    source: Mapping[str, Array] = field(default_factory=dict)
    rows: Array = field(default_factory=lambda: np.zeros(0, np.int64))
    originals: tuple[tuple[str, Original, Array], ...] = field(default=(), repr=False)
    owner_names: tuple[str, ...] = field(default=(), repr=False, metadata={"dsgd_digest": False})
    user_rows: Array | None = field(default=None, repr=False, metadata={"dsgd_digest": False})
    user_size: int = field(default=0, repr=False, metadata={"dsgd_digest": False})

    __hash__ = object.__hash__
    __eq__ = object.__eq__

    def __getitem__(self, name: str) -> Array:
        return self.source[name][self.rows]

    def __iter__(self) -> Iterator[str]:
        return iter(self.source)

    def __len__(self) -> int:
        return len(self.source)

    def subset(self, chosen: slice | Array, examples: int) -> Columns:
        """Return the columns of some of the `examples`; none if these are no longer the examples of the columns."""
        originals = tuple((name, one, rows[chosen]) for name, one, rows in self.originals if len(rows) == examples)
        user_rows = None
        if self.user_rows is not None and len(self.user_rows) == examples:
            user_rows = self.user_rows[chosen]
        if len(self.rows) == examples:
            return replace(self, rows=self.rows[chosen], originals=originals, user_rows=user_rows)
        if originals or self.owner_names or user_rows is not None:
            return replace(self, source={}, rows=NO_COLUMNS.rows, originals=originals, user_rows=user_rows)
        return NO_COLUMNS


NO_COLUMNS = Columns()


def columns_of(values: Mapping[str, Sequence[Any] | Array]) -> Columns:
    """Make columns of lists of one length, whose cells pass `is_value`."""
    if not values:
        return NO_COLUMNS
    source = {name: _as_array(column) for name, column in values.items()}
    return Columns(source, np.arange(len(next(iter(source.values())))))


def _as_array(column: Sequence[Any] | Array) -> Array:
    if isinstance(column, np.ndarray):
        return column
    column = [*map(plain_value, column)]
    # An array of NumPy's strings would give every row the room of the longest text.
    numeric = all(isinstance(value, int | float) for value in column)
    return np.array(column) if numeric else np.array([str(value) for value in column], object)


def is_value(cell: Any) -> bool:
    """True for a text, a date, a single number or a missing value."""
    plain = cell is None or isinstance(cell, str | int | float)
    return plain or hasattr(cell, "isoformat") or getattr(cell, "ndim", None) == 0


def plain_value(cell: Any) -> Any:
    """Return a number of NumPy or torch as Python's; any other value as it is."""
    return cell.item() if hasattr(cell, "item") else cell


def digest_of(*splits: Columns) -> str:
    """Hash all columns of some splits, and the float64 numbers that were set aside; empty if there are none."""
    found = hashlib.sha256()
    for columns in splits:
        for name in columns:
            values = columns[name]
            found.update(repr((name, values.tolist() if values.dtype == object else values.dtype)).encode())
            found.update(b"" if values.dtype == object else values.tobytes())
    aside = (one.sha256 for columns in splits for _, one, _ in columns.originals if isinstance(one.load, SetAside))
    return (found.hexdigest() if any(splits) else "") + "".join(aside)
