"""Gossip between processes: each sends every peer the rows that W needs, and nothing else, in one message.

While the messages are on their way, W is applied to the rows held here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.declarations import declared
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.transfers import column_blocks, to_device, to_host
from dsgd.gossip.distributed.exchange import Blocks, Exchange, exchange
from dsgd.gossip.distributed.messages import Announced, Message, size_of
from dsgd.gossip.distributed.shared_memory import Room, Rooms
from dsgd.gossip.local import KEPT
from dsgd.gossip.mixing import Mix, operator
from topologies import Identity, Mean, MixingMatrix

if TYPE_CHECKING:
    import torch
    from torch import Tensor

FEW = 4096  # numbers of all replicas together, such as the flags by which workers agree to stop

Wait = Callable[[float | None], bool]  # True if done within so many seconds; None waits, and raises PeerLost in the end


class Transport(Protocol):
    """Sends messages between the workers 0 to `size` - 1, of which this is `me`; their buffers are on `device`.

    `mates` are the workers that share memory with this one, with their process ids (`dsgd.gossip.distributed.
    shared_memory`). To them only headers are sent.

    `exchange(number, outgoing, incoming)` starts to send the buffers of `outgoing` to these peers and to fill those of
    `incoming` with what they send in their exchange of the same number. For each buffer it returns a function that
    waits for it. For a buffer sent to a mate, that wait lasts until the mate has started the exchange too.

    `total(tensor)` replaces the tensor by its sum over all workers, identical in each to the last bit. All methods
    raise PeerLost if a peer does not answer in time. `await_leader()` waits for the first worker without limit.
    `TransportTraits` lists what a transport may declare besides.
    """

    @property
    def me(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def device(self) -> torch.device | str: ...
    @property
    def mates(self) -> Mapping[int, int]: ...
    def exchange(
        self, number: int, outgoing: Mapping[int, Tensor], incoming: Mapping[int, Tensor]
    ) -> tuple[dict[int, Wait], dict[int, Wait]]: ...
    def total(self, tensor: Tensor) -> None: ...
    def await_leader(self) -> None: ...


@dataclass(frozen=True)
class TransportTraits:
    """The optional methods of a transport.

    Args:
        await_all: A method that waits for all workers without limit.
        sums_faster: One `total` of a few numbers costs less than a message from each worker to each.
    """

    await_all: Callable[[], None] | None = None
    sums_faster: bool = False


class Distributed:
    """The replicas `blocks[transport.me]` of the n in `blocks`; the first worker leads.

    With `patience`, in seconds, a peer whose rows arrive later is skipped: its neighbours use their own parameters
    instead. `dropped` counts these messages.
    """

    def __init__(self, blocks: Blocks, transport: Transport, patience: float | None = None) -> None:
        self.blocks, self.transport, self.patience = blocks, transport, patience
        self._mates = transport.mates if patience is None else {}  # a skipped peer may read shared memory too late
        self.dropped = 0
        self.n = sum(map(len, blocks))
        self.rows = tuple(blocks[transport.me])
        self.leads = transport.me == 0
        self.bytes_crossed = 0
        self._exchanges = 0
        self._kept: dict[tuple[Any, ...], _Ready] = {}
        self._rooms = {k: Rooms(pid) for k, pid in self._mates.items()}
        self._means = Slots()
        self._leaving = {k: Slots() for k in range(transport.size)}
        self._coming = {k: Slots() for k in range(transport.size)}
        self._begun: tuple[Params, MixingMatrix, _Arriving] | None = None

    def begin(self, p: Params, w: MixingMatrix) -> None:
        if not isinstance(w, Identity | Mean):
            self._begun = p, w, self._sent(self._ready(w, p.matrix), p.matrix)

    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params:
        match w:
            case Identity():
                return p if plus is None else p + plus
            case Mean():
                mean = p.like(self._mean(p.matrix))
                return mean.like(mean.matrix.repeat(p.rows, 1)) if plus is None else mean + plus
            case _:
                return p.like(self._mixed(p, w, plus))

    def gather(self, p: Params) -> Params:
        import torch

        few = 0 < self.n * p.matrix.shape[1] <= FEW
        if not (few and declared(TransportTraits, self.transport).sums_faster):
            return p.like(self._together(p.matrix, range(self.transport.size)))
        # Each byte is one worker's plus the zeros of the others, so the sum is exact for every dtype.
        whole = p.matrix.new_zeros(self.n, p.matrix.shape[1])
        whole[to_device(self.rows, whole.device)] = p.matrix
        return p.like(self.total(whole.view(torch.uint8)).view(whole.dtype))

    def collect(self, p: Params) -> Params | None:
        import torch

        whole = torch.empty(self.n if self.leads else 0, p.matrix.shape[1], dtype=p.matrix.dtype)
        for part in column_blocks(self.n, p.matrix):  # no device needs room for all rows
            own = p.matrix[:, part]
            block = self._together(to_host(own) if str(self.transport.device) == "cpu" else own, (0,))
            if self.leads:
                whole[:, part] = to_host(block)
        return p.like(whole) if self.leads else None

    def total(self, tensor: Tensor) -> Tensor:
        """Return the sum of a tensor over all workers."""
        carried = tensor.to(self.transport.device, copy=True)
        self.transport.total(carried)
        return carried.to(tensor.device)

    @contextmanager
    def aside(self) -> Iterator[None]:
        """Let the block send what is no part of the replicas' gossip: no byte is counted, and no peer is skipped."""
        before, self.patience = (self.bytes_crossed, self.patience), None
        try:
            yield
        finally:
            self.bytes_crossed, self.patience = before

    def await_all(self) -> None:
        """Wait for all workers without limit, if the transport can: their shares of a measurement may differ."""
        if await_all := declared(TransportTraits, self.transport).await_all:
            await_all()

    def await_leader(self) -> None:
        self.transport.await_leader()

    def _mixed(self, p: Params, w: MixingMatrix, plus: Scaled | None) -> Tensor:
        if self._begun is None:
            self.begin(p, w)
        elif self._begun[0] is not p or self._begun[1] is not w:
            raise TypeError("mixes_first is for algorithms that mix the parameters before anything else")
        assert self._begun
        (_, _, arrive), self._begun = self._begun, None
        ready, matrix = self._ready(w, p.matrix), p.matrix
        mixed = ready.here(matrix, plus)
        for k, heard in ready.receives.items():
            rows = arrive(k, self.patience)
            if rows is None:
                self.dropped += 1
                self._coming[k].forget()
                mixed.index_add_(0, heard.touched, matrix[heard.touched] * heard.weight)
            else:
                mixed.index_add_(0, heard.touched, heard.others(rows.to(matrix.device), None))
        for k in arrive.unsent(self.patience):
            self._leaving[k].forget()
        self.bytes_crossed += ready.bytes_a_mix
        return mixed

    def _sent(self, ready: _Ready, matrix: Tensor) -> _Arriving:
        """Start the exchange that W needs."""
        leaving = {k: (rows, self._to(k, len(rows), matrix)) for k, rows in ready.sends.items()}
        return self._begin(
            matrix, leaving, {k: self._from(k, heard.count, matrix) for k, heard in ready.receives.items()}
        )

    def _to(self, peer: int, count: int, like: Tensor) -> Message:
        """Return the next message to a peer, in its buffers."""
        size = size_of(count, like)
        if peer in self._mates:
            room = self._leaving[peer].next(size, Room)
            return Message(count, like, room.raw, room)
        return Message(count, like, self._leaving[peer].next(size, partial(buffer, like, self.transport.device)))

    def _from(self, peer: int, count: int, like: Tensor) -> Message | Announced:
        """Return the buffer for the next message of a peer."""
        if peer in self._mates:
            return Announced(self._rooms[peer], count, like)
        size = size_of(count, like)
        return Message(count, like, self._coming[peer].next(size, partial(buffer, like, self.transport.device)))

    def _mean(self, matrix: Tensor) -> Tensor:
        """Return the mean over all n rows (1, d)."""
        total, size = matrix.sum(dim=0, keepdim=True), self.transport.size
        if len(self._mates) == size - 1:
            self.bytes_crossed += (size - 1) * total.nbytes
            return self._added(total) / self.n
        self.bytes_crossed += 2 * (size - 1) * total.nbytes // size  # a ring all-reduce
        return self.total(total) / self.n

    def _added(self, row: Tensor) -> Tensor:
        """Sum the rows (1, d) of all workers, which share a machine; the result is identical in each to the last bit.

        The sum follows the order of the workers, because over gloo it may differ in the last bit.
        """
        import torch

        room = self._means.next(size_of(1, row), Room)
        message = Message(1, row, room.raw, room)
        message.rows.copy_(row)
        arrive = self._exchanged(dict.fromkeys(self._mates, message), {k: self._from(k, 1, row) for k in self._mates})
        total = torch.zeros_like(row)
        for k in range(self.transport.size):
            part = row if k == self.transport.me else arrive(k)
            assert part is not None
            total += part.to(row.device)
        arrive.unsent()
        return total

    def _together(self, matrix: Tensor, receivers: Any) -> Tensor:
        """Return all n rows in the workers `receivers`; in the others the rows given."""
        import torch

        me, everyone = self.transport.me, torch.arange(len(matrix), device=matrix.device)
        peers = [k for k in range(self.transport.size) if k != me] if me in receivers else []
        arriving = {k: self._message(len(self.blocks[k]), matrix) for k in peers}
        leaving = {k: (everyone, self._message(len(matrix), matrix)) for k in receivers if k != me}
        arrive = self._begin(matrix, leaving, arriving)
        whole = matrix
        if me in receivers:
            whole = matrix.new_empty(self.n, matrix.shape[1])
            whole[to_device(self.rows, matrix.device)] = matrix
            for k in peers:
                rows = arrive(k)
                assert rows is not None
                whole[to_device(self.blocks[k], matrix.device)] = rows.to(matrix.device)
        arrive.unsent()
        return whole

    def _message(self, count: int, like: Tensor) -> Message:
        return Message(count, like, buffer(like, self.transport.device, size_of(count, like)))

    def _begin(
        self,
        matrix: Tensor,
        leaving: Mapping[int, tuple[Tensor, Message]],
        arriving: Mapping[int, Message | Announced],
    ) -> _Arriving:
        """Pack the rows of the matrix for each peer and start the next exchange."""
        import torch

        for rows, message in leaving.values():
            if matrix.device == message.rows.device:
                torch.index_select(matrix, 0, rows, out=message.rows)
            else:
                message.rows.copy_(matrix.index_select(0, rows))
        return self._exchanged({k: message for k, (_, message) in leaving.items()}, arriving)

    def _exchanged(self, leaving: Mapping[int, Message], arriving: Mapping[int, Message | Announced]) -> _Arriving:
        """Start the next exchange."""
        self._exchanges += 1
        for message in leaving.values():
            message.mark(self._exchanges, self.transport.me)
        arrivals, departures = self.transport.exchange(
            self._exchanges,
            {k: message.carried for k, message in leaving.items()},
            {k: message.carried for k, message in arriving.items()},
        )
        return _Arriving(self._exchanges, arriving, arrivals, departures)

    def _ready(self, w: MixingMatrix, like: Tensor) -> _Ready:
        """Prepare this worker's part in W for matrices like this one; the latest few are cached."""
        key = id(w), like.dtype, like.device, like.shape[1]
        if key not in self._kept:
            if len(self._kept) == KEPT:
                del self._kept[next(iter(self._kept))]
            part = exchange(w, self.blocks, self.transport.me)
            self._kept[key] = ready(w, part, like)
        return self._kept[key]


