"""Give a data set the preprocessing of a saved run, so that the saved model reads its examples as it read its own.

Data that do not fit stay as they were read, with a doubt that names what the saved run lacks.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Any

import numpy as np

from dsgd.data.builtin.text import Text
from dsgd.data.builtin.text_files import renumbered
from dsgd.data.derived.regression import Regression
from dsgd.data.files.libsvm import Libsvm
from dsgd.data.files.table import Table
from dsgd.data.files.table_advice import listed
from dsgd.data.files.table_columns import read_column
from dsgd.data.files.table_files import FileColumns
from dsgd.data.files.table_rows import table_inputs
from dsgd.data.preprocessing import Preprocessing, preprocessing_of
from dsgd.data_arrays.columns import Array
from dsgd.data_arrays.conversion.spellings import LetterCase, plain_spelling
from dsgd.data_arrays.described import Column
from dsgd.data_arrays.encoding import NO_ENCODING, Encoding, InputColumn, Scale
from dsgd.data_arrays.examples import DataSet, DataSource, Examples
from dsgd.data_arrays.representatives import layers_of
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError

KEPT = "preprocessing of the saved run"  # the note of data whose own preprocessing gives other examples
REFIT = "or set pretraining.refit=true to fit the preprocessing to these data, which suits only a model with new layers"
FORMS = {
    "table": "a table",
    "libsvm": "a LIBSVM file",
    "frame": "columns of a data frame",
    "frame_column": "one column of whole inputs",
    "characters": "a text",
}


class _Misfit(Exception):
    """The data have something that the saved run lacks. The message has the form "got ...; expected ..."."""


@dataclass(frozen=True)
class KeptLoad:
    """The method `load` of a `source` whose examples get the `saved` preprocessing."""

    source: DataSource
    saved: Preprocessing = field(repr=False)

    def __call__(self) -> DataSet:
        return _kept_once(_Reading(self.source.load(), self.source), self.saved)


@dataclass(frozen=True)
class _Reading:
    """A key for the cache. The source may be unhashable, and its data tell it apart."""

    data: DataSet
    source: DataSource = field(compare=False)


@lru_cache(maxsize=4)
def _kept_once(reading: _Reading, saved: Preprocessing) -> DataSet:
    return with_preprocessing(reading.data, reading.source, saved)


def with_preprocessing(data: DataSet, source: DataSource, saved: Preprocessing) -> DataSet:
    """Return the data of a source with the saved preprocessing. Their hash changes only if their examples do."""
    own = preprocessing_of(data, saved.dtype)
    if doubt := _doubt_of_label_names(own.label_names, saved.label_names):
        return _noted(data).with_doubts(doubt)
    if own.encoding == NO_ENCODING and not data.description.classes:  # the user has encoded them
        return data
    try:
        with filtered_warnings("ignore"):  # the first reading has shown them
            kept = _with_labels(_with_inputs(data, source, own.encoding, saved), own, saved)
            kept = _with_vocabulary(kept, source, saved.encoding.vocabulary)
    except _Misfit as misfit:
        return _noted(data).with_doubts(f"task: {misfit}; {REFIT}")
    if _have_same_examples(kept, data):
        return replace(data, description=kept.description)

    digest = hashlib.sha256(f"{data.sha256} {kept.classes} {saved.classes} {saved.encoding}".encode())
    for split in _splits(kept).values():
        for array in (split.x, split.y) if split.in_memory else (split.inspected_labels,):
            digest.update(np.ascontiguousarray(array).data)
    return _noted(replace(kept, sha256=digest.hexdigest()))


def _doubt_of_label_names(names: Sequence[str], saved: Sequence[str]) -> str:
    """Return a doubt if two `ClassLabel` differ. As between splits, the user may have aligned the numbers already."""
    if not saved or [*names] == [*saved][: len(names)]:
        return ""
    remedy = "renumber the labels by align_labels_with_mapping, or give them that ClassLabel by cast_column"
    return f"task: got the ClassLabel {_quoted(names)}; expected {_quoted(saved)}, as the saved run: {remedy}; {REFIT}"


def _with_inputs(data: DataSet, source: DataSource, own: Encoding, saved: Preprocessing) -> DataSet:
    """Return the data with the saved columns, categories, fill values and scales."""
    wanted = saved.encoding
    if own.reader == "arrays":
        return _with_scales(data, source, saved) if own.scales else data
    if wanted.reader == "arrays":  # that run's user has encoded its inputs
        return data
    if own.reader != wanted.reader:
        remedy = "or the arrays of its result.preprocessing.inputs(rows)"
        raise _Misfit(f"got {FORMS[own.reader]}; expected {FORMS[wanted.reader]}, as the saved run read, {remedy}")

    if own.reader == "libsvm":
        if (own.first_index, data.train.shape) != (wanted.first_index, tuple(saved.input_shape)):
            data = _with_indices(_unscaled(data, source), saved)
    elif own.reader == "table":
        columns = [*map(_with_fill, wanted.columns, _matching_columns(own, wanted))]
        if _spelled(columns) != _spelled(own.columns):
            data = _with_table_columns(_unscaled(data, source), columns, is_as_read=isinstance(source, Table))
        data = _with_encoding(data, columns=columns, layout=wanted.layout)
    elif own.reader == "frame":
        order = [own.columns.index(column) for column in _matching_columns(own, wanted)]
        if order != sorted(order):
            data = _mapped(_unscaled(data, source), partial(np.take, indices=order, axis=1))
        data = _with_encoding(data, columns=wanted.columns)
    return _with_scales(data, source, saved)


def _matching_columns(own: Encoding, wanted: Encoding) -> list[InputColumn]:
    """Return the data's column for each saved one."""
    names, saved_names = ([column.name for column in one.columns] for one in (own, wanted))
    places = _places(names, saved_names)
    if extra := [name for name, place in zip(names, places, strict=True) if place is None]:
        remedy = "leave out the others by task.without" if own.reader == "table" else "leave the others out of x"
        got = f"the input column {_quoted(extra)}, which the saved run lacks"
        raise _Misfit(f"got {got}; expected {_quoted(saved_names)}: {remedy}")
    if absent := [name for place, name in enumerate(saved_names) if place not in places]:
        raise _Misfit(f"got no input column {_quoted(absent)}; expected all of the saved run, {_quoted(saved_names)}")
    return [own.columns[places.index(place)] for place in range(len(saved_names))]


