"""Read square matrices from .npy, .json, .mtx and .csv files. Nothing is unpickled."""

from __future__ import annotations

import io
import re
from typing import TYPE_CHECKING, Any

import numpy as np
from scipy.sparse import csr_array, issparse

from topologies.arguments import InputError
from topologies.connectivity import entry_rows
from topologies.formats.named_edges import indices, positions
from topologies.formats.tables import rows_of, separator_of, without_comments
from topologies.formats.texts import first_line, read_json, read_text
from topologies.sizes import MAX_NODES, wrong_node_count

if TYPE_CHECKING:
    from pathlib import Path

SPREADSHEET_ERROR = re.compile(r"(?<![^\n\t;,])#(N/A|[A-Z/0]+[!?])(?![^\n\t;,])")  # such as #DIV/0!


def read_array(file: Path) -> np.ndarray:
    """Read a NumPy array."""
    try:
        # Mapped first, so that a header that promises more than the file holds is refused before memory is allocated.
        return np.array(np.load(file, mmap_mode="r", allow_pickle=False))
    except Exception:  # a header is read as Python literals, which fail in half a dozen ways
        raise InputError("got no .npy array of numbers; expected one as numpy.save writes it") from None


def read_rows(file: Path) -> np.ndarray:
    """Read a JSON list of rows."""
    rows = read_json(file)
    try:
        return np.array(rows, dtype=np.float64)
    except TypeError, ValueError, OverflowError:
        raise InputError("got other JSON; expected a list of rows of numbers, all of one length") from None


def read_columns(file: Path) -> tuple[np.ndarray, tuple[str, ...]]:
    """Read rows of numbers, separated by commas, semicolons, tabs or spaces, and their labels if they have any.

    Unless commas separate the columns, 0,5 is a half.
    """
    lines = without_comments(SPREADSHEET_ERROR.sub(r'"\g<0>"', read_text(file)))
    separator = separator_of(lines)
    rows = [cells for _, cells in rows_of(lines, separator)] if separator else [line.split() for line in lines]
    while rows and separator and not any(cells[-1] for cells in rows):  # a separator ends each row
        rows = [cells[:-1] for cells in rows]
    rows, labels = _without_labels([cells for cells in rows if cells])
    if separator != ",":
        rows = [[cell.replace(",", ".") for cell in cells] for cells in rows]
    try:
        return np.array(rows, dtype=np.float64), labels
    except ValueError as error:
        wanted = "a matrix of numbers alone, a row a line, or with the same labels above it and before its rows"
        raise InputError(f"got other text ({first_line(error)}); expected {wanted}") from None


def _without_labels(rows: list[list[str]]) -> tuple[list[list[str]], tuple[str, ...]]:
    """Split off the labels above a matrix and before its rows, as pandas and R write them."""
    n = len(rows) - 1
    if n < 1 or any(len(cells) != n + 1 for cells in rows[1:]):
        return rows, ()
    above, before = rows[0][-n:], [cells[0] for cells in rows[1:]]
    starts_with_number = re.match(r"[-+.\d#]|(nan|inf)$", rows[0][0])
    if starts_with_number or len(rows[0]) not in (n, n + 1) or len({*before}) < n:
        return rows, ()
    labels = indices(n) if {*before} == {*indices(n)} else tuple(before)
    columns = positions(labels, above, "the first line")
    return [[rows[1 + i][1 + j] for j in columns] for i in positions(labels, before, "the first column")], labels


def read_matrix_market(file: Path) -> csr_array:
    """Read a matrix in the Matrix Market format of scipy.io.mmwrite."""
    from scipy.io import mminfo, mmread

    content = read_text(file).encode()
    try:
        rows, columns, entries, *_ = mminfo(io.BytesIO(content))
        # A header that promises too much is refused before memory is allocated for it.
        if max(rows, columns) <= MAX_NODES and entries <= len(content):
            return csr_array(mmread(io.BytesIO(content), spmatrix=False))
    except Exception as error:  # of the parser in C++
        raise InputError(f"got another format ({first_line(error)}); expected Matrix Market") from None
    if max(rows, columns) > MAX_NODES:
        raise wrong_node_count(max(rows, columns))
    raise InputError(f"got a header that promises {entries} entries in {len(content)} bytes; expected the whole file")


def square(matrix: Any) -> Any:
    """Return a matrix as float64, dense or sparse. Raise ValueError unless it is square, real and finite."""
    if matrix.ndim != 2 or matrix.shape[0] != matrix.shape[1] or matrix.shape[0] == 0:
        raise InputError(f"got an array of shape {matrix.shape}; expected a square matrix, (n, n)")
    if matrix.dtype.kind not in "biuf":
        raise InputError(f"got an array of {matrix.dtype}; expected real numbers")
    numbers, sparse = matrix.astype(np.float64), issparse(matrix)
    values = numbers.data if sparse else numbers
    if not np.isfinite(values).all():
        at = np.argwhere(~np.isfinite(values))[0]
        i, j = (entry_rows(numbers)[at[0]], numbers.indices[at[0]]) if sparse else at
        raise InputError(f"got {numbers[i, j]} at [{i}, {j}]; expected finite numbers")
    return numbers
