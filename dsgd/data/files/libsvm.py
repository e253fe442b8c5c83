"""A file in LIBSVM's format as a task, such as a9a and w8a, the usual data of decentralized convex optimization.

Source of the format: Chang & Lin 2011, LIBSVM: a library for support vector machines.
"""

from __future__ import annotations

import bz2
import gzip
import lzma
import math
import os
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import IO, Any, Literal, cast

import numpy as np

from dsgd.data.changes import Versions, versions_of
from dsgd.data.files.table_examples import Rows
from dsgd.data.overlap import Split, last_rows, neighbours, reach_in
from dsgd.data_arrays.conversion.assembly import Remedies, assembled, with_float64_inputs
from dsgd.data_arrays.conversion.labels import Array, kind_of
from dsgd.data_arrays.conversion.scales import scale_of, standardised_labels
from dsgd.data_arrays.conversion.values import LARGEST
from dsgd.data_arrays.encoding import Encoding, Scale
from dsgd.data_arrays.examples import DataSet, Examples, Inputs
from dsgd.ensemble.resources import host_memory
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, KnobError, bad_value
from topologies.formats.texts import NUL, OTHER_ENCODING

FORM = "a label, then index:value with rising indices, as in '+1 3:1 11:0.5'"
SHOWN = 40  # letters of a line in a message
MEMORY_A_BYTE = 6  # "1:1 " has four bytes, and becomes two numbers of eight in arrays that grow
LONGEST_LINE = 2**27

MOST_CLASSES = 100  # that auto takes for classes
COPIES = 3  # of the dense inputs: all rows, the splits, and room for the training


def read_sparse(knob: str, file: str) -> tuple[Any, Array]:
    """Return the inputs as SciPy's CSR matrix, whose columns are the file's indices, and the labels (N,).

    Raises:
        ValueError: The file is missing, too large or of another format. `knob` is the parameter that names it.
    """
    from sklearn.datasets import load_svmlight_file  # type: ignore[import-untyped]  # it has no types

    if not os.path.isfile(file):
        raise bad_value(knob, file, "a file that exists")
    with _opened(file) as content:
        lines = _Lines(file, content)
        try:
            # scikit-learn's own guess of the first index could differ between the training and the test file.
            x, y = load_svmlight_file(lines, zero_based=True)
        except InputError:
            raise
        except UnicodeDecodeError:
            raise InputError(f"{file}: {OTHER_ENCODING}") from None
        except ValueError, OverflowError:
            line = lines.latest.decode()
            shown = line[:SHOWN].strip() + " ..." * (len(line) > SHOWN)
            raise InputError(f"{file}, line {lines.number}: got {shown!r}; expected {FORM}{_hint(lines)}") from None
        except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
            raise InputError(f"{file}: got a file that cannot be read ({error}); expected a whole one") from None
    if not x.nnz:
        raise InputError(f"{file}: got no inputs; expected lines with {FORM}")
    wrong = ~(np.abs(y) <= LARGEST)
    wrong[np.searchsorted(x.indptr, np.flatnonzero(~(np.abs(x.data) <= LARGEST)), side="right") - 1] = True
    if wrong.any():
        number = lines.of_rows[int(wrong.argmax())]
        raise InputError(f"{file}, line {number}: got numbers that are not finite; expected finite ones")
    return x, y


def _opened(file: str) -> IO[bytes]:
    """Open a file, which its first bytes may show to be compressed."""
    with open(file, "rb") as plain:
        start = plain.read(6)
    for mark, opener in ((b"\x1f\x8b", gzip.GzipFile), (b"BZh", bz2.BZ2File), (b"\xfd7zXZ\0", lzma.LZMAFile)):
        if start.startswith(mark):
            return cast("IO[bytes]", opener(file))
    return open(file, "rb")


