"""Read a batch of CIFAR's Python version without unpickling it, which could run code.

A batch is a pickled dict of lists of labels and one array of bytes. `pickletools` only parses the instructions, and
the labels and pixels are among their literal arguments.
"""

from __future__ import annotations

import pickletools
from collections.abc import Sequence
from itertools import pairwise, takewhile
from typing import Any

import numpy as np

from dsgd.data_arrays.examples import Pixels
from dsgd.errors import InputError

PIXELS = 3 * 32 * 32  # the red, green and blue planes
NO_VALUES = ("PROTO", "FRAME", "PUT", "BINPUT", "LONG_BINPUT", "GET", "BINGET", "LONG_BINGET")  # but have arguments


def pickled_records(content: bytes, keys: Sequence[str]) -> Pixels:
    """Return a batch as records of the binary version, with the labels of `keys`. Raise ValueError for other files."""
    literals = _literals(content)
    labels = [_labels(literals, key) for key in keys]
    shape = len(labels[0]), PIXELS
    if shape in pairwise(literals) and b"u1" in literals:
        # The state of a NumPy array ends with its order and its bytes.
        for is_fortran, value in pairwise(literals):
            if isinstance(value, bytes) and len(value) == shape[0] * PIXELS:
                pixels = np.frombuffer(value, np.uint8).reshape(shape, order="F" if is_fortran else "C")
                return np.ascontiguousarray(np.column_stack([*labels, pixels]))
    raise InputError(f"no bytes of shape {shape}")


def _literals(content: bytes) -> list[Any]:
    """List the numbers, truth values and strings of a pickle. Strings are bytes, as in Python 2."""
    literals: list[Any] = []
    for instruction, argument, _ in pickletools.genops(content):
        if instruction.name in ("NEWTRUE", "NEWFALSE"):
            literals.append(instruction.name == "NEWTRUE")
        elif isinstance(argument, str):
            literals.append(argument.encode("latin-1"))
        elif argument is not None and instruction.name not in NO_VALUES:
            literals.append(argument)
    if b"_codecs encode" in literals:  # this call stands between an array's order and its bytes
        raise InputError("no array as Python 2 writes it")
    return literals


def _labels(literals: list[Any], key: str) -> Pixels:
    following = literals[literals.index(key.encode()) + 1 :] if key.encode() in literals else []
    labels = bytes(takewhile(lambda value: isinstance(value, int), following))
    if not labels:
        raise InputError(f"no list of {key}")
    return np.frombuffer(labels, np.uint8)
