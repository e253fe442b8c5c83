"""Data in NumPy's files. A .npy file may be larger than memory: a step reads the rows of its mini-batches alone."""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, ClassVar, cast

import numpy as np

from dsgd.data.changes import HashedFile, Versions, file_and_member, hashed, versions_of
from dsgd.data.files.array_files import check_room, opened
from dsgd.data.partition import Indices
from dsgd.data_arrays.conversion.assembly import LOOKED_AT, Remedies, assembled
from dsgd.data_arrays.conversion.labels import Array, Kind, check_kind
from dsgd.data_arrays.conversion.token_labels import with_next_tokens
from dsgd.data_arrays.conversion.values import as_images, check_ids
from dsgd.data_arrays.examples import DataSet, Examples, Inputs
from dsgd.errors import InputError, KnobError

FILES = ("x", "y", "test_x", "test_y")
REMEDIES = Remedies(
    inputs="save x and test_x standardised: subtract x.mean(axis=0), and divide by x.std(axis=0) where it is not 0",
    labels="save y and test_y standardised: subtract y.mean(axis=0), and divide by y.std(axis=0)",
    gaps="say task.labels=numbers for a regression",
)


@dataclass(frozen=True)
class Arrays:
    """Inputs and labels in .npy or .npz files. The training inputs of a .npy file may be larger than memory.

    Bytes are scaled to [0, 1], and such images get their channels first. Labels -1 and +1 are two classes. Arrays in
    Fortran's order, and those of a .npz file, are read into memory.

    - `x`, `y`: the files of the training inputs (N, ...) and labels (N, ...); `data.npz:NAME` is one of several
    - `test_x`, `test_y`: those of the test examples
    - `labels`: classes, soft, numbers, binary, positions, tokens or next_token; auto tells by the training labels
    - `tokens`: true if the inputs are tokens; by default whole numbers with a label for each position are
    """

    x: str
    y: str
    test_x: str
    test_y: str
    labels: Kind = "auto"
    tokens: bool | None = None

    def __post_init__(self) -> None:
        check_kind(self.labels)
        for name in FILES:
            object.__setattr__(self, name, str(getattr(self, name)))

    def load(self) -> DataSet:
        """Open the files. The first call reads all of them once, for their hash."""
        return _load(self, versions_of(self))


@dataclass(frozen=True, eq=False)
class FileRows:
    """Some `rows` of an array in a file, which indexing along the first axis reads and converts to float32.

    They are read, not mapped: the pages of a map would count as this process's memory once they were touched.
    """

    file: HashedFile
    offset: int
    stored: np.dtype[Any]
    one: tuple[int, ...]
    rows: Indices
    tokens: bool
    wide: ClassVar[bool] = False

    @property
    def unrounded(self) -> FileRows | None:
        return _WideRows(**vars(self)) if _is_wide(self.stored) else None

    @property
    def shape(self) -> tuple[int, ...]:
        return len(self), *_converted(np.empty((0, *self.one), self.stored), self.tokens).shape[1:]

    @property
    def size(self) -> int:
        return math.prod(self.shape)

    def __len__(self) -> int:
        return len(self.rows)

    def subset(self, chosen: slice | Array) -> FileRows:
        """Return some of the rows without reading them."""
        return replace(self, rows=self.rows[chosen])

    def __getitem__(self, chosen: slice | Array) -> Inputs:
        rows = self.rows[chosen]
        read = np.empty((rows.size, *self.one), self.stored)
        try:
            with self.file.path.open("rb", buffering=0) as file:
                for row, into in zip(rows.ravel().tolist(), read, strict=True):
                    file.seek(self.offset + row * into.nbytes)
                    if file.readinto(into.data) != into.nbytes:
                        got = f"a file that ends before row {row}"
                        raise InputError(f"{self.file.path}: got {got}; expected it unchanged")
        finally:  # afterwards, so that no row of a file that was being written is used
            self.file.check()
        x = _finite(_converted(read, self.tokens), self.file.path, rows.ravel())
        x = cast("Inputs", read.astype(np.float64, copy=False)) if self.wide else x
        return x.reshape(*rows.shape, *x.shape[1:])


class _WideRows(FileRows):
    """Rows that are read as float64. A field for that would change the digests of stored runs."""

    wide = True


def _is_wide(stored: np.dtype[Any]) -> bool:
    return stored.kind == "f" and stored.itemsize > 4


