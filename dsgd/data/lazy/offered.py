"""Find the labels and columns that a data set offers without reading its examples."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import numpy as np

from dsgd.data.columns import columns_of
from dsgd.data.conversion.items import LABELS
from dsgd.data.conversion.labels import Array
from dsgd.data.lazy.parts import DEEPEST, Part, is_of_hugging_face
from dsgd.data.lazy.reader import Reader

COLUMNS = ("targets", "labels", "_labels", "y", "ys")  # the first three are torchvision's
PAIRS = ("samples", "_samples", "imgs")  # lists of (file, label)
WRAPPED = ("dataset", "subset", "base", "data", "ds")  # the usual names in a class that only adds a transform


def offered_labels(dataset: Any, depth: int = 0) -> Iterator[Array]:
    """Yield each array (N,) that may be the labels of the data set, the likeliest first. The caller checks them."""
    for candidate in _candidates(dataset, depth):
        with suppress(Exception):  # a user's attribute can be anything, and one pass finds the labels anyway
            labels = np.asarray(candidate)
            if labels.shape != (len(dataset),):
                continue
            if (transform := getattr(dataset, "target_transform", None)) is not None:
                values, places = np.unique(labels, return_inverse=True)
                labels = np.stack([np.asarray(transform(value)).squeeze() for value in values.tolist()])[places]
            if labels.ndim == 1 and labels.dtype.kind in "iu":
                yield labels


def _candidates(dataset: Any, depth: int) -> Iterator[Any]:
    from torch.utils import data

    with suppress(Exception):
        if is_of_hugging_face(dataset):
            plain = dataset.with_format("numpy")  # without the transform
            yield from (plain[name][:] for name in LABELS if name in plain.column_names)
        elif isinstance(dataset, data.Subset):
            yield from (labels[np.asarray(dataset.indices)] for labels in offered_labels(dataset.dataset, depth + 1))
        elif isinstance(dataset, data.ConcatDataset):
            yield np.concatenate([next(offered_labels(part, depth + 1), []) for part in dataset.datasets])
        elif isinstance(dataset, data.TensorDataset):
            yield dataset.tensors[-1]
        else:
            held = vars(dataset)
            # Pairs come first: ImageFolder reads from them, and users who filter them leave `targets` as they are.
            for name in PAIRS:
                with suppress(Exception):
                    yield [label for _, label in held[name]]
            yield from (held[name] for name in COLUMNS if name in held)
            for inner in (held.get(name) for name in WRAPPED if depth < DEEPEST):
                if isinstance(inner, data.Dataset) or is_of_hugging_face(inner):
                    yield from offered_labels(inner, depth + 1)


@dataclass(frozen=True, eq=False)
class OfferedColumns(Mapping[str, Array]):
    """The columns of single values that all parts have, if these are of Hugging Face. One is read on demand."""

    reader: Reader  # which, unlike its parts, can always be pickled

    @property
    def parts(self) -> tuple[Part, ...]:
        return self.reader.parts

    def __iter__(self) -> Iterator[str]:
        first, *others = (_single_values(part.dataset) for part in self.parts)
        return (name for name in first if all(name in names for names in others))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getitem__(self, name: str) -> Array:
        if name not in iter(self):
            raise KeyError(name)
        each = (columns_of({name: part.dataset.with_format(None)[name][:]})[name] for part in self.parts)
        return np.concatenate([column[part.indices] for column, part in zip(each, self.parts, strict=True)])


def _single_values(dataset: Any) -> list[str]:
    features = dataset.features if is_of_hugging_face(dataset) else {}
    return [name for name, feature in features.items() if type(feature).__name__ in ("Value", "ClassLabel")]
