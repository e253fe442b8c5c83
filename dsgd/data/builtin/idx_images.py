"""Read a data set in the four idx files of MNIST, whose names and format Fashion-MNIST has too.

Only the content tells the two apart, so a file counts by its hash.
"""

from __future__ import annotations

import gzip
import hashlib
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np

from dsgd.data.builtin.archives import fetch_archive
from dsgd.data.builtin.folders import REMEDY, data_files
from dsgd.data_arrays.examples import DataSet, Examples, standardised
from dsgd.errors import InputError

TRAIN = 60_000
MOST_BYTES = 2**26


@dataclass(frozen=True, eq=False)
class IdxImages:
    """A published data set of grey images of 28 x 28 pixels in ten classes.

    Args:
        title: Its name in messages; in lower case, its folder in `ARCHIVES`.
        files: The SHA-256 of each decompressed file, by its name: training images and labels, then those of the test.
        mean: The mean of the training pixels, scaled to [0, 1].
        std: Their standard deviation.
    """

    title: str
    files: Mapping[str, str]
    mean: float
    std: float

    def load(self, folders: tuple[Path, ...], train_size: int | None, download: bool = False) -> DataSet:
        """Load the data set. Raise FileNotFoundError for a missing file, ValueError for one with wrong content."""
        # Some unpackers take the names that the archives hold, which have a period before "idx".
        names = ((f"{name}.gz", name, name.replace("-idx", ".idx")) for name in self.files)
        try:
            return _load(self, tuple(data_files(some, folders, REMEDY) for some in names), train_size)
        except FileNotFoundError, InputError:
            if not download:
                raise
        for name in self.files:
            fetch_archive(f"{self.title.lower()}/{name}.gz")
        return self.load(folders, train_size)

    def verified_bytes(self, name: str, paths: Sequence[Path]) -> bytes:
        """Return the decompressed bytes of the first path that holds the file `name`. Raise ValueError if none does."""
        expected, wrong = self.files[name], []
        for path in paths:
            try:
                with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
                    content = file.read(MOST_BYTES)  # the hash of a longer file differs anyway
            except (gzip.BadGzipFile, EOFError, zlib.error) as error:
                wrong.append(f"{path}: got a broken gzip file ({error}); expected one whose content has SHA-256")
                continue
            if (found := hashlib.sha256(content).hexdigest()) == expected:
                return content
            wrong.append(f"{path}: got a file with SHA-256 {found}; expected the published one,")
        raise InputError(
            f"{wrong[0]} {expected}, of {self.title} (MNIST and Fashion-MNIST have the same file names): {REMEDY}"
        )


@lru_cache(maxsize=4)
def _load(kind: IdxImages, paths: tuple[tuple[Path, ...], ...], train_size: int | None) -> DataSet:
    images, labels, test_images, test_labels = map(kind.verified_bytes, kind.files, paths)
    return DataSet(
        _examples(kind, images, labels, train_size),
        _examples(kind, test_images, test_labels),
        classes=10,
        sha256=hashlib.sha256("".join(kind.files.values()).encode()).hexdigest(),
    )


def _examples(kind: IdxImages, images: bytes, labels: bytes, size: int | None = None) -> Examples:
    """Read the first `size` examples from two idx files, whose headers take 16 and 8 bytes."""
    pixels = np.frombuffer(images, np.uint8, offset=16).reshape(-1, 1, 28, 28)[:size]
    y = np.frombuffer(labels, np.uint8, offset=8)[:size].astype(np.int64)
    return Examples(standardised(pixels, kind.mean, kind.std), y)