def _with_fill(saved: InputColumn, own: InputColumn) -> InputColumn:
    """Return the saved column. If that run has filled no cells and this one does, it gets the data's fill value."""
    if saved.fill is not None or own.fill is None or (saved.categories is None) != (own.categories is None):
        return saved
    if saved.categories is None:
        return replace(saved, fill=own.fill)
    (place,) = _places([own.fill], saved.categories)
    return replace(saved, fill=own.fill if place is None else saved.categories[place])


def _spelled(columns: Sequence[InputColumn]) -> list[InputColumn]:
    """Return columns that compare equal after a round trip through JSON."""
    return [replace(column, categories=[*(column.categories or ())]) for column in columns]


def _with_table_columns(data: DataSet, columns: Sequence[InputColumn], is_as_read: bool) -> DataSet:
    """Encode a table's cells again, by the saved columns."""
    own = data.description.encoding
    if not is_as_read and not all(_has_table_inputs(split, own) for split in _splits(data).values()):
        raise _Misfit("got a table whose inputs a custom data set has changed; expected the task table")
    names = [column.name for column in _matching_columns(own, replace(own, columns=columns))]
    encoding = replace(own, columns=[replace(column, name=name) for column, name in zip(columns, names, strict=True)])

    splits: dict[str, Any] = {}
    for name, split in _splits(data).items():
        encoded = replace(split, x=_table_inputs(split, encoding, np.float32))
        splits[name] = encoded.with_original("x", partial(_table_inputs, split, encoding, np.float64))
    described = [Column(one.name, len(one.categories) if one.categories else None) for one in columns]
    return replace(data, **splits, description=replace(data.description, columns=tuple(described)))


def _has_table_inputs(split: Examples, encoding: Encoding) -> bool:
    has_cells = isinstance(split.columns.source, FileColumns) and len(split.columns.rows) == len(split)
    return has_cells and np.array_equal(split.x, _table_inputs(split, encoding, np.float32))


def _table_inputs(split: Examples, encoding: Encoding, dtype: type) -> Array:
    """Return the inputs (N, features) of the cells from which a table's examples were made."""
    cells, rows = split.columns.source, split.columns.rows
    assert isinstance(cells, FileColumns)
    blocks = []
    for column in encoding.columns:
        try:
            with filtered_warnings("ignore"):
                read = _numbers if column.categories is None else _categories
                blocks.append(read(cells, rows, replace(encoding, columns=[column]), dtype))
        except InputError as error:
            kind = "numbers" if column.categories is None else "categories"
            got = f"cells in column {column.name!r} that the saved run cannot read ({str(error).partition('; ')[0]})"
            raise _Misfit(f"got {got}; expected its {kind}") from None
    return np.concatenate(blocks, axis=1, dtype=dtype)


def _numbers(cells: FileColumns, rows: Array, encoding: Encoding, dtype: type) -> Array:
    (column,) = encoding.columns
    numbers = read_column(cells.tables, column.name, "numbers", encoding.layout.decimal).cells[rows]
    if column.fill is None and np.isnan(numbers).any():
        raise InputError(f"{column.name}: got missing cells; expected task.missing=fill")
    return column.encode(numbers, None, dtype)


