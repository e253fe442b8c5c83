"""Stack a user's examples into arrays, and join those of several replicas."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from dsgd.data_arrays.columns import columns_of
from dsgd.data_arrays.conversion.items import Several, row_of, shown
from dsgd.data_arrays.conversion.labels import NameOf, stacked
from dsgd.data_arrays.conversion.values import read_input
from dsgd.data_arrays.examples import Examples, Inputs
from dsgd.ensemble.kernels.arguments import Argument
from dsgd.ensemble.resources import host_memory
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError

BYTES_BESIDE = 1024  # of Python's objects for an example that is being read


@dataclass(frozen=True)
class Read:
    """Examples whose labels are not yet converted, and the form that their inputs had."""

    examples: Examples
    arguments: tuple[Argument, ...]
    name_of: NameOf = None


def read_examples(
    items: Iterable[tuple[Any, Any, Mapping[str, Any]]],
    at: str,
    input_of: Callable[[Any], Inputs] = read_input,
    label_of: Callable[[Any], Any] = lambda y: np.asarray(y).copy(),  # a stream may use its array again
) -> Read:
    """Convert examples, each its inputs, its label and its values by column, to arrays.

    Raises:
        ValueError: One does not fit the first. The message begins with `at`, the name of the split.
    """
    inputs, labels, values, first = list[Inputs](), list[Any](), list[Mapping[str, Any]](), tuple[Argument, ...]()
    room, rounds = room_for_rows(), False
    for i, (x, y, beside) in enumerate(items):
        try:
            row, arguments = row_of(x, input_of)
            labels.append(label_of(y))
        except (ValueError, TypeError) as error:
            raise InputError(f"{at} {i}: {error}") from None
        first = first or arguments
        if isinstance(x, Several) and arguments != first:
            raise InputError(f"{at} {i}: got the inputs {shown(arguments)}; expected {shown(first)}, as the first")
        if inputs and row.shape != inputs[0].shape:
            remedy = (
                "; pad_id= pads texts, with an id that none has" if row.ndim == 1 and first[0].kind == "long" else ""
            )
            wanted = f"{inputs[0].shape}, as that of the first{remedy}"
            raise InputError(f"{at} {i}: got an input of shape {row.shape}; expected {wanted}")
        if not row.size:
            raise InputError(f"{at} 0: got an input of shape {row.shape}; expected at least one number")
        if row.dtype == np.float64 and not rounds and i * (row.nbytes + BYTES_BESIDE) > room:
            warnings.warn(f"{at} {i}: float64 inputs do not fit into memory; they are rounded to float32", stacklevel=2)
            inputs, rounds = [one.astype(np.float32) for one in inputs], True
        row = row.astype(np.float32) if rounds else row
        if i * (row.nbytes + BYTES_BESIDE) > room:
            raise too_many(f"{at} {i}")
        inputs.append(row)
        values.append(beside)
    if not inputs:
        raise InputError(f"{at.split(',')[0]}: got no examples; expected at least one")
    return Read(Examples(np.stack(inputs), stacked(labels, at), columns=columns_of(by_column(values))), first)


def room_for_rows() -> float:
    """Return the bytes that examples may take while they are read: the array that is made of them takes as many."""
    return (host_memory() or math.inf) / 2


def too_many(at: str) -> InputError:
    """Return the refusal of examples that do not fit into memory."""
    wanted = "a limit=, files for `Arrays`, or lazy=True for examples that need no padding or shift"
    return InputError(f"{at}: got more than fits into memory; expected {wanted}")


def by_column(rows: Sequence[Mapping[str, Any]]) -> dict[str, list[Any]]:
    """Turn rows into columns; a value that a row lacks is None."""
    return {name: [row.get(name) for row in rows] for name in dict.fromkeys(name for row in rows for name in row)}


def owned(each: Sequence[Read], names: Sequence[str]) -> Read:
    """Join the examples of each replica. They are shuffled, so that the first or last ones stand for all."""
    forms = [f"inputs {shown(one.arguments)} and labels of shape {one.examples.y.shape[1:]}" for one in each]
    for name, form in zip(names, forms, strict=True):
        if form != forms[0]:
            raise InputError(f"{name}: got {form}; expected {forms[0]}, as the first has")
    parts = [one.examples for one in each]
    owners = np.repeat(np.arange(len(parts)), [*map(len, parts)])
    x, y = np.concatenate([part.x for part in parts]), np.concatenate([part.y for part in parts])
    common = [column for column in parts[0].columns if all(column in part.columns for part in parts)]
    columns = columns_of({column: [value for part in parts for value in part.columns[column]] for column in common})
    joined = Examples(x, y, owners, columns=columns)
    shuffle = generator(0, "owners").permutation(len(y))

    def name_of(row: int) -> str:
        owner = owners[shuffle[row]]
        return f"{names[owner]}, example {shuffle[row] - owners.searchsorted(owner)}"

    return Read(joined.subset(shuffle), each[0].arguments, name_of)
