"""Turn new raw rows into a trained model's inputs, and its outputs into labels."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.data.adapters.frames import check_columns, column_names
from dsgd.data.files.libsvm import libsvm_inputs
from dsgd.data.files.table_rows import names_by_position, table_inputs
from dsgd.data_arrays.columns import Array
from dsgd.data_arrays.conversion.values import read_input
from dsgd.data_arrays.encoding import NO_ENCODING, Encoding
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.criteria import BINARY
from dsgd.errors import InputError, bad_value

if TYPE_CHECKING:
    import torch

INTEGER = re.compile(r"0|-?[1-9]\d{0,17}")


@dataclass(frozen=True, eq=False)
class Preprocessing:
    """The preprocessing fitted to a run's training rows, which `Result.preprocessing` returns.

    Attributes:
        input_shape: The shape of one input of the model.
        dtype: The type of the inputs, "float32" or "float64".
        targets: The label type, such as "classes" or "numbers".
        classes: The label that each output of the model stands for, such as a text file's characters; empty for a
            regression.
        encoding: The means, standard deviations, categories and fill values.
        label_names: The names that a Hugging Face `ClassLabel` gives to the classes; else empty.

    >>> import dsgd
    >>> with open("fruit.csv", "w") as file:
    ...     print("grams,fruit", file=file)
    ...     for i in range(20):
    ...         print(f"{5 + i},cherry", file=file)
    ...         print(f"{150 + i},apple", file=file)
    >>> result = dsgd.train(task={"name": "table", "file": "fruit.csv", "y": "fruit"}, n=2, batch_size=8, steps=20)
    >>> x = result.preprocessing.inputs({"grams": 9})
    >>> result.preprocessing.labels(result.model()(x)).tolist()
    ['cherry']
    """

    input_shape: Sequence[int]
    dtype: str
    targets: str
    classes: Sequence[str | int]
    encoding: Encoding = field(repr=False)
    label_names: Sequence[str] = field(default=(), repr=False)

    def inputs(self, rows: Any, **options: Any) -> torch.Tensor:
        """Return the model's inputs (N, ...) for raw rows, on the CPU.

        Args:
            rows: A data frame, a dict for one row, a list of such dicts, or a dict of columns. Columns may have any
                order, and the label may be absent. The task `table` also takes a file, and `libsvm` only a file.
                A run on a text file takes a string, and returns its tokens (1, characters).
            options: For a table: the lines to `skip` above it, and `header`, `separator`, `decimal` or
                `letter_case` where they differ from the training table's.

        Raises:
            UserError: A column is absent or a cell is unreadable, or dsgd has not encoded this run's inputs.
        """
        import torch

        if self.encoding.reader == "characters":
            return torch.tensor([self._tokens(rows)])
        x = self._read(rows, options)
        per_channel = (*x.shape[1:2], 1, 1)  # such a scale fits images of any size
        shapes = {np.shape(scale.mean) for scale in self.encoding.scales} - {per_channel}
        shapes.add(tuple(self.input_shape))
        if others := shapes - {x.shape[1:]}:
            raise InputError(f"rows: got inputs of shape {x.shape[1:]}; expected {min(others)}")
        for scale in self.encoding.scales:
            x = scale.standardise(x)
        return torch.from_numpy(x)

    def labels(self, outputs: Any) -> Array:
        """Return each row's class as the data name it, or a regression's predictions in the labels' original unit.

        Args:
            outputs: The model's outputs (N, outputs), or class indices (N,).
        """
        import torch

        tensor = torch.as_tensor(outputs).detach().cpu()
        if tensor.ndim == 2:
            tensor = tensor.squeeze(1)
        if self.targets == "numbers":
            scale = self.encoding.label_scale
            return tensor.double().numpy() * scale.deviation + scale.mean
        if not self.classes:
            raise InputError(f"task: got labels that are {self.targets}; expected one class a row, or a regression")

        if tensor.ndim == 2:
            tensor = tensor.argmax(dim=1)
        if tensor.ndim != 1 or tensor.is_floating_point():
            wanted = f"(rows, {len(self.classes)}), or class indices, such as outputs > 0 for a single logit"
            raise InputError(f"outputs: got the shape {tuple(tensor.shape)}; expected {wanted}")
        indices = tensor.long().numpy()
        if len(unknown := indices[(indices < 0) | (indices >= len(self.classes))]):
            raise InputError(f"outputs: got the class {unknown[0]}; expected 0 to {len(self.classes) - 1}")
        return np.array(self.classes)[indices]

    def _tokens(self, text: object) -> list[int]:
        if not isinstance(text, str) or not text:
            raise bad_value("rows", text, "a string of one or more characters")
        tokens = {character: token for token, character in enumerate(self.classes)}
        if unknown := set(text) - tokens.keys():
            raise InputError(f"rows: got the character {min(unknown)!r}; expected only those of the run's text")
        return [tokens[character] for character in text]

    def _read(self, rows: Any, options: Mapping[str, Any]) -> Array:
        """Return the inputs as the reader of the run's data makes them."""
        encoding = self.encoding
        dtype = np.dtype(self.dtype).type
        is_file = isinstance(rows, str | PathLike)
        if encoding.reader == "table":
            return table_inputs(encoding, Path(rows) if is_file else _by_column(rows, encoding), dtype, **options)
        if options:
            raise bad_value("options", [*options], "none, since the task is no table")
        if encoding.reader == "libsvm":
            if not is_file:
                raise InputError(f"rows: got {type(rows).__name__}; expected the path of a file in LIBSVM's format")
            return libsvm_inputs(str(rows), encoding.first_index, self.input_shape[0], dtype)
        if encoding.reader != "arrays":
            return _frame_inputs(_by_column(rows, encoding), encoding).astype(dtype)

        if not encoding.scales:
            wanted = "a table, a LIBSVM file or a data frame: prepare new inputs as the training inputs were prepared"
            raise InputError(f"task: got data without a fitted encoding of their inputs; expected {wanted}")
        x = np.asarray(rows)
        if x.dtype.kind != "f":
            raise InputError(f"rows: got {x.dtype}; expected floats, as task.source loads its inputs")
        return x.astype(dtype)