def _categories(cells: FileColumns, rows: Array, encoding: Encoding, dtype: type) -> Array:
    (column,) = encoding.columns
    lines = "\n".join(table.columns[table.name(column.name)] for table in cells.tables)
    texts, codes = np.unique(np.array(lines.split("\n"), object)[rows], return_inverse=True)
    layout = replace(encoding.layout, header=True)
    hot = table_inputs(replace(encoding, layout=layout), {column.name: texts.tolist()}, dtype)[codes]

    # As in any run, a category that only a table of test examples has gets no input.
    is_unknown = ~hot.any(axis=1) & (rows < len(cells.tables[0]))
    if unknown := texts[np.unique(codes[is_unknown])].tolist():
        got = f"the category {_quoted(unknown)} in column {column.name!r}, which the saved run lacks"
        raise _Misfit(f"got {got}; expected {_quoted(column.categories or ())}")
    return hot


def _with_indices(data: DataSet, saved: Preprocessing) -> DataSet:
    """Give a LIBSVM file the saved run's inputs, since a file names only those that are not 0."""
    first, wanted_first = data.description.encoding.first_index, saved.encoding.first_index
    last, wanted_last = first + data.train.shape[0] - 1, wanted_first + saved.input_shape[0] - 1
    if first < wanted_first or last > wanted_last:
        got = f"the index {first if first < wanted_first else last}, which the saved run lacks"
        raise _Misfit(f"got {got}; expected {wanted_first} to {wanted_last}")
    padding = (0, 0), (first - wanted_first, wanted_last - last)
    return _with_encoding(_mapped(data, partial(np.pad, pad_width=padding)), first_index=wanted_first)


def _with_scales(data: DataSet, source: DataSource, saved: Preprocessing) -> DataSet:
    """Return the data with the saved scales of whole inputs in place of their own."""
    scales = [*saved.encoding.scales]
    if [*data.description.encoding.scales] == scales:
        return data
    data = _unscaled(data, source)
    shape = data.train.shape
    for scale in scales:
        if np.shape(scale.mean) not in (shape, (*shape[:1], 1, 1)):
            raise _Misfit(f"got inputs of shape {shape}; expected {tuple(saved.input_shape)}, as the saved run's")
        data = _mapped(data, scale.standardise)
    return _with_encoding(data, scales=scales)


def _unscaled(data: DataSet, source: DataSource) -> DataSet:
    """Return the data without their own scales of whole inputs."""
    if data.description.encoding.scales and isinstance(source, Libsvm | Regression):
        data = replace(source, standardise=False).load()  # exact, unlike undoing the scale
    for scale in reversed(data.description.encoding.scales):
        data = _mapped(data, partial(_undone, scale))
    return _with_encoding(data, scales=())


def _undone(scale: Scale, numbers: Array) -> Array:
    return (numbers * np.asarray(scale.deviation) + np.asarray(scale.mean)).astype(numbers.dtype)


def _with_labels(data: DataSet, own: Preprocessing, saved: Preprocessing) -> DataSet:
    """Return the data with the saved classes, or the saved scale of a regression's labels."""
    if own.encoding.reader == "characters":
        return _with_characters(data, [*map(str, saved.classes)])
    if own.targets == saved.targets == "numbers" and own.encoding.reader == saved.encoding.reader:
        return _with_label_scale(data, saved.encoding.label_scale)
    if own.targets == saved.targets == "classes":
        return _with_classes(data, own, saved)
    if {own.targets, saved.targets} == {"classes", "numbers"}:
        raise _Misfit(f"got labels that are {own.targets}; expected {saved.targets}, as in the saved run")
    return data


def _with_characters(data: DataSet, saved: list[str]) -> DataSet:
    """Give each character of a text its saved token."""
    own = data.description.classes
    if not saved or [*own] == saved:
        return data
    tokens = {character: token for token, character in enumerate(saved)}
    if extra := [character for character in own if character not in tokens]:
        wanted = f"only its {len(saved):,} characters: replace the others in the text"
        raise _Misfit(f"got the character {_quoted(extra)}, which the saved run lacks; expected {wanted}")
    new_ids = np.array([tokens[character] for character in own])
    splits: dict[str, Any] = {}
    for name, split in _splits(data).items():
        splits[name] = replace(split, x=renumbered(split.x, new_ids), y=renumbered(split.y, new_ids))
    return replace(data, **splits, classes=len(saved), description=replace(data.description, classes=tuple(saved)))


def _with_vocabulary(data: DataSet, source: DataSource, saved: int) -> DataSet:
    """Give a file of tokens the saved size of the vocabulary, if its tokens fit and the task states no size."""
    reader = layers_of(source)[-1]
    is_stated = isinstance(reader, Text) and reader.vocabulary is not None
    if is_stated or not 0 < data.description.encoding.vocabulary < saved:
        return data
    return _with_encoding(replace(data, classes=saved), vocabulary=saved)


