"""Match the classes of Hugging Face data sets by the names of their `ClassLabel`.

`class_encode_column` numbers the names that it finds. Where a split or a client lacks a class, the later ones shift.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from dsgd.data.conversion.items import LABELS
from dsgd.data.conversion.labels import Array
from dsgd.data.conversion.loaders import is_loader
from dsgd.data.conversion.stacking import Read
from dsgd.errors import InputError

MATCHED = "classes matched by name"  # the note of such data


def declared_classes(source: Any, rows: Array, labels: Array, columns: Sequence[str] = LABELS) -> Sequence[str]:
    """Return the class names of the column whose values were read as `labels` at these rows; empty if there is none."""
    if is_loader(source):
        return declared_classes(source.dataset, rows, labels, columns)
    wrapper = type(source).__name__ if type(source).__module__.startswith("torch.") else ""
    if wrapper == "Subset":
        return declared_classes(source.dataset, np.asarray(source.indices)[rows], labels, columns)
    if wrapper == "ConcatDataset":
        return _concatenated_classes(source, rows, labels)
    features = getattr(source, "features", None)
    if not isinstance(features, Mapping) or labels.ndim != 1 or labels.dtype.kind not in "iu":
        return ()
    for column in columns:
        if type(features.get(column)).__name__ != "ClassLabel" or labels.max() >= len(features[column].names):
            continue
        # A transform or a collator may have numbered the labels anew.
        can_compare = hasattr(source, "with_format") and hasattr(source, "__len__")
        if not can_compare or np.array_equal(np.asarray(source.with_format(None)[column][:])[rows], labels):
            return [*features[column].names]
    return ()


def _concatenated_classes(source: Any, rows: Array, labels: Array) -> Sequence[str]:
    """Return the class names of a ConcatDataset. Raise InputError if its parts number them in different ways."""
    declared = []
    for part, end in zip(source.datasets, source.cumulative_sizes, strict=True):
        inside = (end - len(part) <= rows) & (rows < end)
        if inside.any():
            declared.append(declared_classes(part, rows[inside] - (end - len(part)), labels[inside]))
    if numbers := common_classes(declared, len(declared)):
        remedy = f"the same numbers in all, such as {numbers}: apply align_labels_with_mapping"
        raise InputError(f"task: got a ConcatDataset whose parts have other ClassLabel names; expected {remedy}")
    return max(declared, key=len, default=())


def common_classes(declared: Iterable[Sequence[str]], trained: int) -> dict[str, int]:
    """Return a number for each class name; nothing if the sources' own numbers agree.

    The first source keeps its numbers, and further names follow. The first `trained` sources are for training.
    """
    numbers: dict[str, int] = {}
    differs = False
    for place, names in enumerate(declared):
        if place >= trained and numbers.keys().isdisjoint(names):  # a test split with other words for the same classes
            continue
        for number, name in enumerate(names):
            differs |= numbers.setdefault(name, len(numbers)) != number
    return numbers if differs else {}


def match_classes(
    reads: Sequence[Read], declared: Mapping[str, Sequence[str]], trained: int = 1
) -> tuple[list[Read], dict[str, int]]:
    """Return what was read from each source with the numbers of `common_classes`, and these numbers."""
    numbers = common_classes(declared.values(), trained)
    matched, moved = [], []
    for read, (source, names) in zip(reads, declared.items(), strict=True):
        new = np.array([numbers.get(name, number) for number, name in enumerate(names)], np.int64)
        if not np.array_equal(new, np.arange(len(names))):
            y = read.examples.y
            read = replace(read, examples=replace(read.examples, y=np.where(y < 0, y, new[y.clip(min=0)])))
            moved.append(source)
        matched.append(read)
    if moved:
        warnings.warn(
            f"{moved[0]}: got a ClassLabel with other names than {next(iter(declared))} has, so dsgd matches the "
            "classes by name, in the order of result.preprocessing.classes. If the numbers agree already, give all the "
            "same ClassLabel by cast_column",
            stacklevel=4,
        )
    return matched, numbers
