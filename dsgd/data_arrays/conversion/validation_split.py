"""Join a data set with a validation split that was read as the test split of a second one."""

from __future__ import annotations

import re
from dataclasses import replace

from dsgd.data_arrays.conversion.class_labels import MATCHED
from dsgd.data_arrays.conversion.common_length import widened
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import KnobError

VALIDATION = ("validation", "val", "valid", "dev", "eval")  # the names of such a split


def validated_on(whole: DataSet, other: DataSet) -> DataSet:
    """Return `whole`, with its examples and their hash, and the test examples of `other` for validation.

    Raises:
        KnobError: The two data sets are not of one kind.
    """
    other = widened(other, whole)
    kinds = _kind(whole), _kind(other)
    if unlike := [name for name in kinds[0] if kinds[0][name] != kinds[1][name]]:
        got, wanted = (kind[unlike[0]] for kind in reversed(kinds))
        raise KnobError("split", f"got the {unlike[0]} {got}; expected {wanted}, as the source has")
    if MATCHED in other.description.notes and MATCHED not in whole.description.notes:
        whole = whole.with_notes(MATCHED)
    whole = whole.with_doubts(*(re.sub("^test", "validation", doubt) for doubt in other.description.doubts))
    return replace(whole, classes=max(whole.classes, other.classes), validation=other.test)


def _kind(data: DataSet) -> dict[str, object]:
    """Return what must agree, so that a model reads the examples of two data sets alike."""
    return {
        "kind of labels": data.targets,
        "shape of a label": data.label_shape,
        "loss": data.criterion,
        "inputs": [argument.name for argument in data.arguments],
        "number of classes": None if data.open_classes else data.classes,
        "classes": data.description.classes,
        "labels": "next_token" if data.shifted else "without a shift",
        "pad id": data.pad_id,
        "shape": [argument.shape for argument in data.arguments] or data.test.shape,
    }
