"""Verify, before step 1, that a worker reads the same data and files as the driver.

A worker hashes the data that it loads and the run's other files in full. A data set that is read when needed brings
its hash along, so a worker on another node reads a sample of its files and of its examples.
"""

from __future__ import annotations

import hashlib
import math
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.data.changes import files_of
from dsgd.data.files.arrays import FileRows
from dsgd.data.lazy.digest import read_data
from dsgd.data.lazy.reader import Reader, Request
from dsgd.data.lazy.rows import LazyRows, Source
from dsgd.data_arrays.conversion.labels import Array
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError
from dsgd.learning_task.task import data_sources
from dsgd.provenance.fingerprint import data_hashes
from dsgd.storage.manifest import file_digest
from dsgd.training.run import Run
from topologies.formats.files import version

FILES, FILE_BYTES = 16_384, 2**28  # of each split, the most that is compared
PIECES = 8  # of a file that is larger than its share of the bytes
EXAMPLES, FEWEST_EXAMPLES, EXAMPLE_BYTES = 256, 16, 2**24
TOLERANCE = 1e-4  # relative to an example's size, since another processor rounds a transform differently
REMEDY = "give all nodes the same data, or keep the data inside the project and let dsgd send them (backend.send)"


class OtherData(InputError):
    """A worker reads other data than the driver."""


@dataclass(frozen=True)
class SplitSample:
    """The driver's sample of a split that is read when needed.

    Args:
        lists: For each list of files that the data set holds, the hashes of some, by their paths.
        budget: The most bytes of a file that its hash covers.
        rows: Some examples; none if two readings of them differ.
        sketches: A few numbers (rows, 4) of each one's input and label.
    """

    lists: Sequence[Sequence[tuple[str, str]]]
    budget: int
    rows: Array
    sketches: Array


@dataclass(frozen=True)
class ExpectedData:
    """The hashes of a run's data sets and other files as the driver reads them, and samples of its unread splits."""

    data: Sequence[str]
    files: Sequence[str]
    samples: Sequence[SplitSample] | None


class DataChecks:
    """Creates what the workers must find. Runs with the same data share one sample."""

    def __init__(self) -> None:
        self._samples: dict[object, SplitSample] = {}

    def expected(self, run: Run, remote: bool) -> ExpectedData:
        """Return what a run reads here. Only `remote` workers, which may have other disks, need samples."""
        files = [file_digest(path) for path in run.files()]
        if not remote:
            return ExpectedData(data_hashes(run), files, None)
        splits = _unread_splits(run)
        for split in splits:
            if split not in self._samples:
                self._samples[split] = _sample(split)
        return ExpectedData(data_hashes(run), files, [self._samples[split] for split in splits])


def check_data(run: Run, expected: ExpectedData) -> None:
    """Raise OtherData unless this worker reads what the driver does; the reader's own error for a missing file."""
    if data_hashes(run) != expected.data:
        files = ", ".join(files_of(run.task.data))
        raise _differs(f"the data of {files}" if files else "the data")
    for path, sha256 in zip(run.files(), expected.files, strict=True):
        if file_digest(path) != sha256:
            raise _differs(f"the contents of {path}")
    if expected.samples is None:
        return
    for split, sample in zip(_unread_splits(run), expected.samples, strict=True):
        for hashes in sample.lists:
            _check_files(hashes, sample.budget, needed=isinstance(split, FileRows))
        if isinstance(split, Source) and len(sample.rows):
            _check_examples(split.reader, sample)


def _differs(what: str) -> OtherData:
    return OtherData(f"{what} differ from the driver's; {REMEDY}")


def _check_files(hashes: Sequence[tuple[str, str]], budget: int, needed: bool) -> None:
    # A data set may keep the names of files that it has read already. If it needs them, its examples fail.
    if not needed and not any(os.path.exists(path) for path, _ in hashes):
        return
    for path, sha256 in hashes:
        if not os.path.exists(path):
            raise OtherData(f"the file {path} is missing; {REMEDY}")
        if _file_hash(path, budget) != sha256:
            raise _differs(f"the contents of {path}")


def _check_examples(reader: Reader, sample: SplitSample) -> None:
    alike = _alike(_sketches(reader, sample.rows), sample.sketches)
    if not alike.all():
        raise _differs(f"the numbers of {reader.name_of(sample.rows[alike.argmin()])}")


