"""Open an array of numbers in a .npy or .npz file. Pickled objects, which could run code, are never loaded."""

from __future__ import annotations

import gzip
import math
import os
import re
import zipfile
import zlib
from contextlib import suppress
from pathlib import Path

import numpy as np

from dsgd.data.changes import file_and_member
from dsgd.data_arrays.conversion.labels import Array
from dsgd.ensemble.resources import host_memory
from dsgd.errors import KnobError, bad_value

IDX = re.compile(rb"\0\0[\x08\x09\x0b-\x0e][\x01-\x04]")  # two zeros, the type, the number of axes
NAMED = 8  # arrays of an archive in a message


def opened(knob: str, given: str) -> Array:
    """Map the array of a .npy file without reading it, or read one of a .npz file. Errors name the parameter `knob`."""
    file, member = file_and_member(given)
    if not os.path.isfile(file):
        raise bad_value(knob, file, "a file that exists")
    start = _start_of(Path(file))
    if IDX.match(start):
        raise KnobError(
            knob,
            f"got {file}, which has the idx format of MNIST; expected a .npy or .npz file, or task=mnist or "
            "task=fashion_mnist, which read their idx files",
        )
    try:
        array = _member(knob, file, member) if start.startswith(b"PK") else np.lib.format.open_memmap(file, mode="r")
    except KnobError:
        raise
    except Exception:  # NumPy parses the header with Python's tokenizer, whose errors have many types
        raise bad_value(knob, given, "a whole .npy or .npz file of numbers, as np.save or np.savez writes it") from None
    if array.dtype.kind not in "buif" or not array.ndim or not array.size:
        raise KnobError(knob, f"got {array.dtype} of shape {array.shape}; expected numbers, a row for each example")
    return array


def check_room(knob: str, what: str, size: int) -> None:
    """Raise KnobError if `size` bytes, which must be read at once, would take over half of the free memory."""
    if size > (room := (host_memory() or math.inf) / 2):
        raise KnobError(
            knob,
            f"got {what} of {size / 1e9:.3g} GB, which must be read at once; expected at most {room / 1e9:.3g} GB, or "
            "a file that can stay on the disk: np.save(file, np.ascontiguousarray(x))",
        )


def _start_of(path: Path) -> bytes:
    """Return the first bytes of a file; of an idx file also if it is compressed, as MNIST's are."""
    with suppress(OSError, EOFError, zlib.error), gzip.open(path) as packed:
        if IDX.match(start := packed.read(4)):
            return start
    with path.open("rb") as file:
        return file.read(4)


def _member(knob: str, file: str, member: str | None) -> Array:
    """Read the named array of an archive; without a name its only one, or the one that is called as the parameter."""
    with zipfile.ZipFile(file) as archive:
        inside = {one.filename[:-4]: one for one in archive.infolist() if one.filename.endswith(".npy")}
        if not inside:
            raise bad_value(knob, file, "a .npy or .npz file: this archive has no array of NumPy's")
        name = member or (next(iter(inside)) if len(inside) == 1 else knob)
        if name not in inside:
            names = ", ".join([*inside][:NAMED]) + ", ..." * (len(inside) > NAMED)
            got = f"no array {member!r} in {file}" if member else f"{file}, which has several arrays"
            raise KnobError(knob, f"got {got}; expected {file}:NAME with one of {names}")
        check_room(knob, f"an array in {file}", inside[name].file_size)
        with archive.open(inside[name]) as content:
            array: Array = np.lib.format.read_array(content, allow_pickle=False)
    return array
