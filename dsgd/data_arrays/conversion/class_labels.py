"""Compare the names of the `ClassLabel` of Hugging Face data sets.

`class_encode_column` numbers the names that it finds. Where a split or a client lacks a class, the later ones shift.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from dsgd.data_arrays.conversion.items import LABELS
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.loaders import is_loader
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import InputError

MATCHED = "the ClassLabel names differ"  # the note of data whose classes the user has to match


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
    if numbers := _common_classes(declared, len(declared)):
        remedy = f"the same numbers in all, such as {numbers}: apply align_labels_with_mapping"
        raise InputError(f"task: got a ConcatDataset whose parts have other ClassLabel names; expected {remedy}")
    return max(declared, key=len, default=())


def _common_classes(declared: Iterable[Sequence[str]], trained: int) -> dict[str, int]:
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


def with_compared_names(data: DataSet, declared: Mapping[str, Sequence[str]], trained: int = 1) -> DataSet:
    """Return the data, with a doubt if the class names of its sources disagree. The first `trained` are trained on."""
    numbers = _common_classes(declared.values(), trained)
    for source, names in declared.items():
        if moved := [name for number, name in enumerate(names) if numbers.get(name, number) != number]:
            return data.with_notes(MATCHED).with_doubts(
                f"{source}: got a ClassLabel with the number {names.index(moved[0])} for {moved[0]!r}; expected "
                f"{numbers[moved[0]]}, since all splits and clients must number their classes alike: renumber them by "
                "align_labels_with_mapping, or, if the numbers agree already, give all one ClassLabel by cast_column"
            )
    longest = max([*declared.values()][:trained], key=len, default=())
    return replace(data, description=replace(data.description, label_names=tuple(longest)))