@dataclass
class _Lines:
    """A file for scikit-learn's reader that knows the line at which it stands, and the line of each example."""

    file: str
    content: IO[bytes]
    number: int = 0
    latest: bytes = b""
    of_rows: list[int] = field(default_factory=list)

    def read(self, size: int = -1) -> bytes:
        """Read bytes. By this method scikit-learn tells a file from a path."""
        return self.content.read(size)

    def __iter__(self) -> Iterator[bytes]:
        most, size = (host_memory() or math.inf) / 2 / MEMORY_A_BYTE, 0
        while piece := self.content.readline(LONGEST_LINE):
            if (size := size + len(piece)) > most or len(piece) == LONGEST_LINE:
                raise InputError(f"{self.file}: got more than fits into memory; expected fewer rows, or task=arrays")
            text = piece.decode("utf-8-sig")
            if NUL in text:
                raise InputError(f"{self.file}: {OTHER_ENCODING}")
            for line in text.encode().splitlines():
                self.number, self.latest = self.number + 1, line
                if line.partition(b"#")[0].strip():
                    self.of_rows.append(self.number)
                    yield line


def _hint(lines: _Lines) -> str:
    """Name the format that the refused line seems to have."""
    if b":" not in lines.latest:
        return "; task=table reads CSV files" if re.search(b"[,;]", lines.latest) else ""
    return ", with one label, not several" if re.match(rb"\d+(,\d+)+\s", lines.latest) else ""


@dataclass(frozen=True)
class Libsvm:
    """A file in LIBSVM's sparse format, such as a9a or w8a: lines like `+1 3:1 11:0.5`.

    The inputs become dense, and must fit into memory so. Classes are numbered in sorted order: -1 is 0, and +1 is 1.

    - `file`: the training examples; it may be compressed as .gz, .bz2 or .xz
    - `test`: a file of test examples; without one, a random `test_share` of the rows, the same in every run; of
      overlapping windows the last
    - `test_share`: the fraction of the rows that is the test set, if there is no `test`
    - `labels`: classes, or numbers for a regression; auto takes two values, or 1, 2, 3 and so on, for classes
    - `standardise`: give each input mean 0 and deviation 1 over the training rows
    - `standardise_labels`: the same for a regression's labels; losses are then in units of their variance
    """

    file: str
    test: str | None = None
    test_share: float = 0.2
    labels: Literal["auto", "classes", "numbers"] = "auto"
    standardise: bool = False
    standardise_labels: bool = False

    def __post_init__(self) -> None:
        if not 0 < self.test_share < 1:
            raise bad_value("test_share", self.test_share, "a number between 0 and 1")
        if self.labels not in ("auto", "classes", "numbers"):
            raise bad_value("labels", self.labels, "one of auto, classes, numbers")
        object.__setattr__(self, "file", str(self.file))
        object.__setattr__(self, "test", self.test and str(self.test))

    def load(self) -> DataSet:
        """Read the files. Raise ValueError naming file and line of what does not fit."""
        return _load(self, versions_of(self))


@lru_cache(maxsize=4)
def _load(spec: Libsvm, versions: Versions, wide: bool = False) -> DataSet:
    """Read the files; `versions` keeps a changed file from being taken out of the cache."""
    x, y, count, first_index = _dense(spec, np.dtype(np.float64 if wide else np.float32))
    trained, tested = np.arange(count), np.arange(count, len(y))
    if not spec.test:
        tested = np.sort(generator(0, "libsvm").permutation(count)[: min(count - 1, round(spec.test_share * count))])
        trained = np.delete(trained, tested)
        if not len(tested):
            wanted = f"a fraction that leaves some of the {count} rows for the test"
            raise bad_value("test_share", spec.test_share, wanted)
    split = Split(trained, tested)
    reach = reach_in(x[neighbours(np.arange(count))])
    if reach and not spec.test:
        labels = y.astype(np.int64) if _are_classes(spec, y) else y
        split = last_rows(Examples(x, labels), np.arange(count), len(tested), reach)
        trained, tested = split.trained, split.tested
    scales = []
    if spec.standardise:
        scales.append(scale_of(x[trained]))
        x = scales[0].standardise(x)

    names, notes = {}, []
    label_scale = Scale()
    if _are_classes(spec, y[:count]):
        if spec.standardise_labels:
            raise KnobError("standardise_labels", "got true for classes; expected false, or labels=numbers")
        values, y = np.unique(y, return_inverse=True)
        names = {f"{value:.15g}": k for k, value in enumerate(values)}
    elif spec.standardise_labels:
        y, label_scale, note = standardised_labels(y, trained)
        notes.append(note)
    whole = Rows(x, y, rows=np.arange(len(y)), in_file=count)  # so that index lists mean the rows of the file
    kind: Literal["classes", "numbers"] = "classes" if names else "numbers"
    remedies = Remedies("" if spec.standardise else "say task.standardise=true", "say task.standardise_labels=true")
    encoding = Encoding("libsvm", first_index=first_index, scales=scales, label_scale=label_scale)
    train, test = whole.subset(trained), whole.subset(tested)
    data = assembled(train, test, kind, names=names, notes=notes, encoding=encoding, remedies=remedies)
    data = split.mark(data).with_reach(reach)
    return data if wide else with_float64_inputs(data, partial(_load, spec, versions, wide=True))


