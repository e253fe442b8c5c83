"""Gossip between processes: each sends every peer the rows that W needs, and nothing else, in one message.

While the messages are on their way, W is applied to the rows held here. Of compressed rows the packed bytes are sent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.timesheet import Spending
from dsgd.ensemble.transfers import column_blocks, to_device, to_host
from dsgd.gossip.compression import Compressed
from dsgd.gossip.distributed.exchange import Blocks, Ready, exchange, ready
from dsgd.gossip.distributed.messages import Announced, Message, Slots, buffer, size_of
from dsgd.gossip.distributed.shared_memory import Room, Rooms
from dsgd.gossip.distributed.sums import sum_among, sum_of_packed
from dsgd.gossip.local import KEPT
from dsgd.gossip.mean_of import MeanOf, is_gathered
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
        self._kept: dict[tuple[Any, ...], Ready] = {}
        self._rooms = {k: Rooms(pid) for k, pid in self._mates.items()}
        self._means = Slots()
        self._leaving = {k: Slots() for k in self._mates}
        self._begun: tuple[Params, MixingMatrix, _Arriving] | None = None

    def begin(self, p: Params, w: MixingMatrix) -> None:
        if not isinstance(w, Identity | Mean | MeanOf):
            self._begun = p, w, self._sent(self._ready(w, p.matrix), p)

    def settle(self) -> None:
        """Finish an exchange that was begun for a `mix` which will not come."""
        if self._begun:
            self._mixed(self._begun[0], self._begun[1], None)

    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params:
        match w:
            case Identity():
                return p if plus is None else p + plus
            case Mean():
                mean = p.like(self._mean(p, self.blocks))
                return mean.like(mean.matrix.repeat(p.rows, 1)) if plus is None else mean + plus
            case MeanOf():
                members = [[replica for replica in block if w.present[replica]] for block in self.blocks]
                mixed = (
                    p.like(w.written(self._mean(p, members, w.for_all), p.matrix, self.rows)) if w.members else p * 1.0
                )
                return mixed if plus is None else mixed + plus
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
        carried = tensor.to(self.transport.device, copy=True).contiguous()
        with Spending("waiting"):
            self.transport.total(carried)
        return carried.to(tensor.device)

    def all_to_all(self, outgoing: Mapping[int, Tensor], counts: Mapping[int, int], like: Tensor) -> dict[int, Tensor]:
        """Send peers the rows `outgoing`, and return `counts[k]` rows like `like` from peer k. This is no gossip."""
        if self._begun:  # pipes keep the messages of only a few exchanges
            self._begun[2].complete()
        with self.aside():
            return self.swap_rows(outgoing, counts, like)

    def to_columns(self, rows: Tensor) -> Tensor:
        """Trade this worker's rows (rows, d) for its column slice of all replicas (n, width), in one all-to-all.

        Worker k gets the k-th `width` = ceil(d / workers) columns, padded with zeros.
        """
        import torch

        me, width = self.transport.me, -(-rows.shape[1] // self.transport.size)
        pieces = {}
        for k in range(self.transport.size):
            piece = rows[:, k * width : (k + 1) * width]
            pieces[k] = torch.nn.functional.pad(piece, (0, short)) if (short := width - piece.shape[1]) else piece
        own = pieces.pop(me)
        received = self.all_to_all(pieces, {k: len(self.blocks[k]) for k in pieces}, own)
        columns = torch.cat([received.pop(k, own) for k in range(self.transport.size)])
        order = np.concatenate(self.blocks)
        return columns if (np.diff(order) > 0).all() else columns[to_device(order.argsort(), rows.device)]

    def to_rows(self, columns: Tensor, takers: Sequence[Sequence[int]], d: int) -> Tensor:
        """Trade a column slice (k, width) of k vectors for the whole vectors `takers[me]`, (count, d).

        A vector may go to several workers, and a worker may take none.
        """
        import torch

        me, width, counts = self.transport.me, columns.shape[1], [len(own) for own in takers]
        order = [index for own in takers for index in own]
        if order != list(range(len(columns))):
            columns = columns[to_device(order, columns.device, torch.int64)]
        pieces, peers = columns.split(counts), [k for k in range(len(takers)) if k != me]
        outgoing = {k: pieces[k] for k in peers if counts[k]}
        received = self.all_to_all(outgoing, dict.fromkeys(peers if counts[me] else (), counts[me]), columns)
        return torch.cat([received.get(k, pieces[me])[:, : max(0, d - k * width)] for k in range(len(takers))], dim=1)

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
            with Spending("waiting"):
                await_all()

    def await_leader(self) -> None:
        with Spending("waiting"):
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
                mixed.index_add_(0, heard.touched, matrix[heard.touched] * heard.weight)
            else:
                rows = rows.to(matrix.device)
                rows = p.unpack(rows, heard.senders) if isinstance(p, Compressed) else rows
                mixed.index_add_(0, heard.touched, heard.others(rows, None))
        arrive.await_sent(self.patience)
        size = p.packed_size if isinstance(p, Compressed) else matrix.shape[1] * matrix.element_size()
        self.bytes_crossed += size * sum(map(len, ready.sends.values()))
        return mixed

    def _sent(self, ready: Ready, p: Params) -> _Arriving:
        """Start the exchange that W needs."""
        matrix = p.pack() if isinstance(p, Compressed) and (ready.sends or ready.receives) else p.matrix
        leaving = {k: (rows, self._to(k, len(rows), matrix)) for k, rows in ready.sends.items()}
        arriving = {k: self._from(k, len(heard.senders), matrix) for k, heard in ready.receives.items()}
        return self._begin(matrix, leaving, arriving)

    def _to(self, peer: int, count: int, like: Tensor) -> Message:
        """Return the next message to a peer. Only shared memory is kept: a schedule may visit all peers in turn."""
        if peer in self._mates:
            room = self._leaving[peer].next(size_of(count, like), Room)
            return Message(count, like, room.raw, room)
        return self._message(count, like)

    def _from(self, peer: int, count: int, like: Tensor) -> Message | Announced:
        """Return the buffer for the next message of a peer."""
        if peer in self._mates:
            return Announced(self._rooms[peer], count, like)
        return self._message(count, like)

    def _mean(self, p: Params, members: Blocks, for_all: bool = False) -> Tensor:
        """Return the mean (1, d) of the replicas `members`, by worker. One without any learns it only `for_all`."""
        matrix, me, size, count = p.matrix, self.transport.me, self.transport.size, sum(map(len, members))
        parties = {k: replicas for k, replicas in enumerate(members) if replicas or for_all}
        if isinstance(p, Compressed) and is_gathered(count, p.packed_size, matrix[0].nbytes):
            return sum_of_packed(p, self.rows, me, parties, self.swap_rows) / count
        if len(members[me]) < len(self.rows):
            matrix = matrix[to_device(np.flatnonzero(np.isin(self.rows, members[me])), matrix.device)]
        total = matrix.sum(dim=0, keepdim=True)
        if len(parties) < size:
            return sum_among(total, me, [*parties], self.swap_rows) / count
        if len(self._mates) == size - 1:
            self.bytes_crossed += (size - 1) * total.nbytes
            return self._added(total) / count
        self.bytes_crossed += 2 * (size - 1) * total.nbytes // size  # a ring all-reduce
        return self.total(total) / count

    def swap_rows(self, outgoing: Mapping[int, Tensor], incoming: Mapping[int, int], like: Tensor) -> dict[int, Tensor]:
        """Send and receive rows in buffers of their own, since those of `mix` may be under way."""
        leaving = {k: self._message(len(rows), like) for k, rows in outgoing.items()}
        for k, rows in outgoing.items():
            leaving[k].rows.copy_(rows)
            self.bytes_crossed += rows.nbytes
        arriving = {k: self._message(count, like) for k, count in incoming.items()}
        arrive = self._exchanged(leaving, arriving)
        for k in arriving:
            arrive(k)
        arrive.await_sent()
        return {k: message.rows.to(like.device) for k, message in arriving.items()}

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
        arrive.await_sent()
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
        arrive.await_sent()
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

    def _ready(self, w: MixingMatrix, like: Tensor) -> Ready:
        """Prepare this worker's part in W for matrices like this one; the latest few are cached."""
        key = id(w), like.dtype, like.device, like.shape[1]
        if key not in self._kept:
            if len(self._kept) == KEPT:
                del self._kept[next(iter(self._kept))]
            known = (one.part for one in self._kept.values() if one.w is w)  # for rows of another length
            self._kept[key] = ready(w, next(known, None) or exchange(w, self.blocks, self.transport.me), like)
        return self._kept[key]


@dataclass(frozen=True)
class _Arriving:
    """The messages of one exchange that is under way."""

    number: int
    messages: Mapping[int, Message | Announced]
    arrivals: dict[int, Wait]
    departures: dict[int, Wait]

    def __call__(self, peer: int, patience: float | None = None) -> Tensor | None:
        """Wait for the rows of a peer's message. Return None after the patience; its buffer is then still in use."""
        with Spending("waiting", peer):
            if not self.arrivals[peer](patience):
                return None
        self.messages[peer].check(self.number, peer)
        return self.messages[peer].rows

    def complete(self) -> None:
        """Wait for all messages now, so that later waits do not ask the transport."""
        for waits in (self.arrivals, self.departures):
            for peer, wait in waits.items():
                with Spending("waiting", peer):
                    wait(None)
                waits[peer] = lambda seconds: True

    def await_sent(self, patience: float | None = None) -> None:
        """Wait until each peer has taken its message, or the patience is over."""
        for peer, wait in self.departures.items():
            with Spending("waiting", peer):
                wait(patience)
