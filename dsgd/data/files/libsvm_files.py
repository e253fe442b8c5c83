"""Read a file in LIBSVM's format by scikit-learn's reader, with errors that name the line."""

from __future__ import annotations

import bz2
import codecs
import gzip
import lzma
import math
import os
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, Any, cast

import numpy as np

from dsgd.data.conversion.labels import Array
from dsgd.data.conversion.values import LARGEST
from dsgd.ensemble.resources import host_memory
from dsgd.errors import InputError, bad_value

FORM = "a label, then index:value with rising indices, as in '+1 3:1 11:0.5'"
SHOWN = 40  # letters of a line in a message
MEMORY_A_BYTE = 6  # "1:1 " has four bytes, and becomes two numbers of eight in arrays that grow
LONGEST_LINE = 2**27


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
        except (ValueError, OverflowError):
            shown = lines.latest[:SHOWN].decode(errors="replace").strip() + " ..." * (len(lines.latest) > SHOWN)
            raise InputError(f"{file}, line {lines.number}: got {shown!r}; expected {FORM}{_hint(lines)}") from None
        except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
            raise InputError(f"{file}: got a file that cannot be read ({error}); expected a whole one") from None
    if not x.nnz:
        raise InputError(f"{file}: got no inputs; expected lines with {FORM}")
    wrong = ~(np.abs(y) <= LARGEST)
    wrong[np.searchsorted(x.indptr, np.flatnonzero(~(np.abs(x.data) <= LARGEST)), side="right") - 1] = True
    if wrong.any():
        line = lines.of_rows[int(wrong.argmax())]
        raise InputError(f"{file}, line {line}: got numbers that are not finite; expected finite ones")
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
            for line in piece.removeprefix(codecs.BOM_UTF8).splitlines():
                self.number, self.latest = self.number + 1, line
                if line.partition(b"#")[0].strip():
                    self.of_rows.append(self.number)
                    yield line


def _hint(lines: _Lines) -> str:
    """Name the format that the refused line seems to have."""
    if lines.latest.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return ": save the file as UTF-8, not UTF-16"
    if b":" not in lines.latest:
        return "; task=table reads CSV files" if re.search(b"[,;]", lines.latest) else ""
    return ", with one label, not several" if re.match(rb"\d+(,\d+)+\s", lines.latest) else ""