def _converted(read: Array, tokens: bool) -> Inputs:
    with np.errstate(over="ignore"):
        x = read.astype(np.float32, copy=False)
    return np.ascontiguousarray(as_images(x) if read.dtype == np.uint8 and not tokens else x)


def _finite(x: Inputs, path: Path, rows: Indices) -> Inputs:
    """Return inputs that are the `rows` of a file. Raise InputError for the first that is not finite."""
    if not (finite := np.isfinite(x).all(axis=tuple(range(1, x.ndim)))).all():
        raise InputError(f"{path}, row {rows[finite.argmin()]}: got numbers that are not finite; expected finite ones")
    return x


@lru_cache(maxsize=4)
def _load(spec: Arrays, versions: Versions) -> DataSet:
    """Open the files; `versions` keeps a changed file from being taken out of the cache."""
    x, y, test_x, test_y = (opened(name, getattr(spec, name)) for name in FILES)
    by_position = x.dtype.kind in "iu" and y.dtype.kind in "iu" and x.shape == y.shape and x.ndim == 2
    tokens = by_position if spec.tokens is None else spec.tokens
    for prefix, inputs, labels in (("", x, y), ("test_", test_x, test_y)):
        if len(inputs) != len(labels):
            raise KnobError(f"{prefix}y", f"got {len(labels)} labels; expected {len(inputs)}, as there are inputs")
        if tokens:
            check_ids(inputs, f"{prefix}x")
    named = {name: file_and_member(getattr(spec, name)) for name in FILES}
    files = {file: hashed(Path(file)) for file in {file for file, _ in named.values()}}
    digest = hashlib.sha256(f"{spec.labels} {tokens}".encode())
    for file, member in named.values():
        digest.update(files[file].sha256 + (member or "").encode())
    y, test_y = (np.array(labels[:, 0] if labels.shape[1:] == (1,) else labels) for labels in (y, test_y))
    names = {}
    if spec.labels in ("auto", "classes") and y.ndim == test_y.ndim == 1 and {*np.union1d(y, test_y)} == {-1, 1}:
        y, test_y, names = (y > 0).astype(np.int64), (test_y > 0).astype(np.int64), {"-1": 0, "+1": 1}
    train = _examples(spec, "x", x, y, files[named["x"][0]], tokens)
    test = _examples(spec, "test_x", test_x, test_y, files[named["test_x"][0]], tokens).loaded()
    data = assembled(train, test, spec.labels, names=names, tokens=tokens, sha256=digest.hexdigest(), remedies=REMEDIES)
    data = replace(with_next_tokens(data, spec.labels), sha256=data.sha256)  # that of the files and the settings
    return data if tokens else data.with_doubts(*_doubts_of_types(x, test_x))


def _doubts_of_types(x: Array, test_x: Array) -> list[str]:
    """Return a doubt if only one split is divided by 255, and the other has values above 1."""
    unscaled = [inputs for inputs in (x, test_x) if inputs.dtype != np.uint8]
    if len(unscaled) == 1 and unscaled[0][:LOOKED_AT].max() > 1:
        got = f"{test_x.dtype} beside {x.dtype} in x, and only uint8 is divided by 255"
        return [f"test_x: got {got}; expected both as uint8, or both as floats, which stay as they are"]
    return []


def _examples(spec: Arrays, knob: str, array: Array, y: Array, file: HashedFile, tokens: bool) -> Examples:
    """Return a split, with its inputs unread if each row is one piece of the file."""
    one, rows = array.shape[1:] or (1,), np.arange(len(array))
    if isinstance(array, np.memmap) and array.flags.c_contiguous:
        return Examples(cast("Inputs", FileRows(file, array.offset, array.dtype, one, rows, tokens)), y)
    check_room(knob, "an array in Fortran's order" if isinstance(array, np.memmap) else "an array", 4 * array.size)
    found = Examples(_finite(_converted(np.asarray(array).reshape(-1, *one), tokens), file.path, rows), y)
    return found.with_original("x", partial(_in_float64, spec, knob, one)) if _is_wide(array.dtype) else found


def _in_float64(spec: Arrays, knob: str, one: tuple[int, ...]) -> Array:
    return np.ascontiguousarray(opened(knob, getattr(spec, knob)), np.float64).reshape(-1, *one)