def _with_label_scale(data: DataSet, scale: Scale) -> DataSet:
    own = data.description.encoding.label_scale
    if own == scale:
        return data
    splits: dict[str, Any] = {}
    for name, split in _splits(data).items():
        scaled = replace(split, y=_scaled_labels(split, own, scale).astype(np.float32))
        splits[name] = scaled.with_original("y", partial(_scaled_labels, split, own, scale))
    notes = [note for note in data.description.notes if not note.startswith("labels standardised")]
    data = replace(data, **splits, description=replace(data.description, notes=tuple(notes)))
    return _with_encoding(data, label_scale=scale)


def _scaled_labels(split: Examples, own: Scale, saved: Scale) -> Array:
    # Without the originals of x, for which a file would be read again
    labels = [original for original in split.columns.originals if original[0] == "y"]
    exact = replace(split, columns=replace(split.columns, originals=tuple(labels))).in_float64().y
    return saved.standardise(_undone(own, exact.astype(np.float64)))


def _with_classes(data: DataSet, own: Preprocessing, saved: Preprocessing) -> DataSet:
    """Give each named class its saved number. Classes without names keep their numbers."""
    if not saved.classes or [*own.classes] == [*saved.classes]:
        return data
    is_numbered = [*saved.classes] == [*range(len(saved.classes))]
    names = own.classes
    if not (data.description.classes or own.encoding.source_classes):
        if own.encoding.reader == "arrays" and data.classes > len(saved.classes):  # the model decides
            return data
        names = [*saved.classes[: data.classes], *range(len(saved.classes), data.classes)]
    elif is_numbered and saved.encoding.reader == "arrays" and not own.encoding.source_classes:
        return data  # that run's user has numbered its classes

    letter_case = own.encoding.layout.letter_case if own.encoding.reader == "table" else "auto"
    places = _places(names, saved.classes, letter_case)
    if extra := [name for name, place in zip(names, places, strict=True) if place is None]:
        raise _Misfit(f"got the class {_quoted(extra)}, which the saved run lacks; expected {_quoted(saved.classes)}")
    numbers = np.array(places, np.int64)
    splits: dict[str, Any] = {name: replace(split, y=numbers[split.y]) for name, split in _splits(data).items()}
    description = replace(data.description, classes=tuple(map(str, saved.classes)))
    if is_numbered and not data.description.classes:
        description = data.description
    data = replace(data, **splits, classes=len(saved.classes), description=description)
    return _with_encoding(data, source_classes=())


def _places(names: Sequence[object], known: Sequence[object], letter_case: LetterCase = "auto") -> list[int | None]:
    """Return the position of each name among the known ones, or None.

    A name that is not there takes the one free name that differs only in letter case, or as +1 does from 1.
    """
    exact = {str(name): place for place, name in enumerate(known)}
    places = [exact.get(str(name)) for name in names]
    free: dict[str, list[int]] = {}
    for place in sorted({*range(len(known))} - {*places}):
        free.setdefault(_plain_name(known[place], letter_case), []).append(place)
    for k, name in enumerate(names):
        plain = _plain_name(name, letter_case)
        if places[k] is None and len(free.get(plain, ())) == 1:
            places[k] = free.pop(plain)[0]
    return places


def _plain_name(name: object, letter_case: LetterCase) -> str:
    text = str(name)
    return text.removeprefix("+") if text[1:].isdigit() else plain_spelling(text, letter_case)


def _splits(data: DataSet) -> dict[str, Examples]:
    splits = {"train": data.train, "test": data.test, "validation": data.validation}
    return {name: split for name, split in splits.items() if split is not None}


def _mapped(data: DataSet, change: Callable[[Array], Array]) -> DataSet:
    splits: dict[str, Any] = {name: split.mapped(change) for name, split in _splits(data).items()}
    return replace(data, **splits)


def _with_encoding(data: DataSet, **changes: Any) -> DataSet:
    encoding = replace(data.description.encoding, **changes)
    return replace(data, description=replace(data.description, encoding=encoding))


def _noted(data: DataSet) -> DataSet:
    return data if KEPT in data.description.notes else data.with_notes(KEPT)


def _have_same_examples(kept: DataSet, data: DataSet) -> bool:
    pairs = zip(_splits(kept).values(), _splits(data).values(), strict=True)
    arrays = [pair for new, old in pairs for pair in ((new.x, old.x), (new.y, old.y))]
    return kept.classes == data.classes and all(new is old or np.array_equal(new, old) for new, old in arrays)


def _quoted(names: Sequence[object]) -> str:
    return listed([*map(repr, names)])
