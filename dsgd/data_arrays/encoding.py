"""The statistics and categories by which a data set encodes raw rows: its training rows and new ones alike."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np

from dsgd.data_arrays.columns import Array

LetterCase = Literal["auto", "ignore", "keep"]


@dataclass(frozen=True)
class Scale:
    """A mean and a standard deviation: each is a number, or a nested list in the shape of one input or pixel."""

    mean: Any = 0.0
    deviation: Any = 1.0

    def standardise(self, numbers: Array) -> Array:
        """Return (numbers - mean) / deviation, in the precision of `numbers`."""
        scaled = numbers.astype(np.result_type(numbers, np.float32))
        scaled -= np.asarray(self.mean)
        scaled /= np.asarray(self.deviation)
        return scaled


@dataclass(frozen=True)
class InputColumn:
    """A column that becomes one input of the model, or one for each of its categories.

    Args:
        name: The column's name.
        scale: The scale of its numbers.
        categories: Its values in the training rows, in the order of their inputs; None for numbers.
        fill: The number or category for a missing cell; None if missing cells are not filled.
        verbatim: True if only an empty cell is missing, and NA is a category.
    """

    name: str
    scale: Scale = Scale()
    categories: Sequence[str] | None = None
    fill: float | str | None = None
    verbatim: bool = False

    def encode(self, cells: Array, texts: Sequence[str] | None, dtype: type) -> Array:
        """Return the inputs (N, k). An unknown category has 0 in all of them.

        Args:
            cells: Each row's number, or the index of its category in `texts`, (N,); NaN if it is missing.
            texts: The categories that the cells refer to; None for numbers.
            dtype: The type of numeric inputs. One-hot inputs are boolean.
        """
        gaps = np.isnan(cells)
        if self.categories is None:
            filled = cells if self.fill is None else np.where(gaps, self.fill, cells)
            return self.scale.standardise(filled).astype(dtype)[:, None]

        index: dict[object, int] = {category: k for k, category in enumerate(self.categories)}
        hot = np.array([index.get(text, -1) for text in (*(texts or ()), self.fill)])
        codes = np.where(gaps, len(hot) - 1, cells).astype(np.int64)
        return hot[codes][:, None] == np.arange(len(index))


@dataclass(frozen=True)
class TableLayout:
    """The form of a training table: the `names` of all its columns, that of the `label`, and settings of `Table`."""

    names: Sequence[str] = ()
    label: str = ""
    header: bool = True
    separator: str = "auto"
    decimal: str = "auto"
    letter_case: LetterCase = "keep"  # as in the stored encodings that lack it


@dataclass(frozen=True)
class Encoding:
    """The steps from a user's raw rows to a data set's arrays.

    Args:
        reader: The format of raw rows. A "frame" has a list of input columns, a "frame_column" one with whole inputs.
        columns: The input columns of a table or frame, in their order.
        layout: The form of a table's file.
        first_index: The index of the first input in a LIBSVM file.
        scales: The scales that are then applied to whole inputs, in their order.
        label_scale: The scale of a regression's labels.
        source_classes: The source's number of each class, if the classes were numbered anew; else empty.
        vocabulary: The number of token ids, if the rows come from a file of tokens; else 0.
    """

    reader: Literal["arrays", "table", "libsvm", "frame", "frame_column", "characters"] = "arrays"
    columns: Sequence[InputColumn] = ()
    layout: TableLayout = TableLayout()
    first_index: int = 1
    scales: Sequence[Scale] = ()
    label_scale: Scale = Scale()
    source_classes: Sequence[int] = ()
    vocabulary: int = field(default=0, repr=False)

    @classmethod
    def from_json(cls, record: Mapping[str, Any]) -> Encoding:
        """Invert `dataclasses.asdict`."""
        nested = {
            "columns": [InputColumn(**column | {"scale": Scale(**column["scale"])}) for column in record["columns"]],
            "layout": TableLayout(**record["layout"]),
            "scales": [Scale(**scale) for scale in record["scales"]],
            "label_scale": Scale(**record["label_scale"]),
        }
        return cls(**{**record, **nested})


NO_ENCODING = Encoding()
