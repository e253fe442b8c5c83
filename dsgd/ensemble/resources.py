"""Find the available memory, and the control groups that limit this process's memory and cores."""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.platforms import on_windows

if TYPE_CHECKING:
    import torch

CGROUPS = Path("/sys/fs/cgroup")
SAID = ("can't allocate memory", "cannot allocate memory", "out of memory", "not enough memory", "alloc_failed")


def available(device: torch.device) -> int | None:
    """Return the available bytes on a device; None if the system does not say."""
    import torch

    if device.type != "cuda":
        return host_memory()
    # The driver counts as taken what torch keeps of an earlier run for the next tensors.
    cached = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
    return torch.cuda.mem_get_info(device)[0] + cached


def host_memory() -> int | None:
    """Return the bytes of main memory that this process can still take; None if the system does not say."""
    return min((*_of_machine(), *_of_cgroups(), *_of_process()), default=None)


def free_swap() -> int:
    """Return the bytes that this process can take beyond `host_memory`, slowly."""
    if any(True for _ in _of_process()):  # swapping frees no address space
        return 0
    free = (1024 * int(line.split()[1]) for line in lines_of(Path("/proc/meminfo")) if line.startswith("SwapFree:"))
    limits = ("".join(lines_of(group / "memory.swap.max")).strip() for group in control_groups())
    return min([next(free, 0), *(int(limit) for limit in limits if limit.isdigit())])


class _HeapInfo(ctypes.Structure):
    """glibc's mallinfo2."""

    _fields_ = (("others", ctypes.c_size_t * 8), ("free", ctypes.c_size_t), ("top", ctypes.c_size_t))


def unused_heap() -> int:
    """Return the bytes that this process has freed, but that glibc keeps for it; 0 with another C library."""
    if sys.platform != "linux" or not hasattr(library := ctypes.CDLL(None), "mallinfo2"):
        return 0
    library.mallinfo2.restype = _HeapInfo
    return int(library.mallinfo2().free)


def ran_out(error: BaseException) -> bool:
    """True if an error means that memory ran out; torch has no class of its own for that on the CPU."""
    if isinstance(error, MemoryError):
        return True
    return isinstance(error, RuntimeError | OSError) and any(phrase in str(error).lower() for phrase in SAID)


@contextmanager
def without_collector() -> Iterator[None]:
    """Keep the garbage collector from running during the block."""
    collects = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collects:
            gc.enable()


def _of_machine() -> Iterator[int]:
    """Yield MemAvailable: free memory, and memory that the system can reclaim."""
    for line in lines_of(Path("/proc/meminfo")):
        if line.startswith("MemAvailable:"):
            yield int(line.split()[1]) * 1024


def _of_cgroups() -> Iterator[int]:
    """Yield the bytes left under the limits of this process's control group and its parents."""
    for group in control_groups():
        limit = "".join(lines_of(group / "memory.max")).strip()
        if limit.isdigit():
            stat = dict(line.split() for line in lines_of(group / "memory.stat"))
            used = int("".join(lines_of(group / "memory.current")) or 0)
            # Pages of files give way to a run. Those that were read twice, as of mapped data, count as active.
            cached = int(stat.get("inactive_file", 0)) + int(stat.get("active_file", 0))
            yield max(0, int(limit) - used + cached)


def _of_process() -> Iterator[int]:
    """Yield the bytes left of the address space under RLIMIT_AS."""
    if on_windows():
        return
    import resource

    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    for line in lines_of(Path("/proc/self/statm")):
        if limit != resource.RLIM_INFINITY:
            yield max(0, limit - int(line.split()[0]) * resource.getpagesize())


def control_groups() -> tuple[Path, ...]:
    """Return the folders of this process's control group and of its parents."""
    own = next((line[3:].strip("/") for line in lines_of(Path("/proc/self/cgroup")) if line.startswith("0::")), "")
    return (CGROUPS / own, *(CGROUPS / own).parents)


def lines_of(path: Path) -> list[str]:
    """Return the lines of a system file; none if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8").splitlines()
    except OSError:
        return []
