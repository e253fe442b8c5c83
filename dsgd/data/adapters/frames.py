"""Read examples from the columns of a table: a Hugging Face data set, a pandas frame, or a mapping of lists."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.data_arrays.columns import columns_of, is_value
from dsgd.data_arrays.conversion.items import TOKENISE, is_words
from dsgd.data_arrays.conversion.validation_split import VALIDATION
from dsgd.data_arrays.examples import Examples
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.errors import InputError

SAVED = ("dataset_dict.json", "dataset_info.json", "state.json")  # files written by save_to_disk of datasets


def opened(dataset: str | Path, **options: Any) -> Any:
    """Open a Hugging Face data set from a folder or by name, with `options` for `load_dataset`."""
    try:
        library = import_module("datasets")
    except ModuleNotFoundError:
        raise ModuleNotFoundError(
            f"reading {dataset} needs Hugging Face's datasets; pip install datasets, or pass a data set that is loaded"
        ) from None
    if any((Path(dataset) / mark).is_file() for mark in SAVED):
        if options:
            raise InputError(f"{dataset}: got a config; expected none for a folder of save_to_disk")
        return library.load_from_disk(str(dataset))
    return library.load_dataset(str(dataset), **options)


def image_doubts(dataset: str | Path, splits: Any) -> list[str]:
    """Return a doubt if `datasets` has skipped images, as it does where the names of only some files name a split."""
    folder = Path(dataset).expanduser()
    if not folder.is_dir() or any((folder / mark).is_file() for mark in SAVED):
        return []
    is_listed = any(folder.rglob("metadata.*"))  # such a file says which images count
    if next(iter(splits.values())).info.builder_name != "imagefolder" or is_listed:
        return []
    suffixes = import_module("datasets.packaged_modules.imagefolder.imagefolder").ImageFolder.EXTENSIONS
    images = [file.relative_to(folder) for file in folder.rglob("*") if file.suffix.lower() in suffixes]
    visible = [file for file in images if not any(part.startswith((".", "__")) for part in file.parts)]
    loaded = sum(map(len, splits.values()))
    has_split_folders = len(splits) > 1 and any("train" in str(file.parent).lower() for file in visible)
    if loaded >= len(visible) or has_split_folders:
        return []
    got = f"{len(visible):,} image files, of which datasets loads only {loaded:,}, by train, test or val in a name"
    own = "to use only those, pass dsgd.data.from_hugging_face(datasets.load_dataset(folder))"
    return [f"{folder}: got {got}; expected all images in the folders train and test; {own}"]


def split_of(splits: Any, name: str) -> Any:
    """Return one split of a data set. Raise ValueError if it does not exist."""
    if not isinstance(splits, Mapping):
        wanted = f"a mapping of them, such as a DatasetDict{_remedy_for_one(splits)}"
        raise InputError(f"got {type(splits).__name__}, which has no splits; expected {wanted}")
    if name not in splits:
        remedy = _remedy_for_one(*splits.values()) if len(splits) == 1 else ""
        raise InputError(f"got the split {name!r}; expected one of {', '.join(map(str, splits))}{remedy}")
    if isinstance(splits[name], list | tuple):
        raise InputError(f"{name}: got rows; expected columns by name, as a data frame has them")
    return splits[name]


def _remedy_for_one(split: Any) -> str:
    """Return the advice for a single split of Hugging Face, as `load_dataset` makes of one file."""
    if not _is_dataset(split) or is_tokenised(split):
        return ""
    return f": hold out a test set by dataset.train_test_split(0.1), or, if the input is text, {TOKENISE}"


def tested_on(splits: Any, name: str) -> str:
    """Return the name of the split for the test. Many data sets have a validation split in place of "test"."""
    if name != "test" or not isinstance(splits, Mapping):
        return name
    return next((split for split in ("test", "validation", "valid") if split in splits), name)


def validated_by(splits: Any, train: str, test: str) -> str | None:
    """Return the name of a validation split beside the splits for training and test; None if there is none."""
    if not isinstance(splits, Mapping) or test in VALIDATION:
        return None
    return next((name for name in VALIDATION if name in splits and name != train), None)


def is_table(given: Any) -> bool:
    """True for one split of a Hugging Face data set, a frame, or what a tokenizer returns."""
    return IDS in given if isinstance(given, Mapping) else _is_dataset(given) or hasattr(given, "to_numpy")


def is_tokenised(table: Any) -> bool:
    """True if the rows have `input_ids`, which a transform or a stream of Hugging Face may make as they are read."""
    return IDS in next(iter(table), ()) if _is_dataset(table) else has(table, IDS)


def records(table: Any, at: str) -> Iterator[dict[str, Any]]:
    """Yield each row as a mapping, also with the plain columns that the format of a Hugging Face data set hides."""
    if _is_dataset(table):
        hidden = values_of(table, without=[*next(iter(table), ())])
        return ({name: column[i] for name, column in hidden.items()} | dict(row) for i, row in enumerate(table))
    names = column_names(table)
    columns = [table[name].to_pylist() if hasattr(table[name], "to_pylist") else table[name] for name in names]
    _check_lengths(columns, at)
    return (dict(zip(names, cells, strict=True)) for cells in zip(*columns, strict=True))


def values_of(table: Any, without: Sequence[str] = ()) -> dict[str, Any]:
    """Return the columns that have one text or number in each row. No image or sound is decoded for that."""
    if _is_dataset(table):
        if not hasattr(table, "__len__"):
            return {}
        kinds = {name: kind for name, kind in table.features.items() if type(kind).__name__ in ("Value", "ClassLabel")}
        plain = [name for name, kind in kinds.items() if "binary" not in kind.dtype]
        return {name: table.with_format(None)[name][:] for name in plain if name not in without}
    found: dict[str, Any] = {}
    for name in column_names(table):
        with suppress(TypeError):  # a mapping may have entries that are no columns
            column = () if name in without else table[name]
            if isinstance(kind := getattr(column, "dtype", None), np.dtype) and kind.kind in "buif":
                found |= {str(name): np.array(column)} if np.ndim(column) == 1 else {}
            elif len(column) and all(map(is_value, column)):
                found[str(name)] = list(column)
    return found


def with_columns(examples: Examples, table: Any, without: Sequence[str] = ()) -> Examples:
    """Return the examples with the plain columns of the table whose rows they are, beside those that they have."""
    values = {name: column for name, column in values_of(table, without).items() if len(column) == len(examples)}
    return replace(examples, columns=columns_of({**values, **examples.columns}))


def _is_dataset(table: Any) -> bool:
    return hasattr(table, "with_format") and hasattr(table, "features")


def has(table: Any, column: str) -> bool:
    return column in column_names(table)


def rows(table: Any, x: str | Sequence[str], y: str, at: str) -> Iterable[tuple[Any, Any]]:
    """Yield the pairs (x, y), x one value or a list. Raise ValueError if the split `at` lacks a column."""
    wanted = [x] if isinstance(x, str) else list(x)
    check_columns(table, [*wanted, y], at)
    if isinstance(x, str) and _is_sentence(next(iter(table[x]), None)):
        raise InputError(f"{at}: got text in column {x!r}; expected numbers: {TOKENISE}")
    columns = [table[column] for column in (*wanted, y)]
    _check_lengths(columns, at)
    for *values, label in zip(*columns, strict=True):
        yield values[0] if isinstance(x, str) else values, label


def check_columns(table: Any, wanted: Sequence[str], at: str) -> None:
    """Raise ValueError if the split `at` lacks a column."""
    if missing := [column for column in wanted if not has(table, column)]:
        remedy = f"; if the input is text, {TOKENISE}" if missing[0] == "image" and _has_text(table) else ""
        names = ", ".join(map(_shown, column_names(table)))
        raise InputError(f"{at}: got the column {missing[0]!r}; expected one of {names}{remedy}")


def _check_lengths(columns: Sequence[Any], at: str) -> None:
    if len(lengths := {len(column) for column in columns}) > 1:
        raise InputError(f"{at}: got columns of {min(lengths)} to {max(lengths)} rows; expected as many in each")


def _has_text(table: Any) -> bool:
    return any(map(is_words, next(records(table, ""), {}).values()))


def _is_sentence(cell: Any) -> bool:
    return isinstance(cell, str) and len(cell.split()) > 1


def _shown(name: Any) -> str:
    """Quote a name if part of it is invisible, such as a byte-order mark or a trailing space."""
    plain = str(name)
    return plain if plain.isprintable() and plain == plain.strip() else repr(name)


def column_names(table: Any) -> list[str]:
    """Return the column names of a structured array, a Hugging Face or Arrow table, a frame, or a mapping."""
    if _is_dataset(table) and table.column_names is None:  # a stream knows them only from its rows
        return list(next(iter(table), ()))
    named = getattr(getattr(table, "dtype", None), "names", None), getattr(table, "column_names", None)
    return list(next((names for names in (*named, getattr(table, "columns", None)) if names is not None), table))
