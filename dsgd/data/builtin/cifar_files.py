"""Find and read the binary versions of CIFAR-10 and CIFAR-100: records of one or two labels, then the pixels.

The Python versions, which torchvision downloads, are pickles. Loading one can run code, so they are only named.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from dsgd.data.builtin.folders import data_files, data_folders
from dsgd.data.examples import Examples, Pixels, standardised
from dsgd.errors import InputError

PIXELS = 3 * 32 * 32  # the red, green and blue planes
TRAIN = 50_000
PAGE = "https://www.cs.toronto.edu/~kriz/cifar.html"
FOLDERS = {10: "cifar-10-batches-bin", 100: "cifar-100-binary"}
PICKLES = {10: ("cifar-10-batches-py/data_batch_1", "data_batch_1"), 100: ("cifar-100-python/train",)}


def found(number: int, names: Sequence[str]) -> tuple[Path, ...]:
    """Return the files of CIFAR-`number`. Raise FileNotFoundError, which says if only the pickles are there."""
    unpack = f"unpack cifar-{number}-binary.tar.gz of {PAGE} into data/"
    remedy = f"{unpack}, or set DSGD_DATA to the folder that holds it"
    try:
        return tuple(data_files((name,), data_folders(FOLDERS[number]), remedy)[0] for name in names)
    except FileNotFoundError:
        others = (*PICKLES[number], f"cifar-{number}-python.tar.gz")
        pickles = [root / name for root in data_folders() for name in others if (root / name).is_file()]
        if not pickles:
            raise
    raise FileNotFoundError(
        f"{pickles[0]}: got the Python version of CIFAR-{number}, as torchvision downloads it; expected the binary "
        f"version, since dsgd loads no pickles: {unpack}, or give torchvision's CIFAR{number} to dsgd.data.from_torch"
    )


def records_of(path: Path, number: int, size: int, classes: Sequence[int]) -> Pixels:
    """Read the records of a file of `size` bytes. Each begins with a label for each number in `classes`."""
    archive = f"cifar-{number}-binary.tar.gz"
    if (got := path.stat().st_size) != size:
        raise InputError(
            f"{path}: got {got} bytes; expected {size}: unpack {archive} (the binary version, not the Python one) again"
        )
    records = np.frombuffer(path.read_bytes(), np.uint8).reshape(-1, len(classes) + PIXELS)
    for place, count in enumerate(classes):
        if (largest := records[:, place].max()) >= count:
            raise InputError(
                f"{path}: got a label {largest}; expected labels from 0 to {count - 1}: unpack {archive} again"
            )
    return records


def examples_of(records: Pixels, label: int, mean: Sequence[float], std: Sequence[float]) -> Examples:
    """Return the records as standardised images, with the label at the place `label`."""
    pixels = records[:, -PIXELS:].reshape(-1, 3, 32, 32)
    x = standardised(pixels, np.reshape(mean, (3, 1, 1)), np.reshape(std, (3, 1, 1)))
    return Examples(x, records[:, label].astype(np.int64))
