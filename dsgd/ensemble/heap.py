"""Give freed memory back to the system between two phases of a run that allocate in different sizes."""

from __future__ import annotations

import ctypes
import sys

from dsgd.ensemble.allocator import forget_freed

WORTH_RELEASING = 2**24  # bytes of a module; a smaller one leaves less than importing torch takes


def release_freed_memory(size: int) -> None:
    """Return the free pages of the process, after work on a module of `size` bytes.

    The check of a module frees vectors of one replica's size, and a step asks for matrices of all replicas. glibc
    cannot fit these into the holes, and keeps both (`dsgd.backends.local.keep_freed_memory`).
    """
    if size < WORTH_RELEASING:
        return
    forget_freed()
    if sys.platform == "linux" and hasattr(library := ctypes.CDLL(None), "malloc_trim"):
        library.malloc_trim(0)
