"""Keep glibc's heap from growing far beyond the tensors of a large module.

The backends tell glibc to keep all freed memory (`dsgd.backends.local.keep_freed_memory`). But torch asks for aligned
memory, which a hole of the very same size cannot give, and so the heap takes several holes for each large temporary.
"""

from __future__ import annotations

import ctypes
import sys

from dsgd.ensemble.allocator import forget_freed

WORTH_RELEASING = 2**24  # bytes of a module; a smaller one leaves less than importing torch takes
WORTH_MAPPING = 2**27  # bytes of a module whose holes come to gigabytes, and whose passes outweigh clearing new pages
M_MMAP_THRESHOLD, M_MMAP_MAX = -3, -4  # glibc's malloc.h
LEAST_MAPPED, MOST_MAPS = 2**25, 2**16  # glibc's highest threshold in bytes, and its default number of maps


def map_large_tensors(size: int) -> None:
    """Give each tensor from 32 MB on pages of its own, which go back when it is freed, if a module has `size` bytes."""
    if size >= WORTH_MAPPING and (library := _glibc()):
        library.mallopt(M_MMAP_THRESHOLD, LEAST_MAPPED)
        library.mallopt(M_MMAP_MAX, MOST_MAPS)


def release_freed_memory(size: int) -> None:
    """Return the free pages of the process, between two phases of the work on a module of `size` bytes.

    The check frees vectors of one replica's size, and a step asks for matrices of all replicas, which do not fit there.
    """
    if size >= WORTH_RELEASING:
        forget_freed()
        if library := _glibc():
            library.malloc_trim(0)


def _glibc() -> ctypes.CDLL | None:
    library = ctypes.CDLL(None) if sys.platform == "linux" else None
    return library if hasattr(library, "malloc_trim") else None
