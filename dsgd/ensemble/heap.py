"""Let glibc reuse freed memory during a run, and return it to the system afterwards.

The system clears each new page at first touch, which for large activations takes as long as computing them.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock

from dsgd.ensemble.allocator import forget_freed

WORTH_RELEASING = 2**24  # bytes of a module; a smaller one leaves less than importing torch takes
WORTH_MAPPING = 2**27  # bytes of a module whose holes come to gigabytes, and whose passes outweigh clearing new pages
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_MMAP_MAX, M_ARENA_MAX = -1, -3, -4, -8  # glibc's malloc.h
LEAST_MAPPED, MOST_MAPS = 2**25, 2**16  # glibc's highest threshold in bytes, and its default number of maps

_USERS: set[object] = set()  # the runs in progress, and the process itself if it is dsgd's own
_LOCK = Lock()


def keep_freed_memory() -> None:
    """Reuse freed memory until the process ends. Only dsgd's own processes may call this: it cannot be undone."""
    if library := _keep_for("process"):
        # The heaps of other threads end at 64 MB, and larger tensors would be mapped anew each time.
        library.mallopt(M_ARENA_MAX, 1)


@contextmanager
def keeping_freed_memory() -> Iterator[None]:
    """Reuse freed memory during the block. In a user's process, the last such block to end gives it back."""
    library = _keep_for(user := object())
    try:
        yield
    finally:
        with _LOCK:
            _USERS.discard(user)
            if not _USERS:
                if library:
                    # glibc raises both thresholds as a program frees large blocks, but no longer after any mallopt.
                    # So they get their final values: at the initial 128 KB every array would take new pages.
                    library.mallopt(M_MMAP_THRESHOLD, LEAST_MAPPED)
                    library.mallopt(M_TRIM_THRESHOLD, 2 * LEAST_MAPPED)
                    library.mallopt(M_MMAP_MAX, MOST_MAPS)
                release_freed_memory(WORTH_RELEASING)


def _keep_for(user: object) -> ctypes.CDLL | None:
    """Turn memory maps and trimming off, and return glibc. Return None if it is absent, or tuned by the environment."""
    tuned = " ".join([*os.environ, os.environ.get("GLIBC_TUNABLES", "")]).upper().replace(".", "_")
    if "MALLOC_MMAP_" in tuned or "MALLOC_TRIM_" in tuned or not (library := _glibc()):
        return None
    with _LOCK:
        _USERS.add(user)
        library.mallopt(M_MMAP_MAX, 0)
        library.mallopt(M_TRIM_THRESHOLD, -1)
    return library


def map_large_tensors(size: int) -> None:
    """Give each tensor from 32 MB on pages of its own, which go back when it is freed, if a module has `size` bytes.

    Torch asks for aligned memory, which a hole of the very same size cannot give. So a heap that keeps all freed memory
    takes several holes for each large temporary.
    """
    if size >= WORTH_MAPPING and _USERS and (library := _glibc()):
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
