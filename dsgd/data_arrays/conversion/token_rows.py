"""Collect tokenised texts as they come: of any lengths, with any further keys, and with or without labels."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from dsgd.data_arrays.columns import is_value, plain_value
from dsgd.data_arrays.conversion.items import LABELS, TOKENISE, is_words
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.single_pass import readable
from dsgd.data_arrays.conversion.stacking import BYTES_BESIDE, room_for_rows, too_many
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.errors import InputError


@dataclass(frozen=True)
class TokenRow:
    """One text.

    Args:
        numbers: The cells that are numbers or arrays of them, by key, without the label.
        values: The cells that are one text or number, by key.
        label: An array, the name of a class, or None if there is none.
        others: True if the example has cells that are no numbers.
    """

    numbers: dict[str, Array]
    values: dict[str, Any]
    label: Any
    others: bool


@dataclass(frozen=True)
class TokenRows:
    """The texts of a split or of a replica.

    Args:
        at: The words before an example's number in messages, such as "train, example".
        rows: The texts.
        pad_id: The id with which their loader's collator pads, if it says so.
    """

    at: str
    rows: list[TokenRow]
    pad_id: int | None = None


def has_tokens(item: Any) -> bool:
    """True for a mapping with a tokenizer's `input_ids`, alone or before its label."""
    inputs = item[0] if isinstance(item, tuple | list) and len(item) == 2 else item
    return isinstance(inputs, Mapping) and not is_value(inputs.get(IDS))


def has_several_inputs(item: Any) -> bool:
    """True for an example such as (tokens, mask, labels), whose parts have no names."""
    return isinstance(item, tuple | list) and len(item) > 2 and not is_value(item[0])


def token_rows(items: Iterable[Any], at: str, labels: Sequence[str] = LABELS, pad_id: int | None = None) -> TokenRows:
    """Read all items. The first of the keys `labels` that an item has is its label.

    Raises:
        InputError: An item has no tokens, there is none, or they do not fit into memory.
    """
    rows, room = list[TokenRow](), room_for_rows()
    for i, item in enumerate(items):
        try:
            rows.append(_row(item, labels))
        except InputError as error:
            raise InputError(f"{at} {i}: {error}") from None
        if (room := room - BYTES_BESIDE - sum(cell.nbytes for cell in rows[-1].numbers.values())) < 0:
            raise too_many(f"{at} {i}")
    if not rows:
        raise InputError(f"{at.split(',')[0]}: got no examples; expected at least one")
    return TokenRows(at, rows, pad_id)


def pad_id_of_collator(source: Any) -> int | None:
    """Return the pad id of a loader whose collator has a tokenizer, as Hugging Face's have."""
    found = source
    for name in ("collate_fn", "tokenizer", "pad_token_id"):
        found = getattr(found, name, None)
    return found if isinstance(found, int) else None


def _row(item: Any, labels: Sequence[str]) -> TokenRow:
    cells, label_key, label = _cells(item, labels)
    if IDS not in cells:
        remedy = f": {TOKENISE}" if any(map(is_words, cells.values())) else ""
        raise InputError(f"got the keys {', '.join(map(str, cells))}; expected {IDS} among them{remedy}")
    arrays = {key: _numbers(cell) for key, cell in cells.items() if key != label_key}
    numbers = {key: array for key, array in arrays.items() if array is not None}
    if IDS not in numbers or not numbers[IDS].ndim:
        remedy = f": {TOKENISE}" if is_words(cells[IDS]) else ""
        raise InputError(f"got {cells[IDS]!r:.60} as tokens; expected a row of whole numbers{remedy}")
    if label is not None and not isinstance(label, str):
        if (array := _numbers(label)) is None:
            raise InputError(f"got the label {label!r:.60}; expected a class, or a number for each token")
        label = array
    values = {str(key): plain_value(cell) for key, cell in cells.items() if is_value(cell)}
    return TokenRow(numbers, values, label, len(numbers) < len(arrays))


def _cells(item: Any, labels: Sequence[str]) -> tuple[Mapping[str, Any], str | None, Any]:
    """Return an item's cells by key, the key of its label, and the label."""
    if isinstance(item, Mapping):
        key = next((key for key in labels if key in item), None)
        return item, key, None if key is None else item[key]
    if not isinstance(item, tuple | list) or not item or is_value(item[0]):
        return {IDS: item}, None, None
    if has_several_inputs(item):
        raise InputError(f"got {len(item)} parts; expected tokens and a label, or a mapping that names the parts")
    inputs, label = (*item, None)[:2]
    return inputs if isinstance(inputs, Mapping) else {IDS: inputs}, None, label


def _numbers(cell: Any) -> Array | None:
    """Return a copy of the cell as an array, since a stream may use its own again; None if it has other things."""
    if isinstance(cell, str):
        return None
    try:
        array = np.asarray(readable(cell))
    except ValueError, TypeError:
        return None
    if not array.size:  # an empty list has no type
        return array.astype(np.int64)
    return array.copy() if array.dtype.kind in "buif" else None
