"""Describe a data set by what it holds, without reading all of it: the budget of a `Reading` for files and arrays.

The description is the same in every process, and for a copy of the files in another folder. It has the name and size
of every file, and the content of as many files and as much of each array as the budget allows.
"""

from __future__ import annotations

import glob
import hashlib
import math
import os
import random
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from types import FunctionType
from typing import Any

import numpy as np

from dsgd.data.lazy.parts import is_of_hugging_face
from dsgd.data.lazy.reader import Reader
from dsgd.errors import InputError
from dsgd.introspection.digests import HASHED, MOST_NAMED, NUMBERS, UNREADABLE, Reading
from dsgd.introspection.object_contents import attributes_of
from dsgd.introspection.own_code import attributes_written, is_installed
from dsgd.introspection.torch_contents import Named
from topologies.formats.files import version

BYTES = 2**26  # of the files in one list, or of one array
FILES = 4096  # of one list whose content counts
ITEMS = 1024  # of a list of anything else than files, numbers, texts and rows of these
PIECES = 64  # of an array that is larger than the budget
FOLDERS = ("root", "dir", "folder", "path")  # in the name of an attribute
OUTPUTS = re.compile(
    r"(^|_)(logs?|save|out|outputs?|results?|ckpt|checkpoints?|cache|te?mp)(_|dir|path|folder|root|$)", re.I
)
TEXTS = (".txt", ".csv", ".json", ".jsonl", ".yaml")
LOGS = (".log", ".out")  # files that a data set writes


@dataclass
class DataReading(Reading):
    """A reading of a data set, in which files count by their content.

    Args:
        folders: Those of the objects that are being read. Names of files may be relative to them.
        files: The lists of files that were found.
    """

    folders: Sequence[str] = ()
    files: list[Sequence[str]] = field(default_factory=list)

    @property
    def data_files(self) -> list[Sequence[str]]:
        """Return the lists of files, without single texts: those have been read already, or are being written."""
        return [paths for paths in self.files if len(paths) > 1 or not paths[0].endswith(TEXTS)]

    def add(self, name: str, value: Any) -> None:
        """Add the parts of a value, or the content of the file that it names."""
        is_name = isinstance(value, PurePath) or (isinstance(value, str) and "." in value)
        if is_name and os.path.isfile(value) and not os.fspath(value).endswith(LOGS):
            self._add_files(name, [os.fspath(value)])
        elif type(value) is tuple:
            self._add_row(name, value)
        else:
            super().add(name, value)
        # The examples that were tried stand for a handle, such as an open database.
        if self.found and self.found[-1][1].startswith(UNREADABLE):
            self.found[-1] = name, type(value).__name__

    def _add_object(self, name: str, value: Any) -> None:
        import torch

        if type(value) in (random.Random, np.random.Generator, np.random.RandomState, torch.Generator):
            self.found.append((name, "a generator"))  # whose state changes with each example
        elif isinstance(value, np.ndarray) and value.dtype.kind in "OU":
            self._add_row(name, value.ravel().tolist())
        elif is_of_hugging_face(value):
            self._add_pieces(name, _table(value) if self.entries else ())
            form = value.format
            self.add(name, (form["type"], form["format_kwargs"], sorted(form["columns"] or ())))
        elif type(value).__name__ == "DataFrame":
            self.add(name, {column: cells.to_numpy() for column, cells in value.items()})
        else:
            outer, known = self.folders, len(self.files)
            super()._add_object(name, value)
            has_list = any(len(paths) > 1 for paths in self.files[known:])
            if self.folders is not outer and not has_list and not is_installed(type(value).__module__):
                self._add_folders(name, value)  # it makes the names of its files when it reads them
            self.folders = outer

    def _add_folders(self, name: str, value: Any) -> None:
        for attribute, folder in folders_of(dict(attributes_of(value, logs=True))).items():
            if not (OUTPUTS.search(attribute) or Path.cwd().is_relative_to(os.path.abspath(folder))):
                paths = sorted(filter(os.path.isfile, glob.iglob(f"{glob.escape(folder)}/**", recursive=True)))
                if paths:
                    self._add_files(name, paths)

    def _attributes(self, value: Any) -> Named:
        held = dict(attributes_of(value, logs=True))
        places = folders_of(held)
        if places:
            self.folders = [*places.values(), *self.folders]
        return ((name, one) for name, one in held.items() if name not in places and "cache" not in name.lower())

    def _is_counted(self, kind: type, attribute: str, value: Any) -> bool:
        # The attributes show what the constructor did. It may read flags that decide nothing, and a folder's name.
        is_constructor = attribute in ("__init__", "__post_init__")
        is_cache = "cache" in attribute.lower() and isinstance(value, dict | list)
        methods = [one.__code__ for one in vars(kind).values() if isinstance(one, FunctionType)]
        is_counter = type(value) is int and any(attribute in attributes_written(code) for code in methods)
        return not (is_constructor or is_cache or is_counter) and super()._is_counted(kind, attribute, value)

    def _add_items(self, name: str, items: list[tuple[Any, Any]]) -> None:
        self._add_row(f"{name}.keys", [key for key, _ in items])
        self._add_row(name, [item for _, item in items])

    def _add_row(self, name: str, items: Sequence[Any]) -> None:
        """Add a list: all of it if it has files, numbers, texts or rows of these, and else a part."""
        self.found.append((name, f"a row of {len(items)}"))
        kinds = {*map(type, items)}
        are_texts = len(items) > 1 and all(issubclass(kind, str | PurePath) for kind in kinds)
        if len(items) > 2 and kinds in ({tuple}, {list}, {dict}) and _have_one_form(items):
            for column in items[0] if kinds == {dict} else range(len(items[0])):
                self._add_row(f"{name}[{column}]", [item[column] for item in items])
        elif all(issubclass(kind, (*NUMBERS, np.number)) for kind in kinds):
            self._add_pieces(name, [repr(items).encode()] if self.entries or len(items) <= ITEMS else ())
        elif are_texts and (folder := self._folder_of(items)) is not None:
            self._add_files(name, [os.path.join(folder, one) for one in items])
        elif are_texts and len(items) > MOST_NAMED:
            self._add_pieces(name, [os.fsencode("\0".join(map(str, items)))])
        else:
            for item in items[:: math.ceil(len(items) / ITEMS)]:
                self.add(name, item)

    def _folder_of(self, names: Sequence[str]) -> str | None:
        """Return the folder in which these names are files, going by the first ones; None if there is none."""
        first = names[:MOST_NAMED]
        folders = (one for one in ("", *self.folders) if all(os.path.isfile(os.path.join(one, name)) for name in first))
        return next(folders, None)

    def _add_files(self, name: str, paths: Sequence[str]) -> None:
        self.files.append(paths)
        self._add_pieces(name, _files(paths) if self.entries else map(os.fsencode, map(os.path.basename, paths)))

    def _add_pieces(self, name: str, pieces: Iterable[bytes]) -> None:
        self.found.append((name, _digest(pieces)))

    def _text_of_entries(self, value: Any) -> str:
        import torch

        if not self.entries or value.nbytes <= BYTES:
            return super()._text_of_entries(value)
        if isinstance(value, torch.Tensor):
            value = value.detach().cpu().reshape(-1).contiguous().view(torch.uint8).numpy()
        return _digest(_array(value))


