"""Data in NumPy's .npy files, which may be larger than memory: a step reads the rows of its mini-batches alone."""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any, cast

import numpy as np

from dsgd.data.assembly import assembled
from dsgd.data.examples import DataSet, Examples, Inputs
from dsgd.data.labels import Array, Kind, check_kind
from dsgd.data.partition import Indices
from dsgd.data.reading import as_images, check_ids
from dsgd.errors import InputError, KnobError, bad_value
from topologies.formats.files import version

FILES = ("x", "y", "test_x", "test_y")


@dataclass(frozen=True)
class Arrays:
    """Inputs and labels in .npy files. The training inputs stay on the disk, so they may be larger than memory.

    Bytes are scaled to [0, 1], and such images get their channels first.

    - `x`, `y`: the files of the training inputs (N, ...) and labels (N, ...)
    - `test_x`, `test_y`: those of the test examples
    - `labels`: classes, soft, numbers or positions; auto tells by the training labels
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
        paths = [Path(getattr(self, name)).absolute() for name in FILES]
        return _load(self, tuple((path, version(path)) for path in paths))


@dataclass(frozen=True, eq=False)
class FileRows:
    """Some `rows` of an array in a file, which indexing along the first axis reads and converts to float32.

    They are read, not mapped: the pages of a map would count as this process's memory once they were touched.
    """

    path: Path
    offset: int
    stored: np.dtype[Any]
    one: tuple[int, ...]
    rows: Indices
    tokens: bool

    @property
    def shape(self) -> tuple[int, ...]:
        return len(self), *self._converted(np.empty((0, *self.one), self.stored)).shape[1:]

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
        with self.path.open("rb", buffering=0) as file:
            for row, into in zip(rows.ravel().tolist(), read, strict=True):
                file.seek(self.offset + row * into.nbytes)
                if file.readinto(into.data) != into.nbytes:
                    raise InputError(f"{self.path}: got a file that ends before row {row}; expected it unchanged")
        x = self._converted(read)
        if not (finite := np.isfinite(x).all(axis=tuple(range(1, x.ndim)))).all():
            row = rows.ravel()[finite.argmin()]
            raise InputError(f"{self.path}, row {row}: got numbers that are not finite; expected finite ones")
        return x.reshape(*rows.shape, *x.shape[1:])

    def _converted(self, read: Array) -> Inputs:
        with np.errstate(over="ignore"):
            x = read.astype(np.float32, copy=False)
        return np.ascontiguousarray(as_images(x)) if self.stored == np.uint8 and not self.tokens else x


@lru_cache(maxsize=4)
def _load(spec: Arrays, versions: object) -> DataSet:
    """Open the files; `versions` keeps a changed file from being taken out of the cache."""
    x, y, test_x, test_y = (_opened(name, getattr(spec, name)) for name in FILES)
    by_position = x.dtype.kind in "iu" and y.dtype.kind in "iu" and x.shape == y.shape and x.ndim == 2
    tokens = by_position if spec.tokens is None else spec.tokens
    digest, parts = hashlib.sha256(f"{spec.labels} {tokens}".encode()), []
    for prefix, inputs, labels in (("", x, y), ("test_", test_x, test_y)):
        if len(inputs) != len(labels):
            raise KnobError(f"{prefix}y", f"got {len(labels)} labels; expected {len(inputs)}, as there are inputs")
        if not inputs.flags.c_contiguous:
            raise KnobError(f"{prefix}x", "got an array in Fortran's order; expected C's: save np.ascontiguousarray(x)")
        if tokens:
            check_ids(inputs, f"{prefix}x")
        path, one = Path(str(inputs.filename)), inputs.shape[1:] or (1,)
        rows = FileRows(path, inputs.offset, inputs.dtype, one, np.arange(len(inputs)), tokens)
        parts.append(Examples(cast("Inputs", rows), np.array(labels[:, 0] if labels.shape[1:] == (1,) else labels)))
    for name in FILES:
        with Path(getattr(spec, name)).open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return assembled(parts[0], parts[1].loaded(), spec.labels, tokens=tokens, sha256=digest.hexdigest())


def _opened(knob: str, file: str) -> np.memmap[Any, Any]:
    """Map an array without reading it. Files of pickled objects, which could run code, are refused."""
    if version(Path(file)) is None or not Path(file).is_file():
        raise bad_value(knob, file, "a file that exists")
    try:
        array: np.memmap[Any, Any] = np.lib.format.open_memmap(file, mode="r")
    except Exception:  # NumPy parses the header with Python's tokenizer, whose errors have many types
        raise bad_value(knob, file, "a whole .npy file of numbers, as np.save writes it") from None
    if array.dtype.kind not in "buif" or not array.ndim or not array.size:
        raise KnobError(knob, f"got {array.dtype} of shape {array.shape}; expected numbers, a row for each example")
    return array