def preprocessing_of(data: DataSet, dtype: str) -> Preprocessing:
    """Return the preprocessing of a data set, for a run in that `dtype`."""
    is_text = bool(data.stacked) or data.pad_id is not None
    encoding = data.description.encoding
    targets = "binary" if data.criterion == BINARY else data.targets

    classes: list[Any] = []
    if targets in ("classes", "soft") or encoding.reader == "characters":
        classes = list(data.description.classes or range(data.classes))
        if encoding.reader in ("table", "libsvm") and all(INTEGER.fullmatch(str(name)) for name in classes):
            classes = [int(name) for name in classes]
        if encoding.source_classes:
            classes = [classes[k] for k in encoding.source_classes]
    names = [*data.description.label_names]
    return Preprocessing(data.train.shape, dtype, targets, classes, NO_ENCODING if is_text else encoding, names)


def preprocessing_in(record: Mapping[str, Any]) -> Preprocessing:
    """Invert `dataclasses.asdict`, and ignore other keys. Raise KeyError or TypeError for a damaged record."""
    values = {f.name: record[f.name] for f in fields(Preprocessing) if f.name in record}
    values["encoding"] = Encoding.from_json(values["encoding"])
    return Preprocessing(**values)


def _by_column(rows: Any, encoding: Encoding) -> dict[str, list[Any]]:
    """Return the cells of a frame, a mapping or a list of rows, by the name of their column."""
    is_series = hasattr(rows, "to_dict") and getattr(rows, "ndim", None) == 1
    if is_series:
        rows = rows.to_dict()
    if isinstance(rows, Mapping) and not all(map(_is_collection, rows.values())):
        rows = [rows]
    if isinstance(rows, np.ndarray) and not rows.dtype.names:
        rows = rows.tolist()

    columns = {}
    if isinstance(rows, list | tuple):
        records = [_by_name(row, encoding) for row in rows]
        for name in {name: None for record in records for name in record}:
            columns[str(name)] = [record.get(name) for record in records]
    elif isinstance(rows, Mapping | np.ndarray) or hasattr(rows, "columns") or hasattr(rows, "column_names"):
        for name in column_names(rows):
            cells = rows[name]
            if isinstance(cells, Mapping):  # by the index of a frame
                cells = cells.values()
            columns[str(name)] = cells.to_pylist() if hasattr(cells, "to_pylist") else list(cells)
    else:
        raise InputError(f"rows: got {type(rows).__name__}; expected a data frame, a dict or a list of dicts")

    lengths = sorted({len(cells) for cells in columns.values()}) or [0]
    if len(lengths) > 1 or not lengths[0]:
        raise InputError(f"rows: got columns of the lengths {lengths}; expected one length, at least 1")
    return columns


def _is_collection(value: Any) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, str) and getattr(value, "ndim", 1) > 0


def _by_name(row: Any, encoding: Encoding) -> Mapping[Any, Any]:
    if isinstance(row, Mapping):
        return row
    if encoding.layout.header or not _is_collection(row):
        raise InputError(f"rows: got a row that is {type(row).__name__}; expected a dict of its cells by column")
    return dict(zip(names_by_position(encoding.layout, len(row)), row, strict=True))


def _frame_inputs(columns: Mapping[str, Sequence[Any]], encoding: Encoding) -> Array:
    names = [column.name for column in encoding.columns]
    check_columns(columns, names, "rows")
    inputs = []
    for k, cells in enumerate(zip(*(columns[name] for name in names), strict=True)):
        try:
            inputs.append(read_input(list(cells) if encoding.reader == "frame" else cells[0], names))
        except InputError as error:
            raise InputError(f"rows, row {k}: {error}") from None
    return np.stack(inputs)
