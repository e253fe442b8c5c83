"""Compile loops by numba (extra `fast`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def compiled(loop: Callable[..., Any]) -> Callable[..., Any]:
    """Compile a loop that releases Python's lock, and cache the machine code on disk if possible."""
    from numba import njit

    try:
        return njit(cache=True, nogil=True, fastmath={"contract"})(loop)
    except RuntimeError:  # no folder is writable
        return njit(nogil=True, fastmath={"contract"})(loop)
