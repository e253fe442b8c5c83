"""Find and read CIFAR-10 and CIFAR-100: the binary version, or the Python version that torchvision downloads.

Both are read as the binary version's records: one or two labels, then the pixels.
"""

from __future__ import annotations

import tarfile
from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path

import numpy as np

from dsgd.data.builtin.archives import ARCHIVES, Archive, fetch_archive, save_file
from dsgd.data.builtin.cifar_pickles import PIXELS as PIXELS
from dsgd.data.builtin.cifar_pickles import pickled_records
from dsgd.data.builtin.folders import REMEDY, data_files, data_folders
from dsgd.data_arrays.examples import Examples, Pixels, standardised
from dsgd.errors import InputError
from topologies.formats.files import version

TRAIN = 50_000
FOLDERS = {10: "cifar-10-batches-bin", 100: "cifar-100-binary"}
PYTHON_FOLDERS = {10: "cifar-10-batches-py", 100: "cifar-100-python"}
LABELS = {10: {"labels": 10}, 100: {"coarse_labels": 20, "fine_labels": 100}}  # with their classes, in a record's order


def found(number: int, names: Sequence[str], download: bool = False) -> tuple[Path, ...]:
    """Return the binary files of CIFAR-`number` with these names, or else its pickles, or else their archive alone."""
    try:
        return tuple(data_files((name,), data_folders(FOLDERS[number]), REMEDY)[0] for name in names)
    except FileNotFoundError as error:
        no_binary = str(error)
    members = _members(number, names)
    roots = data_folders(f"cifar{number}", f"CIFAR{number}")
    for root in roots:
        folder = root if root.name == PYTHON_FOLDERS[number] else root / PYTHON_FOLDERS[number]
        pickles = tuple(folder / Path(member).name for member in members)
        if all(path.is_file() for path in pickles):
            return pickles

    name = f"cifar-{number}-python.tar.gz"
    copies = [root / name for root in roots if (root / name).is_file()]
    for path in copies:
        if _is_published(ARCHIVES[name], path, version(path)):
            return (path,)
    if download:
        return _unpack(fetch_archive(name), members)
    if copies:
        raise InputError(f"{copies[0]}: got a cut or altered file; expected SHA-256 {ARCHIVES[name].sha256}: {REMEDY}")
    raise FileNotFoundError(f"{name}, {PYTHON_FOLDERS[number]} or {no_binary}")


@lru_cache(maxsize=8)
def _is_published(archive: Archive, path: Path, seen: object) -> bool:
    """Hash a file once while its time and size, `seen`, stay the same."""
    return archive.is_at(path)


def _members(number: int, names: Sequence[str]) -> list[str]:
    return [f"{PYTHON_FOLDERS[number]}/{name.removesuffix('.bin')}" for name in names]


def _contents(archive: Path, members: Sequence[str]) -> list[bytes]:
    """Read files of an archive in one pass."""
    contents = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            if member.name in members and (file := tar.extractfile(member)):
                contents[member.name] = file.read()
    return [contents[name] for name in members]


def _unpack(archive: Path, members: Sequence[str]) -> tuple[Path, ...]:
    """Put the missing pickles beside their archive, which saves every later process some seconds."""
    paths = tuple(archive.parent / member for member in members)
    for path, content in zip(paths, _contents(archive, members), strict=True):
        if not path.exists():
            save_file(path, content)
    return paths


def read_batches(paths: Sequence[Path], number: int, sizes: Mapping[str, int]) -> list[Pixels]:
    """Return the records of each batch in the files that were `found`. `sizes` has the bytes of each binary file."""
    if paths[0].suffix == ".bin":
        return [records_of(path, number, sizes[path.name], [*LABELS[number].values()]) for path in paths]
    if paths[0].suffix == ".gz":
        contents = _contents(paths[0], _members(number, [*sizes]))
        return [pickled_records(content, [*LABELS[number]]) for content in contents]
    return [_read_pickle(path, number, size) for path, size in zip(paths, sizes.values(), strict=True)]


def _read_pickle(path: Path, number: int, size: int) -> Pixels:
    remedy = f"delete its folder, and {REMEDY}"
    with path.open("rb") as file:
        content = file.read(2 * size)  # a batch is 1 % longer than its records
    try:
        records = pickled_records(content, [*LABELS[number]])
    except ValueError as error:
        raise InputError(f"{path}: got another file ({error}); expected a batch of CIFAR-{number}: {remedy}") from None
    _check_labels(path, records, [*LABELS[number].values()], remedy)
    return records


def records_of(path: Path, number: int, size: int, classes: Sequence[int]) -> Pixels:
    """Read the records of a binary file of `size` bytes. Each begins with a label for each number in `classes`."""
    remedy = f"unpack cifar-{number}-binary.tar.gz again"
    if (got := path.stat().st_size) != size:
        raise InputError(f"{path}: got {got} bytes; expected {size}: {remedy}")
    records = np.frombuffer(path.read_bytes(), np.uint8).reshape(-1, len(classes) + PIXELS)
    _check_labels(path, records, classes, remedy)
    return records


def _check_labels(path: Path, records: Pixels, classes: Sequence[int], remedy: str) -> None:
    for place, count in enumerate(classes):
        if (largest := records[:, place].max()) >= count:
            raise InputError(f"{path}: got a label {largest}; expected labels from 0 to {count - 1}: {remedy}")


def examples_of(records: Pixels, label: int, mean: Sequence[float], std: Sequence[float]) -> Examples:
    """Return the records as standardised images, with the label at the place `label`."""
    pixels = records[:, -PIXELS:].reshape(-1, 3, 32, 32)
    x = standardised(pixels, np.reshape(mean, (3, 1, 1)), np.reshape(std, (3, 1, 1)))
    return Examples(x, records[:, label].astype(np.int64))
