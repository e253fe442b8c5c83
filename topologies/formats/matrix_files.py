"""Read square matrices from .npy, .json, .mtx and .csv files. Nothing is unpickled."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING, Any

import numpy as np
from scipy.sparse import csr_array, issparse

from topologies.arguments import InputError
from topologies.connectivity import entry_rows
from topologies.formats.tables import rows_of, separator_of
from topologies.formats.texts import first_line, read_json, read_text
from topologies.sizes import MAX_NODES, wrong_node_count

if TYPE_CHECKING:
    from pathlib import Path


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
    except (TypeError, ValueError, OverflowError):
        raise InputError("got other JSON; expected a list of rows of numbers, all of one length") from None


def read_columns(file: Path) -> np.ndarray:
    """Read rows of numbers in plain text, separated by commas, semicolons, tabs or spaces.

    Unless commas separate the columns, 0,5 is a half.
    """
    lines = [line.split("#")[0] for line in read_text(file).splitlines()]
    separator = separator_of(lines)
    rows = [cells for _, cells in rows_of(lines, separator)] if separator else [line.split() for line in lines]
    while rows and separator and not any(cells[-1] for cells in rows):  # a separator ends each row
        rows = [cells[:-1] for cells in rows]
    if separator != ",":
        rows = [[cell.replace(",", ".") for cell in cells] for cells in rows if cells]
    try:
        return np.array(rows, dtype=np.float64)
    except ValueError as error:
        raise InputError(
            f"got other text ({first_line(error)}); expected a matrix of numbers alone, a row a line"
        ) from None


def read_matrix_market(file: Path) -> csr_array:
    """Read a matrix in the Matrix Market format of scipy.io.mmwrite."""
    from scipy.io import mminfo, mmread

    content = read_text(file).encode()
    try:
        rows, columns, entries, *_ = mminfo(io.BytesIO(content))
        # A header that promises too much is refused before memory is allocated for it.
        if max(rows, columns) <= MAX_NODES and entries <= len(content):
            return csr_array(mmread(io.BytesIO(content)))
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
