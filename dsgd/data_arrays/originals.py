"""The float64 numbers behind a data set's float32 arrays, which only runs in float64 load.

Data are read before a run's dtype is known, and their hashes are those of the float32 arrays. So the originals stay
out of memory: a file is read again, and data from Python objects wait in a temporary file.
"""

from __future__ import annotations

import hashlib
import tempfile
import warnings
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]

MOST_IN_MEMORY = 2**20  # bytes


@dataclass(frozen=True, eq=False)
class Original:
    """A `rounded` array (N, ...), and the function that loads it in float64."""

    rounded: Array
    load: Callable[[], Array]

    def exact(self) -> Array:
        """Return the float64 numbers; with a warning the rounded ones, if their file has changed or is gone."""
        with suppress(OSError, ValueError):
            found = self.load()
            if np.array_equal(found.astype(self.rounded.dtype), self.rounded):  # as is usual, at little cost
                return found
            # Derived data were computed in float32, so they need not be the rounded originals to the bit.
            if found.shape == self.rounded.shape and np.allclose(found, self.rounded, rtol=1e-3, atol=1e-3):
                return found
        warnings.warn("task: a file has changed since it was read; its data stay rounded to float32", stacklevel=2)
        return self.rounded

    @cached_property
    def sha256(self) -> str:
        """Return the hash of the float64 numbers; empty if rounding has changed none."""
        if isinstance(self.load, SetAside):
            return self.load.sha256
        exact = np.ascontiguousarray(self.exact())
        return "" if np.array_equal(exact, self.rounded) else hashlib.sha256(exact.data).hexdigest()


class SetAside:
    """An array that takes no memory until it is called for, unless it is small or no temporary file can be written."""

    def __init__(self, array: Array, sha256: str = "") -> None:
        self._array = array
        self.sha256 = sha256 or hashlib.sha256(np.ascontiguousarray(array).data).hexdigest()
        if array.nbytes > MOST_IN_MEMORY:
            # The file has no name, and lasts as long as its map.
            with suppress(OSError), tempfile.TemporaryFile() as file:
                array.tofile(file)
                file.flush()
                self._array = np.memmap(file, array.dtype, "r", shape=array.shape)

    def __call__(self) -> Array:
        return np.asarray(self._array)

    def __reduce__(self) -> tuple[Any, ...]:
        return SetAside, (self(),)