def read_data(reader: Reader, entries: bool = True) -> DataReading:
    """Take the data sets of a split apart. Without `entries`, read no array, long list of numbers, or file."""
    reading = DataReading(logs=False, entries=entries)
    for part in reader.parts:
        reading.add("", (part.dataset, part.collate))
    return reading


def check_files_unchanged(reader: Reader, reading: DataReading) -> None:
    """Raise InputError if files have changed since the first check, whose labels and test inputs a task keeps."""
    sample = (path for paths in reading.data_files for path in paths[:: math.ceil(len(paths) / FILES)])
    versions = vars(reader).setdefault("_file_versions", {})
    for path in sample:
        now = version(Path(path))
        if versions.setdefault(path, now) != now:
            raise InputError(f"task: {path} has changed since the task was created; create it again by from_torch")


def folders_of(attributes: Mapping[str, Any]) -> dict[str, str]:
    """Return the attributes that name an existing folder."""
    return {
        name: os.fspath(one)
        for name, one in attributes.items()
        if isinstance(one, str | PurePath) and any(word in name.lower() for word in FOLDERS) and os.path.isdir(one)
    }


def _have_one_form(rows: Sequence[Any]) -> bool:
    """Return True if all rows have the same few keys, or the same small length."""
    return len(rows[0]) <= MOST_NAMED and len({tuple(row) if isinstance(row, dict) else len(row) for row in rows}) == 1


def _digest(pieces: Iterable[bytes]) -> str:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(len(piece).to_bytes(8, "big") + piece)
    return HASHED + digest.hexdigest()[:32]


def _files(paths: Sequence[str]) -> Iterator[bytes]:
    """Yield each file's name and size, and the content of files from all over the list. Copies have other times."""
    sizes = [_size(path) for path in paths]
    yield from (os.fsencode(f"{os.path.basename(path)} {size}") for path, size in zip(paths, sizes, strict=True))
    stride = max(1, math.ceil(sum(sizes) / BYTES), math.ceil(len(paths) / FILES))
    for path, size in zip(paths[::stride], sizes[::stride], strict=True):
        with suppress(OSError):  # the data set will say so, if it needs the file
            yield from _array(np.memmap(path, mode="r")) if size > BYTES else [Path(path).read_bytes()]


def _size(path: str) -> int:
    try:
        return os.path.getsize(path)
    except OSError:
        return -1


def _array(array: np.ndarray[Any, Any]) -> Iterator[bytes]:
    yield f"{array.dtype} {array.shape}".encode()
    count = max(1, BYTES // PIECES // array.itemsize)
    for start in np.linspace(0, array.size - count, PIECES).astype(np.int64).tolist():
        yield array.flat[start : start + count].tobytes()


def _table(dataset: Any) -> Iterator[bytes]:
    """Describe the Arrow table of a `datasets.Dataset`. Its own fingerprint is random after some transforms."""
    plain = dataset.with_format("arrow")
    yield f"{len(plain)} {plain.features}".encode()
    count = len(plain) * BYTES // max(BYTES, dataset.data.nbytes)
    places = np.unique(np.linspace(0, len(plain) - 1, max(1, min(count, FILES))).astype(np.int64)).tolist()
    yield str(dataset.data.num_rows).encode()
    for row in plain[places].to_pylist():
        for name, cell in row.items():
            is_file = isinstance(cell, dict) and cell.get("path") and not cell.get("bytes")
            yield from _files([cell["path"]]) if is_file else [f"{name} {cell}".encode()]
