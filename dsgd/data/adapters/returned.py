"""Convert the value that the function of `--data` returns to a data set."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dsgd.data.adapters.custom import Own, from_torch
from dsgd.data.conversion.items import items_of
from dsgd.data.examples import DataSet
from dsgd.errors import InputError

EXPECTED = "expected (train, test) or train alone, each a Dataset, a DataLoader or tensors (x, y)"


def data_set_of(value: Any) -> DataSet:
    """Convert training and test data by `from_torch`. Without test data, hold out a random fifth."""
    import torch

    if isinstance(value, Own):
        return value.load()
    if isinstance(value, Mapping):
        if not {"train", "test"} <= {*value}:
            raise InputError(f"got a mapping with the keys {[*value]}; expected the keys train and test")
        value = value["train"], value["test"]
    if _are_arrays(value, 4):
        a, b, c, d = value
        orders = [((a, b), (c, d)), ((a, c), (b, d))]  # the second is that of scikit-learn's train_test_split
        fitting = [((x, y), (u, v)) for (x, y), (u, v) in orders if len(x) == len(y) and x.shape[1:] == u.shape[1:]]
        if len(fitting) != 1:
            raise InputError("got four arrays in an unclear order; expected (x_train, y_train), (x_test, y_test)")
        (value,) = fitting
    # A longer list holds examples, not splits.
    if isinstance(value, tuple | list) and len(value) <= 4 and not _are_arrays(value, 2):
        if len(value) != 2:
            raise InputError(f"got {len(value)} values; {EXPECTED}")
        return from_torch(*map(_examples, value)).load()
    examples: Any = [*items_of(_examples(value), "train")]
    train, test = torch.utils.data.random_split(examples, [0.8, 0.2], torch.Generator().manual_seed(0))
    data = from_torch(train, test).load()
    notes = (*data.description.notes, "tested on a random fifth")
    return replace(data, description=replace(data.description, notes=notes))


def _are_arrays(value: Any, count: int) -> bool:
    return isinstance(value, tuple | list) and len(value) == count and all(hasattr(one, "dtype") for one in value)


def _examples(split: Any) -> Any:
    if split is None:
        raise InputError(f"got None; {EXPECTED}")
    if not _are_arrays(split, 2):
        return split
    if len(split[0]) != len(split[1]):
        raise InputError(f"got {len(split[0])} inputs and {len(split[1])} labels; {EXPECTED} of one length")
    return [*zip(*split, strict=True)]
