"""Shared memory between workers on one machine, so that parameters need not go through the network.

The memory has no name. A peer opens it through the process that holds it (/proc/PID/fd), and it disappears with that
process. The workers find out at the start who can read whose memory. It needs Linux's `memfd_create`. A worker
without it sends its parameters through the network.
"""

from __future__ import annotations

import ctypes
import json
import mmap
import os
import secrets
import sys
import weakref
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor
    from torch._C._distributed_c10d import Store

KEPT = 4  # memory blocks of a peer that stay mapped: two alternating ones for rows that are mixed, and two for means
MFD_CLOEXEC = 1
_NUMBERS = count(1)


class Room:
    """`size` bytes of shared memory, `raw`; peers find it by this process's id, `file` and `number`."""

    def __init__(self, size: int) -> None:
        self.file, self.number = _nameless_file(), next(_NUMBERS)
        # The mapped memory stays until nobody uses it. At exit, peers may still read it.
        weakref.finalize(self, os.close, self.file).atexit = False
        os.ftruncate(self.file, size)
        self.raw = _mapped(self.file, size)

    def __len__(self) -> int:
        return len(self.raw)


class Rooms:
    """The shared memory of another process `pid`; its latest few blocks stay mapped."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._mapped: dict[int, Tensor] = {}

    def bytes_of(self, file: int, number: int, size: int) -> Tensor:
        """Return the bytes of a block; `number` distinguishes it from earlier ones.

        Raise OSError if it is not readable.
        """
        found = self._mapped.pop(number, None)
        if found is None:
            opened = os.open(f"/proc/{self.pid}/fd/{file}", os.O_RDWR)
            try:
                found = _mapped(opened, size)
            finally:
                os.close(opened)
        self._mapped[number] = found
        if len(self._mapped) > KEPT:
            del self._mapped[next(iter(self._mapped))]
        return found


def mates(store: Store, me: int, size: int) -> dict[int, int]:
    """Return the workers on this machine that can share memory with this one, with their process ids."""
    token = secrets.token_bytes(16)
    probe = None
    if sys.platform == "linux":
        with suppress(OSError):  # an old kernel or a sandbox refuses the call
            probe = Room(len(token))
    if probe:
        probe.raw.numpy()[:] = memoryview(token)
    own = {"machine": _machine(), "pid": os.getpid(), "file": probe.file if probe else -1, "token": token.hex()}
    store.set(f"room {me}", json.dumps(own))
    others = {k: json.loads(store.get(f"room {k}")) for k in range(size) if k != me}
    readable = [
        k for k, other in others.items() if own["machine"] and other["machine"] == own["machine"] and _reads(other)
    ]
    store.set(f"reads {me}", json.dumps(readable))
    return {k: others[k]["pid"] for k in others if me in json.loads(store.get(f"reads {k}")) and k in readable}


def _nameless_file() -> int:
    """Call `memfd_create` of the C library, because conda's builds of Python lack that of `os`."""
    file = ctypes.CDLL(None, use_errno=True).memfd_create(b"dsgd", MFD_CLOEXEC)
    if file < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return file


def _reads(other: dict[str, Any]) -> bool:
    """True if another worker's memory is readable here and has the expected content, which proves its identity."""
    token = bytes.fromhex(other["token"])
    try:
        with open(f"/proc/{other['pid']}/fd/{other['file']}", "r+b") as room:
            return room.read() == token
    except OSError:
        return False


def _machine() -> str | None:
    """Return an id of the machine: its boot, process namespace and network. Only then can processes see each other."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        return f"{boot} {Path('/proc/self/ns/pid').readlink()} {Path('/proc/self/ns/net').readlink()}"
    except OSError:
        return None


def _mapped(file: int, size: int) -> Tensor:
    import torch

    return torch.frombuffer(mmap.mmap(file, size), dtype=torch.uint8)