@dataclass(frozen=True)
class _Arriving:
    """The messages of one exchange that is under way."""

    number: int
    messages: Mapping[int, Message | Announced]
    arrivals: Mapping[int, Wait]
    departures: Mapping[int, Wait]

    def __call__(self, peer: int, patience: float | None = None) -> Tensor | None:
        """Wait for the rows of a peer's message. Return None after the patience; its buffer is then still in use."""
        if not self.arrivals[peer](patience):
            return None
        self.messages[peer].check(self.number, peer)
        return self.messages[peer].rows

    def unsent(self, patience: float | None = None) -> list[int]:
        """Return the peers that did not take their message within the patience; their buffers are still being sent."""
        return [k for k, wait in self.departures.items() if not wait(patience)]


class Slots:
    """Two alternating buffers for the messages to or from one peer, so that no message is overwritten while it is read.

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

    def forget(self) -> None:
        """Discard the buffers, because they are still being sent, read, or waited for."""
        self._buffers = [None, None]


def buffer(like: Tensor, device: torch.device | str, size: int) -> Tensor:
    """Allocate bytes on a device, pinned if they are to go to a GPU."""
    import torch

    pinned = like.is_cuda and str(device) == "cpu"
    return torch.empty(size, dtype=torch.uint8, device=device, pin_memory=pinned)


@dataclass(frozen=True)
class _Heard:
    """The use of the `count` rows of a peer: `others` times these rows is added to the rows `touched`.

    `weight` (touched, 1) is the total weight that these rows give to the peer.
    """

    count: int
    touched: Tensor
    others: Mix
    weight: Tensor


@dataclass(frozen=True)
class _Ready:
    """An exchange with its operators and indices, prepared for matrices of one kind."""

    w: MixingMatrix  # kept, so that its id is not reused
    here: Mix
    sends: dict[int, Tensor]
    receives: dict[int, _Heard]
    bytes_a_mix: int


def ready(w: MixingMatrix, part: Exchange, like: Tensor) -> _Ready:
    """Prepare the exchange for matrices like `like` (rows, d)."""

    def on(index: Any) -> Tensor:
        return to_device(index, like.device)

    receives = {}
    for k, heard in part.receives.items():
        weight = heard.others.dense(like).sum(dim=1, keepdim=True)
        receives[k] = _Heard(heard.others.n, on(heard.touched), operator(heard.others, like), weight)
    sends = {k: on(rows) for k, rows in part.sends.items()}
    sent = sum(len(rows) for rows in sends.values()) * like.shape[1] * like.element_size()
    return _Ready(w, operator(part.here, like), sends, receives, sent)
