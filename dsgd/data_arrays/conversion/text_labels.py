"""Number labels that are texts, with one number for all spellings of a class."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from dsgd.data_arrays.conversion.spellings import LetterCase, spellings_of
from dsgd.data_arrays.conversion.values import class_names
from dsgd.data_arrays.examples import DataSet


@dataclass(frozen=True)
class TextLabels:
    """The classes of labels that are texts; empty for other labels.

    Args:
        numbers: The class of each text.
        names: The class of each text that names one.
        notes: The words for the data line on spellings that were joined.
        doubts: The doubt about texts that may be one class.
    """

    numbers: Mapping[str, int] = field(default_factory=dict)
    names: Mapping[str, int] = field(default_factory=dict)
    notes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()

    def describe(self, data: DataSet) -> DataSet:
        """Return the data with the names, notes and doubts of these labels."""
        if self.names:
            data = replace(data, description=replace(data.description, classes=tuple(self.names)))
        return data.with_notes(*self.notes).with_doubts(*self.doubts)


def text_labels(column: str, trained: Iterable[Any], tested: Iterable[Any], letter_case: LetterCase) -> TextLabels:
    """Number the classes in the sorted order of their names. The training labels decide a name's spelling."""
    counts = Counter(label for label in trained if isinstance(label, str))
    texts = class_names([[*counts], [*tested]])
    spellings = spellings_of(column, {text: counts[text] for text in texts}, letter_case)
    names = class_names([[*spellings.called.values()]])
    labels = TextLabels({text: names[name] for text, name in spellings.called.items()}, names)
    if spellings.note:
        labels = replace(labels, notes=(spellings.note,))
    if spellings.doubt:
        wanted = "letter_case='ignore' if they do, or else letter_case='keep'"
        labels = replace(labels, doubts=(f"task: {spellings.doubt}; expected {wanted}",))
    return labels