def _dense(spec: Libsvm, dtype: np.dtype[Any]) -> tuple[Inputs, Array, int, int]:
    """Return the inputs and labels of both files, one below the other, the first's rows, and the first index."""
    parts = [read_sparse(knob, file) for knob, file in (("file", spec.file), ("test", spec.test)) if file is not None]
    # A file names only the inputs that are not 0, so either one may lack the last ones. Most count from 1.
    first = min(1, *(int(sparse.indices.min()) for sparse, _ in parts))
    width, rows = max(sparse.shape[1] for sparse, _ in parts) - first, sum(len(y) for _, y in parts)
    if (size := dtype.itemsize * rows * width) > (room := (host_memory() or math.inf) / COPIES):
        raise InputError(
            f"{spec.file}: got {rows:,} rows of {width:,} inputs, which take {size / 1e9:,.1f} GB as dense numbers; "
            f"expected at most {room / 1e9:,.1f} GB, a third of the free memory: dsgd has no sparse inputs, so take "
            "fewer rows or inputs"
        )
    x, start = np.zeros((rows, width), dtype), 0
    for sparse, y in parts:
        _scatter(sparse, first, x[start:])
        start += len(y)
    return x, np.concatenate([y for _, y in parts]), len(parts[0][1]), first


def _scatter(sparse: Any, first_index: int, x: Array) -> None:
    """Write the entries of a CSR matrix into the first rows of x."""
    x[np.repeat(np.arange(sparse.shape[0]), np.diff(sparse.indptr)), sparse.indices - first_index] = sparse.data


def libsvm_inputs(file: str, first_index: int, width: int, dtype: type) -> Array:
    """Return the unscaled inputs (N, width) of a file with new rows. Raise InputError for an unknown index."""
    sparse, y = read_sparse("rows", file)
    last_index = first_index + width - 1
    for index in (sparse.indices.min(), sparse.indices.max()):
        if not first_index <= index <= last_index:
            raise InputError(f"{file}: got the index {index}; expected {first_index} to {last_index}, as in training")
    x: Array = np.zeros((len(y), width), dtype)
    _scatter(sparse, first_index, x)
    return x


def _are_classes(spec: Libsvm, y: Array) -> bool:
    """Tell classes from a regression's labels. Raise KnobError for whole numbers that may be either, such as years."""
    if spec.labels != "auto":
        return spec.labels == "classes"
    values = np.unique(y)
    counts_up = values[0] in (-1, 0, 1) and (np.diff(values) == 1).all()
    if len(values) <= 2 or (counts_up and len(values) <= min(MOST_CLASSES, len(y) / 3)):
        return True
    if kind_of(y, "auto") == "numbers":
        return False
    given = f"{len(values):,} different labels from {values[0]:g} to {values[-1]:g} in {spec.file}"
    raise KnobError("labels", f"got auto for {given}; expected numbers for a regression, or classes")
