"""Send short messages between workers on one machine through pipes, which wake the reader without a thread.

A worker opens its peers' pipes as it does their memory (`dsgd.gossip.distributed.shared_memory`): through the process
that holds them. Afterwards only the writer holds a pipe's end for writing, so the reader notices at once when it dies.
"""

from __future__ import annotations

import json
import os
import select
import struct
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

from dsgd.gossip.distributed.messages import MessageError, PeerLost

if TYPE_CHECKING:
    from torch._C._distributed_c10d import Store

START = struct.Struct("<QI")  # number of the exchange, bytes that follow
KEPT = 8  # exchanges: a message is not requested again after this many newer ones
LONGEST = 4096 - START.size  # bytes of a message: up to 4096 a pipe writes atomically
MOMENT = 0.05  # seconds
MOST = 2**31 - 1  # milliseconds that can be waited for


class Line:
    """Both directions between workers `me` and `peer`, over two pipes, which it closes in the end.

    If either of the two has a message in an exchange, both send one. After reading it a worker therefore knows that the
    peer has finished the previous exchange. A peer that is silent for `timeout` seconds is lost.
    """

    def __init__(self, me: int, peer: int, reading: int, writing: int, timeout: float) -> None:
        os.set_blocking(writing, False)
        self._me, self._peer, self._timeout = me, peer, timeout
        self._reading, self._writing = reading, writing
        self._readable = select.poll()
        self._readable.register(reading, select.POLLIN)
        self._letters: dict[int, bytes] = {}
        self._newest = 0
        self._silent_since: float | None = None  # start of the wait for a message

    def __del__(self) -> None:
        os.close(self._reading)
        os.close(self._writing)

    def write(self, number: int, letter: bytes) -> None:
        """Send a message, of at most LONGEST bytes, in the exchange of this number; numbers ascend."""
        until = time.monotonic() + self._timeout
        while True:
            try:
                os.write(self._writing, START.pack(number, len(letter)) + letter)
            except BlockingIOError:
                self._take(MOMENT)  # the peer may also be waiting until its message is read
                if time.monotonic() > until:
                    raise self._lost() from None
            except OSError:
                raise self._lost() from None
            else:
                return

    def read(self, number: int, seconds: float | None) -> bytes | None:
        """Return the peer's message of a recent exchange, as often as requested; None if it arrives later."""
        began = time.monotonic()
        while self._newest < number:
            self._silent_since = self._silent_since or began
            lost_at = self._silent_since + self._timeout
            until = lost_at if seconds is None else min(lost_at, began + seconds)
            if not self._take(until - time.monotonic()):
                if time.monotonic() >= lost_at:
                    raise self._lost()
                return None
        self._letters = {old: letter for old, letter in self._letters.items() if old > number - KEPT}
        if number not in self._letters:
            raise MessageError(f"worker {self._peer} is at exchange {self._newest}, due was {number}")
        return self._letters[number]

    def _take(self, seconds: float) -> bool:
        """Read a message if one arrives within so many seconds; return True if it did."""
        if not self._readable.poll(min(MOST, max(0.0, 1000 * seconds))):
            return False
        start = os.read(self._reading, START.size)
        if not start:
            raise self._lost()
        self._newest, length = START.unpack(start)
        self._letters[self._newest] = os.read(self._reading, length) if length else b""
        self._silent_since = None
        return True

    def _lost(self) -> PeerLost:
        return PeerLost(f"worker {self._peer} is gone, or did not answer worker {self._me} within {self._timeout:g} s")


def lines(store: Store, me: int, mates: Mapping[int, int], timeout: float) -> dict[int, Line]:
    """Connect to each of the workers `mates`, given with their process ids; all must call it."""
    pipes, opened = {k: os.pipe() for k in mates}, dict[int, Line]()
    try:
        store.set(f"lines {me}", json.dumps({k: writing for k, (_, writing) in pipes.items()}))
        for k, pid in mates.items():
            theirs = json.loads(store.get(f"lines {k}"))[str(me)]
            opened[k] = Line(me, k, pipes[k][0], os.open(f"/proc/{pid}/fd/{theirs}", os.O_WRONLY), timeout)
        store.set(f"opened {me}", "")
        store.wait([f"opened {k}" for k in mates])
    except OSError as error:
        raise PeerLost(f"the pipe of a place on this machine cannot be opened ({error})") from error
    finally:
        for k, (reading, writing) in pipes.items():
            os.close(writing)
            if k not in opened:
                os.close(reading)
    return opened
