"""Convert one example's input and label to numbers, with errors that name the column and the value."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.examples import Inputs
from dsgd.errors import InputError

MOST_CLASSES = 2**20
EXACT = 2**24  # float32 holds all whole numbers up to here
RENUMBER = "number the ids from 0 on, or hash them first"
# missing values, as tables and their readers write them
MISSING = {"", "?", "na", "n/a", "nan", "nat", "none", "null", "<na>"}
LARGEST = float(np.finfo(np.float32).max)
FILL = "leave out rows with missing values, or fill them in"


def read_input(given: Any, columns: Sequence[str] = ()) -> Inputs:
    """Convert an input to float32, unless it is float64; a single number is one feature.

    `columns` are the table's columns that the numbers come from, for error messages.
    """
    array: npt.NDArray[Any] = np.asarray(given)
    if array.dtype.kind not in "buif":
        if array.ndim == 1 or (columns and not array.ndim):
            array = _numbers(given, array.ndim, columns)
        if not columns or array.ndim > 1:
            raise InputError(
                f"got an input that is {type(given).__name__}; expected numbers: add a transform, or name columns"
            )
    with np.errstate(over="ignore"):
        x = array.astype(np.float32)
    if array.dtype == np.uint8:
        x = np.asarray(as_images(x[None])[0])
    if not np.isfinite(x).all():
        if x.ndim < 2:
            _numbers(given, x.ndim, columns)
        raise InputError("got an input with numbers that are not finite; expected finite ones")
    x = array.copy() if array.dtype == np.float64 else x
    return np.ascontiguousarray(x if x.ndim else x[None])


def check_ids(x: npt.NDArray[Any], name: str) -> None:
    """Raise InputError, with `name`, if tokens x are so large that some fall together in float32."""
    # They may be rounded already, and EXACT + 1 becomes EXACT.
    if (largest := max(float(x.max()), -float(x.min()))) >= EXACT:
        wanted = f"whole numbers up to {EXACT - 1}, which float32 holds: {RENUMBER}"
        raise InputError(f"{name}: got a token of about {largest:.0f}; expected {wanted}")


def as_images(x: Inputs) -> Inputs:
    """Scale inputs (N, ...) that were bytes to [0, 1], in place, and put the channels of images first."""
    x /= 255
    return x[:, None] if x.ndim == 3 else np.moveaxis(x, -1, 1) if x.ndim == 4 and x.shape[-1] in (1, 3, 4) else x


def _numbers(given: Any, dimensions: int, columns: Sequence[str]) -> npt.NDArray[np.float64]:
    """Convert one value or a row to numbers, also from text. Raise ValueError naming the first that is not a number."""
    values = given if dimensions else [given]
    found = [_number(value) for value in values]
    for place, (value, number) in enumerate(zip(values, found, strict=True)):
        if not abs(number) <= LARGEST:
            where = f"column {columns[min(place, len(columns) - 1)]!r}" if columns else f"place {place}"
            remedy = FILL if _is_missing(value) else "make numbers of float32 of the column, or leave it out"
            raise InputError(f"got {_plain(value)!r} in {where}; expected a finite number: {remedy}")
    return np.array(found if dimensions else found[0])


def _number(value: Any) -> float:
    try:
        return float("nan") if np.iscomplexobj(value) else float(value)
    except TypeError, ValueError:
        return float("nan")


def _is_missing(value: Any) -> bool:
    return str(value).strip().lower() in MISSING


def _plain(value: Any) -> Any:
    """Return a NumPy value as a plain Python one, for messages."""
    return value.item() if isinstance(value, np.generic) else value


def read_label(given: Any) -> int:
    """Convert a label to the number of its class."""
    array = np.asarray(given)
    if array.size != 1 or array.dtype.kind not in "buif" or not array.item() >= 0 or array.item() % 1:
        raise InputError(f"got the label {given!r}; expected the number of a class, from 0 on")
    if array.item() >= MOST_CLASSES:
        raise InputError(f"got the label {given!r}; expected the number of a class, from 0 to {MOST_CLASSES - 1}")
    return int(array.item())


def read_class(given: Any, names: Mapping[str, int], column: str) -> int:
    """Convert a label in a table's column to the number of its class; classes may have `names`."""
    if names and isinstance(given, str) and given in names:
        return names[given]
    try:
        if not names:
            return read_label(given)
    except ValueError:
        pass
    expected = "a name, as the other classes have" if names else "the number of a class, from 0 on, or names for all"
    remedy = f": {FILL}" if _is_missing(given) else ""
    if not (names or remedy):
        remedy = "; or labels='numbers' for a regression"
    raise InputError(f"got {_plain(given)!r} in column {column!r}; expected {expected}{remedy}")


def class_names(columns: Sequence[Sequence[Any]]) -> dict[str, int]:
    """Number the text labels in sorted order."""
    found = {label for column in columns for label in column if isinstance(label, str)}
    return {label: i for i, label in enumerate(sorted(label for label in found if label.strip() not in ("", "?")))}
