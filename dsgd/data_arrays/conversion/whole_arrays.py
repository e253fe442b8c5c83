"""Convert examples that are the rows of two arrays at once. Reading them one by one gives the same, and all errors."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

from dsgd.data_arrays.conversion.items import examples_in
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.single_pass import readable
from dsgd.data_arrays.conversion.stacking import BYTES_BESIDE, Read, read_examples, room_for_rows
from dsgd.data_arrays.conversion.values import as_images, read_input
from dsgd.data_arrays.examples import Examples


@dataclass(frozen=True, eq=False)
class Pairs:
    """The examples (x[i], y[i]) of two tensors or NumPy arrays."""

    x: Any
    y: Any

    def __len__(self) -> int:
        return len(self.x)

    def __getitem__(self, index: int) -> tuple[Any, Any]:
        return self.x[index], self.y[index]

    @cached_property
    def listed(self) -> list[tuple[Any, Any]]:
        """Return the examples as a list, by whose digest stored runs know arrays that are read lazily."""
        return [*zip(self.x, self.y, strict=True)]


def pairs_of(x: Any, y: Any) -> Pairs | list[tuple[Any, Any]]:
    """Return the examples of inputs and labels of one length. Other containers than arrays are only iterated."""
    from torch import Tensor

    if hasattr(y, "iloc") and isinstance(y.dtype, np.dtype) and y.dtype.kind in "buif":  # a column of pandas
        y = y.to_numpy()
    if all(type(one) in (np.ndarray, np.memmap, Tensor) for one in (x, y)):
        return Pairs(x, y)
    return [*zip(x, y, strict=True)]


def holds_arrays(source: Any) -> bool:
    """Return True for `Pairs`, a TensorDataset of two tensors, and Subsets of these. A subclass may change examples."""
    from torch.utils.data import Subset, TensorDataset

    if type(source) is Subset:
        return holds_arrays(source.dataset)
    return type(source) is Pairs or (type(source) is TensorDataset and len(source.tensors) == 2)


def read_arrays(source: Any, limit: int | None) -> Read | None:
    """Return the first `limit` examples of a source that `holds_arrays`; None if they must be read one by one."""
    with suppress(ValueError, TypeError, IndexError):
        first = read_examples(examples_in([source[0]], ""), "")
        count = len(range(len(source))[:limit])
        if not count or count * (first.examples.x.nbytes + BYTES_BESIDE) > room_for_rows():
            return None
        x, y = _rows(source, slice(count))
        if x.dtype.kind in "buif" and y.dtype.kind in "buif":
            inputs = as_images(x.astype(np.float32)) if x.dtype == np.uint8 else read_input(x)
            inputs = np.ascontiguousarray(inputs).reshape(count, *first.examples.shape)
            labels = y.reshape(count, *first.examples.y.shape[1:]).copy()
            return Read(Examples(inputs, labels), first.arguments)
    return None


def _rows(source: Any, rows: slice | Array) -> list[Array]:
    """Return the inputs and the labels of some rows."""
    if hasattr(source, "indices"):
        return _rows(source.dataset, np.asarray(readable(source.indices))[rows])
    arrays = (source.x, source.y) if isinstance(source, Pairs) else source.tensors
    return [np.asarray(readable(array))[rows] for array in arrays]