def _unread_splits(run: Run) -> list[Source | FileRows]:
    """List the sources of inputs that are read when needed, each once."""
    splits: dict[Source | FileRows, None] = {}
    for source in data_sources(run):
        data = source.load()
        for examples in filter(None, (data.train, data.test, data.validation)):
            inputs: object = examples.x
            if isinstance(inputs, LazyRows):
                splits[inputs.source] = None
            elif isinstance(inputs, FileRows):
                splits[inputs] = None
    return [*splits]


def _sample(split: Source | FileRows) -> SplitSample:
    if isinstance(split, FileRows):
        return SplitSample(*_hash_lists([[str(split.file.path)]]), np.empty(0), np.empty(0))
    reader = split.reader
    lists = read_data(reader, entries=False).data_files
    count = min(EXAMPLES, max(FEWEST_EXAMPLES, EXAMPLE_BYTES // (4 * max(1, math.prod(split.one)))))
    drawn = generator(0, "verified").permutation(int(reader.starts[-1]))[:count]
    rows = np.union1d(drawn, reader.starts[:-1])  # with each replica's first example
    single = {paths[0]: version(Path(paths[0])) for paths in lists if len(paths) == 1}
    rows, sketches = _repeatable_examples(reader, rows)
    written = [[path] for path, before in single.items() if version(Path(path)) != before]  # a log or a cache
    return SplitSample(*_hash_lists([paths for paths in lists if paths not in written]), rows, sketches)


def _repeatable_examples(reader: Reader, rows: Array) -> tuple[Array, Array]:
    """Return the rows with their sketches. Return none if a transform has a generator of its own."""
    with suppress(InputError):  # the run that meets a bad example reports it, with its step and node
        sketches = _sketches(reader, rows)
        if _alike(_sketches(reader, rows), sketches).all():
            return rows, sketches
    return rows[:0], np.empty(0)


def _hash_lists(lists: Sequence[Sequence[str]]) -> tuple[list[list[tuple[str, str]]], int]:
    """Hash files from all over the lists. Return paths and hashes, and the most bytes that were read of one file."""
    stride = max(1, math.ceil(sum(map(len, lists)) / FILES))
    # A data set's attribute may hold each file alone, so the stride goes on from one list to the next.
    chosen, start = [], 0
    for paths in lists:
        chosen.append([path for path in paths[start::stride] if os.path.isfile(path)])
        start = (start - len(paths)) % stride
    sizes = [os.path.getsize(path) for paths in chosen for path in paths]
    budget = FILE_BYTES if sum(sizes) <= FILE_BYTES else FILE_BYTES // len(sizes)
    return [[(path, _file_hash(path, budget)) for path in paths] for paths in chosen], budget


def _file_hash(path: str, budget: int) -> str:
    """Hash a file's size and content; of a file above the budget, pieces from its first to its last bytes."""
    size = os.path.getsize(path)
    digest = hashlib.sha256(str(size).encode())
    with open(path, "rb") as file:
        if size <= budget:
            return hashlib.file_digest(file, lambda: digest).hexdigest()
        length = budget // PIECES
        for piece in range(PIECES):
            file.seek((size - length) * piece // (PIECES - 1))
            digest.update(file.read(length))
    return digest.hexdigest()


def _sketches(reader: Reader, rows: Array) -> Array:
    """Read examples, and return the length and a random projection of each one's input and label, (rows, 4)."""
    sketches = []
    for row in rows:  # one by one, since test images may differ in size
        x, y = reader.read([Request(np.array([row]))])
        sketches.append([*_sketch(x.numpy()), *_sketch(y)])
    return np.array(sketches)


def _sketch(array: Any) -> tuple[float, float]:
    numbers = np.asarray(array, np.float64).ravel()
    direction = np.sin(np.arange(1.0, len(numbers) + 1) ** 2)
    return float(np.linalg.norm(numbers)), float(numbers @ direction)


def _alike(found: Array, expected: Array) -> Array:
    """Return for each example whether its two sketches agree."""
    lengths = expected[:, [0, 0, 2, 2]]
    is_close = np.isclose(found, expected, rtol=0, atol=TOLERANCE * lengths, equal_nan=True)
    return np.asarray(is_close.all(axis=1))
