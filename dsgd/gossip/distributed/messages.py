"""The format of messages between workers: rows of parameters after a header, in one buffer or in shared memory."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dsgd.gossip.distributed.shared_memory import Room, Rooms

if TYPE_CHECKING:
    import torch
    from torch import Tensor

HEADER = 64  # bytes, so that the rows after it are aligned
FIELDS = struct.Struct("<8sQIIQQ")  # mark, number of the exchange, sender, bytes a number, rows, numbers a row
WHERE = struct.Struct("<iQQ")  # after the fields: file, number and size of the shared memory with the rows; else -1
MARK = b"dsgd/1\0\0"


class PeerLost(RuntimeError):
    """Another worker did not answer in time, or is gone."""


class MessageError(RuntimeError):
    """The message that arrived is not the expected one."""


def size_of(count: int, like: Tensor) -> int:
    """Return the size in bytes of a message of `count` rows like those of a matrix (..., d)."""
    return HEADER + count * like.shape[1] * like.element_size()


class Message:
    """Rows (count, d) of the dtype of `like` after a header, in the bytes `raw`; the transport sends `carried`.

    If `raw` is in memory that the receiver can read, only the header is sent. Sizes are computed from W here, and never
    taken from a peer.
    """

    def __init__(self, count: int, like: Tensor, raw: Tensor, room: Room | None = None) -> None:
        raw = raw[: size_of(count, like)]
        self.room, self.rows = room, raw[HEADER:].view(like.dtype).view(count, like.shape[1])
        self.carried = raw if room is None else raw[:HEADER]

    def mark(self, number: int, sender: int) -> None:
        """Write the header, if the buffer is on the CPU."""
        if not self.carried.is_cuda:
            room = self.room
            where = WHERE.pack(room.file, room.number, len(room.raw)) if room else WHERE.pack(-1, 0, 0)
            written = _header(number, sender, self.rows.element_size(), *self.rows.shape) + where
            self.carried.numpy()[: len(written)] = memoryview(written)

    def check(self, number: int, sender: int) -> None:
        """Raise MessageError unless the header is that of the expected message."""
        if not self.carried.is_cuda:
            _check(self.carried, number, sender, self.rows.element_size(), *self.rows.shape)


class Announced:
    """A message of which only the header is sent.

    Its rows (count, d) are in shared memory, in one of the sender's `rooms`.
    """

    def __init__(self, rooms: Rooms, count: int, like: Tensor) -> None:
        import torch

        self.rooms, self.count, self.like = rooms, count, like[:0]
        self.carried = torch.empty(HEADER, dtype=torch.uint8)

    def check(self, number: int, sender: int) -> None:
        """Raise MessageError unless the header is that of the expected message."""
        _check(self.carried, number, sender, self.like.element_size(), self.count, self.like.shape[1])

    @property
    def rows(self) -> Tensor:
        """Return the rows in the sender's memory.

        They stay unchanged until this worker starts the exchange after the next. Raise PeerLost if the memory cannot be
        read, because the sender is gone.
        """
        file, number, size = WHERE.unpack_from(self.carried.numpy().tobytes(), FIELDS.size)
        try:
            return Message(self.count, self.like, self.rooms.bytes_of(file, number, size)).rows
        except (OSError, ValueError, RuntimeError) as error:
            raise PeerLost(f"the rows of process {self.rooms.pid} cannot be read ({error})") from error


class Slots:
    """Two alternating buffers for the messages to one peer, so that no message is overwritten while it is read.

    A peer reads rows in this worker's memory until it has mixed them, and then starts the next exchange. The wait for
    that exchange includes a wait for the peer, so the first buffer is free for the one after.
    """

    def __init__(self) -> None:
        self._buffers: list[Any] = [None, None]
        self._turn = 0

    def next(self, size: int, make: Callable[[int], Any]) -> Any:
        """Return a buffer of at least `size` bytes, the one from the message before the last if it is large enough."""
        self._turn = 1 - self._turn
        found = self._buffers[self._turn]
        if found is None or len(found) < size:
            found = self._buffers[self._turn] = make(size)
        return found


def buffer(like: Tensor, device: torch.device | str, size: int) -> Tensor:
    """Allocate bytes on a device, pinned if they are to go to a GPU."""
    import torch

    pinned = like.is_cuda and str(device) == "cpu"
    return torch.empty(size, dtype=torch.uint8, device=device, pin_memory=pinned)


def _header(number: int, sender: int, itemsize: int, count: int, d: int) -> bytes:
    return FIELDS.pack(MARK, number, sender, itemsize, count, d)


def _check(carried: Tensor, number: int, sender: int, itemsize: int, count: int, d: int) -> None:
    found, due = carried.numpy()[: FIELDS.size].tobytes(), _header(number, sender, itemsize, count, d)
    if found != due:
        raise MessageError(f"worker {sender} sent {_told(found)}, due was {_told(due)}")


def _told(header: bytes) -> str:
    mark, number, sender, itemsize, count, d = FIELDS.unpack(header)
    if mark != MARK:
        return f"bytes that are no message of dsgd ({header[:8]!r}...)"
    return f"exchange {number} from worker {sender}, {count} rows of {d} numbers of {itemsize} bytes"
