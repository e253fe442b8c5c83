"""Map a file of token ids into memory: a .npy file, a shard of llm.c, or a bare .bin file.

Source of the formats: `prepare.py` of Karpathy's nanoGPT, and `dev/data/data_common.py` of his llm.c.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from dsgd.errors import KnobError, bad_value

TOKEN_ENDINGS = (".bin", ".npy")
SHARD_DTYPES = {20240520: "<u2", 20240801: "<u4"}  # by a shard's first int32; its third is the number of tokens
SHARD_HEADER = 1024  # bytes
INSPECTED_VALUES = 2**20
UPPER_HALVES = 16  # the upper 16 bits of a token are below this in any vocabulary up to a million

Integers = npt.NDArray[np.integer]


def dtype_name(token_dtype: Any) -> str:
    """Return NumPy's name of an integer type."""
    try:
        dtype = np.dtype(token_dtype)
    except TypeError, ValueError:
        dtype = None
    if dtype is None or dtype.kind not in "iu":
        raise bad_value("token_dtype", token_dtype, "an integer type of NumPy, such as uint16, uint32 or int64")
    return str(dtype)


def open_tokens(key: str, path: Path, token_dtype: str | None) -> Integers:
    """Return the tokens (N,) of the file that the parameter `key` names, as a read-only memory map.

    Raises:
        KnobError: The file's length does not fit its type, or its type is unknown or not `token_dtype`.
    """
    start = np.fromfile(path, "<i4", 3).tolist()
    if path.suffix.lower() == ".npy":
        tokens = _open_array(key, path)
    elif len(start) == 3 and start[0] in SHARD_DTYPES:
        tokens = _open_shard(key, path, np.dtype(SHARD_DTYPES[start[0]]), start[2])
    else:
        return _open_bare(key, path, token_dtype)
    if token_dtype not in (None, str(tokens.dtype)):
        raise bad_value("token_dtype", token_dtype, f"{tokens.dtype}, as the header of {path} says, or no token_dtype")
    return tokens


def _open_array(key: str, path: Path) -> Integers:
    try:
        array = np.lib.format.open_memmap(path, "r")
    except ValueError as error:
        wanted = "the whole file that numpy.save wrote; give a file without a header the ending .bin"
        raise KnobError(key, f"got {path}, which NumPy cannot map ({error}); expected {wanted}") from None
    tokens: Integers = array.squeeze()
    if tokens.dtype.kind not in "iu" or tokens.ndim != 1:
        raise KnobError(key, f"got {path} with {array.dtype} of shape {array.shape}; expected one row of integers")
    _check_length(key, path, array.offset, tokens.dtype, len(tokens))
    return tokens


def _open_shard(key: str, path: Path, dtype: np.dtype[Any], count: int) -> Integers:
    _check_length(key, path, SHARD_HEADER, dtype, count)
    return np.memmap(path, dtype, "r", offset=SHARD_HEADER)


def _check_length(key: str, path: Path, header: int, dtype: np.dtype[Any], count: int) -> None:
    size = path.stat().st_size
    stated_size = header + count * dtype.itemsize
    if size != stated_size:
        wanted = f"{stated_size:,}, since its header states {count:,} tokens of {dtype}"
        raise KnobError(key, f"got {path} with {size:,} bytes; expected {wanted}")


def _open_bare(key: str, path: Path, token_dtype: str | None) -> Integers:
    dtype = np.dtype(token_dtype or "<u2")
    size = path.stat().st_size
    if not size or size % dtype.itemsize:
        wanted = f"tokens of {dtype}, {dtype.itemsize} bytes each, or another task.token_dtype"
        raise KnobError(key, f"got {path} with {size:,} bytes; expected {wanted}")
    tokens = np.memmap(path, dtype, "r")
    if token_dtype is None and _may_be_wider(tokens[:INSPECTED_VALUES]):
        got = f"{path}, in which every second number is 0 or tiny, as in tokens of 32 or 64 bits"
        likely = "uint32" if tokens[2:INSPECTED_VALUES:4].any() else "int64"
        wanted = f"the type in which it was written: probably task.token_dtype={likely}, or uint16 if it is so"
        raise KnobError(key, f"got {got}; expected {wanted}")
    return tokens


def _may_be_wider(values: Integers) -> bool:
    """Return True if these uint16 look like the lower and upper halves of wider integers."""
    lower, upper = values[::2].max(), values[1::2].max(initial=0)
    return bool(upper == 0 or upper < UPPER_HALVES <= lower)
