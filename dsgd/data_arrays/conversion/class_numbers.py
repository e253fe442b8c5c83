"""Compare the numbers that torch data sets give to their classes.

torchvision's ImageFolder numbers the folders that it finds. Where one split lacks a class, the later ones shift.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.loaders import is_loader
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import InputError

REMEDY = (
    "give all splits the same folders of classes (ImageFolder takes empty ones with allow_empty=True), or map the "
    "labels by a target_transform"
)


def common_numbers(splits: Iterable[tuple[str, Any, Array]]) -> tuple[dict[str, int], list[str]]:
    """Return the number of each named class, if a split names them, and a doubt if one number has two names.

    Args:
        splits: The name of each split, its source as the user gave it, and the labels that it yielded.

    Raises:
        InputError: Two splits give one class two numbers.
    """
    numbers: dict[str, tuple[int, str]] = {}
    names: dict[int, tuple[str, str]] = {}
    doubts: list[str] = []
    for split, source, labels in splits:
        for name, number in _named(source, labels):
            first, there = numbers.setdefault(name, (number, split))
            if first != number:
                got = f"the number {number} for the class {name!r}"
                raise InputError(f"{split}: got {got}; expected {first}, as in {there}: {REMEDY}")
            other, there = names.setdefault(number, (name, split))
            if other != name and there != split and not doubts:
                doubts.append(
                    f"{split}: got the class {name!r} as number {number}; expected {other!r}, as in {there}: if they "
                    f"are one class, give both data sets the same class_to_idx; if they are two, {REMEDY}"
                )
    return {name: number for number, (name, _) in names.items()}, doubts


def with_class_names(data: DataSet, numbers: Mapping[str, int]) -> DataSet:
    """Return the data with the names of `common_numbers`, if every class has one."""
    if data.targets != "classes" or sorted(numbers.values()) != [*range(data.classes)]:
        return data
    return replace(data, description=replace(data.description, classes=tuple(sorted(numbers, key=numbers.__getitem__))))


def _named(source: Any, labels: Array) -> Iterator[tuple[str, int]]:
    """Yield name and number of the classes that occur in a source."""
    occurring = {*np.unique(labels).tolist()} if labels.ndim == 1 else set()
    tables = [*_tables(source)]
    if occurring - {number for table in tables for number in table.values()}:
        return  # the user has numbered the labels anew, and left the table as it was
    for table in tables:
        yield from ((str(name), number) for name, number in table.items() if number in occurring)


def _tables(source: Any) -> Iterator[Mapping[Any, int]]:
    """Yield each `class_to_idx` that still holds for a source's labels.

    Loaders, Subset and ConcatDataset pass labels on. Any other wrapper may change them, and so may a target_transform.
    """
    kind = type(source)
    of_torch = kind.__module__.startswith("torch.")
    if is_loader(source) or (of_torch and kind.__name__ == "Subset"):
        yield from _tables(source.dataset)
    elif of_torch and kind.__name__ == "ConcatDataset":
        for part in source.datasets:
            yield from _tables(part)
    elif isinstance(table := getattr(source, "class_to_idx", None), Mapping):
        kept = getattr(source, "target_transform", None) is None
        if kept and all(isinstance(number, int) for number in table.values()):
            yield table
