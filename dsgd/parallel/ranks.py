"""Mix and average tensors between the ranks of a process group, and never wait for one without a word.

Before ranks exchange numbers, they tell each other in a short text what they are about to do. So a rank that is at
another step is named at once, and numbers of different meanings or sizes never meet. These texts go over gloo, whose
timeouts and lost connections are exceptions; those of NCCL end the process.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import lru_cache, partial
from time import monotonic
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from dsgd.ensemble.allocator import new_matrix
from dsgd.errors import InputError, UserError
from dsgd.gossip.compression import Compressed
from dsgd.gossip.distributed.sums import sum_among, sum_of_packed
from dsgd.gossip.mean_of import MeanOf, is_gathered
from topologies import Mean, MixingMatrix

TEXT_BYTES = 128
PIECE, AHEAD = 2**20, 4  # the numbers of a message over gloo, and the messages under way
SAME_STEPS = "all ranks must make the same calls, and gossip.even(loader) ends an epoch with the shortest loader"
ALONE = object()  # in place of a group: a trainer that runs in one process has none

# After an error about one peer, the others must still get our text and be rid of theirs. gloo drops a message whose
# work is freed, and the error may free the whole `Ranks`, as in the constructor of `Gossip`. So those works stay here.
_UNFINISHED: list[object] = []


class OutOfStep(UserError, RuntimeError):
    """Another rank is at another step, has ended, or does not answer, so training cannot continue.

    Example:

        try:
            optimizer.step()
        except dsgd.parallel.OutOfStep as error:
            sys.exit(f"restart all ranks from the last checkpoint: {error}")
    """


@dataclass(frozen=True)
class Links:
    """A rank's part of W: its own weight, those of the ranks that it hears, and the ranks that hear it."""

    own: float
    sources: dict[int, float]
    targets: list[int]

    @property
    def peers(self) -> list[int]:
        return sorted({*self.sources, *self.targets})


@lru_cache(maxsize=64)
def _links(w: MixingMatrix, rank: int) -> Links:
    matrix = w.sparse()
    row, column = matrix[[rank], :].toarray()[0], matrix[:, [rank]].toarray()[:, 0]
    sources = {j: float(row[j]) for j in row.nonzero()[0].tolist() if j != rank}
    return Links(float(row[rank]), sources, [i for i in column.nonzero()[0].tolist() if i != rank])


def size_of(group: Any) -> int:
    """Return the number of ranks in a group, by default in the world. Raise InputError if there is none."""
    if group is ALONE:
        return 1
    if not dist.is_initialized():
        raise InputError("got no process group; expected torch.distributed.init_process_group() before, under torchrun")
    return dist.get_world_size(group)


class Ranks:
    """This process among the ranks of a group. Tensors are rows (1, d); `doing` says what one is sent for."""

    def __init__(self, group: Any, device: torch.device, timeout: float) -> None:
        self.n, self.rank, self.timeout = size_of(group), dist.get_rank(group), timeout
        self.members = dist.get_process_group_ranks(group or dist.group.WORLD)
        by_nccl = device.type == "cuda" and dist.get_backend(group) != "gloo"
        self._device = device if by_nccl else torch.device("cpu")  # gloo sends from main memory alone
        self.closed = False
        some = self.n < dist.get_world_size()
        new = partial(dist.new_group, self.members, timedelta(seconds=timeout), use_local_synchronization=some)
        # After init_process_group(device_id=...) torch splits a new NCCL group off the world's, and waits for every
        # rank of the world to join the split. The others never come here, so some ranks use the group that they have.
        borrows = by_nccl and some and dist.group.WORLD is not None and dist.group.WORLD.bound_device_id is not None
        with self._awaiting("starts", range(self.n)):  # groups of our own keep clear of the script's messages
            self._texts: Any = new(backend="gloo")
            self._numbers: Any = group if borrows else new(backend="nccl" if by_nccl else "gloo")
        self.total(torch.zeros(1, 1), "starts")  # NCCL needs all ranks in a group's first operation

    def close(self) -> None:
        """End the connections. Those among some ranks stay: torch would give the next group the same name."""
        if not self.closed and dist.is_initialized() and self.n == dist.get_world_size():
            self.meet(range(self.n), "closes")
            for group in (self._texts, self._numbers):
                dist.destroy_process_group(group)
            self._texts = self._numbers = None
        self.closed = True

    def meet(self, peers: Iterable[int], doing: str, remedy: str = SAME_STEPS) -> None:
        """Wait for the peers. Raise OutOfStep unless they are about to do the same."""
        if self.closed:
            raise InputError("got a Gossip that is closed; expected this call before close()")
        said = torch.frombuffer(bytearray(doing.encode().ljust(TEXT_BYTES)[:TEXT_BYTES]), dtype=torch.uint8)
        heard, works = {peer: torch.empty_like(said) for peer in sorted({*peers} - {self.rank})}, dict[int, Any]()
        try:
            for peer, text in heard.items():
                with self._awaiting(doing, [peer]):
                    there = self.members[peer]
                    works[peer] = dist.isend(said, there, self._texts), dist.irecv(text, there, self._texts)
            for peer, text in heard.items():
                with self._awaiting(doing, [peer]):
                    for work in works[peer]:
                        work.wait()
                if not torch.equal(text, said):
                    other = text.numpy().tobytes().decode().strip()
                    raise OutOfStep(f"rank {self.rank} {doing}, but rank {peer} {other}: {remedy}")
        except OutOfStep:
            _UNFINISHED.append(works)
            raise

    def begin(
        self, row: Tensor, w: MixingMatrix, doing: str, finite: bool = True, packed: Compressed | None = None
    ) -> Callable[[Tensor], Tensor]:
        """Start to send a row, which must not change meanwhile. Rows that are not `finite` are summed more slowly.

        If the row is the matrix of `packed`, its packed bytes are sent.

        Returns:
            A function of the rank's own row that waits for the neighbours' rows, and returns sum_j W[rank, j] row_j.
        """
        if isinstance(w, Mean | MeanOf):  # an all-reduce sends less than a row to each
            members = range(self.n) if isinstance(w, Mean) else w.members
            if self.rank not in members:
                return torch.clone
            summed = self._begin_sum(row, members, doing, packed)
            return lambda own: (summed() if own is row else summed().add_(own - row)).div_(len(members))
        links = _links(w, self.rank)
        sent = row if packed is None else packed.pack()
        self.meet(links.peers, _with_size(doing, sent))
        arrived = self._swap(sent, links, doing)

        def heard() -> list[Tensor]:
            if packed is None:
                return arrived()
            return [packed.unpack(payload, [j]) for j, payload in zip(links.sources, arrived(), strict=True)]

        if not finite:
            return lambda own: _combined_with_infinities(own, heard(), links)
        return lambda own: _combined(own, heard(), links, out=new_matrix(1, own))

    def _begin_sum(
        self, row: Tensor, members: Sequence[int], doing: str, packed: Compressed | None
    ) -> Callable[[], Tensor]:
        """Start to add the rows of the ranks `members`, of which this is one, in the way that sends least."""
        swap = partial(self._swapped, doing=doing)
        if packed is not None and is_gathered(len(members), packed.packed_size, row.nbytes):
            self.meet(members, f"{doing} ({packed.packed_size} packed bytes)")
            return sum_of_packed(packed, [self.rank], self.rank, {j: [j] for j in members}, swap).clone
        if len(members) == self.n:
            return self._begin_total(row, doing)
        self.meet(members, _with_size(doing, row))
        return sum_among(row, self.rank, members, swap).clone

    def mix_in_place(self, rows: Sequence[Tensor], w: MixingMatrix, doing: str) -> None:
        """Mix rows where they lie, in pieces that are added while they are in the cache and the next one travels."""
        if isinstance(w, Mean):
            self._average_in_place(rows, doing)
            return
        if isinstance(w, MeanOf):
            for row in rows:
                row.copy_(self.begin(row, w, doing)(row))
            return
        links, size = _links(w, self.rank), PIECE if self._device.type == "cpu" else 2**62
        pieces = [piece for row in rows for piece in row.split(size, dim=1)]
        self.meet(links.peers, f"{doing} ({len(pieces)} pieces)")
        under_way = deque(self._swap(piece, links, doing) for piece in pieces[:AHEAD])
        for k, piece in enumerate(pieces, start=AHEAD):
            _combined(piece, under_way.popleft()(), links, out=piece)
            under_way.extend(self._swap(later, links, doing) for later in pieces[k : k + 1])

    def _average_in_place(self, rows: Sequence[Tensor], doing: str) -> None:
        self.meet(range(self.n), f"{doing} ({len(rows)} rows)")
        totals = [row.to(self._device) for row in rows]
        with self._awaiting(doing, range(self.n)):
            works: list[Any] = [dist.all_reduce(total, group=self._numbers, async_op=True) for total in totals]
            for row, total, work in zip(rows, totals, works, strict=True):
                work.wait()
                torch.div(total.to(row.device), self.n, out=row)

    def _swap(self, row: Tensor, links: Links, doing: str) -> Callable[[], list[Tensor]]:
        """Start to send a row; return the function that waits until it is sent, and returns those of the sources."""
        sent = row.to(self._device)
        heard = {j: new_matrix(1, sent) if sent.numel() > PIECE else torch.empty_like(sent) for j in links.sources}
        wait = self._move(dict.fromkeys(links.targets, sent), heard, doing)

        def arrived() -> list[Tensor]:
            wait()
            return [other.to(row.device) for other in heard.values()]

        return arrived

    def _swapped(
        self, outgoing: Mapping[int, Tensor], incoming: Mapping[int, int], like: Tensor, doing: str
    ) -> dict[int, Tensor]:
        """Send each peer rows of its own, and return those of the peers `incoming`, with so many rows each."""
        heard = {j: like.new_empty(count, like.shape[1], device=self._device) for j, count in incoming.items()}
        self._move({i: rows.to(self._device) for i, rows in outgoing.items()}, heard, doing)()
        return {j: rows.to(like.device) for j, rows in heard.items()}

    def _move(self, sent: Mapping[int, Tensor], heard: Mapping[int, Tensor], doing: str) -> Callable[[], None]:
        """Start to send tensors to ranks and to fill those from ranks; return the function that waits for both."""
        peers = sorted({*sent, *heard})
        moves = [dist.P2POp(dist.irecv, into, self.members[j], self._numbers) for j, into in heard.items()]
        moves += [dist.P2POp(dist.isend, one, self.members[i], self._numbers) for i, one in sent.items()]
        with self._awaiting(doing, peers):
            works = dist.batch_isend_irecv(moves) if moves else []

        def wait() -> None:
            with self._awaiting(doing, peers):
                for work in works:
                    work.wait()

        return wait

    def total(self, row: Tensor, doing: str) -> Tensor:
        """Return the sum of all ranks' rows, the same bits in each."""
        return self._begin_total(row, doing)()

    def _begin_total(self, row: Tensor, doing: str) -> Callable[[], Tensor]:
        self.meet(range(self.n), _with_size(doing, row))
        total = row.to(self._device, copy=True)
        work: Any = dist.all_reduce(total, group=self._numbers, async_op=True)

        def summed() -> Tensor:
            with self._awaiting(doing, range(self.n)):
                work.wait()
            return total.to(row.device)

        return summed

    def tell(self, number: int, source: int, listeners: Sequence[int], doing: str) -> int:
        """Return the number of the rank `source` in the `listeners`, and their own in all others."""
        peers = listeners if self.rank == source else [source] if self.rank in listeners else []
        self.meet(peers, doing)
        said = torch.tensor([number], device="cpu")
        move: Any = dist.isend if self.rank == source else dist.irecv
        with self._awaiting(doing, peers):
            for work in [move(said, self.members[peer], self._texts) for peer in peers]:
                work.wait()
        return int(said)

    def gather(self, value: Any, doing: str) -> list[Any]:
        """Return every rank's value, which JSON must be able to hold, in the order of the ranks."""
        self.meet(range(self.n), doing)
        text = json.dumps(value).encode()
        longest = torch.tensor([len(text)], device="cpu")
        with self._awaiting(doing, range(self.n)):
            dist.all_reduce(longest, dist.ReduceOp.MAX, self._texts)
            said = torch.frombuffer(bytearray(text.ljust(int(longest))), dtype=torch.uint8)
            heard = [torch.empty_like(said) for _ in range(self.n)]
            dist.all_gather(heard, said, self._texts)
        return [json.loads(one.numpy().tobytes()) for one in heard]

    def collect(self, value: Any, doing: str) -> list[Any]:
        """Return every rank's value on the first rank, and none on the others. Its tensors must be on the CPU."""
        self.meet(range(self.n), doing)
        values: list[Any] = [None] * self.n
        with self._awaiting(doing, range(self.n)):
            dist.gather_object(
                value if self.rank else None, None if self.rank else values, self.members[0], self._texts
            )
        return [] if self.rank else [value, *values[1:]]

    def copy_first(self, tensors: Iterable[Tensor]) -> None:
        """Give the tensors the values that they have in the first rank."""
        for tensor in tensors:
            sent = tensor.detach().to(self._device).contiguous()
            with self._awaiting("starts", range(self.n)):
                dist.broadcast(sent, self.members[0], self._numbers)
            if not torch.equal(sent := sent.to(tensor.device), tensor):  # an expanded constant cannot be written
                tensor.detach().copy_(sent)

    @contextmanager
    def _awaiting(self, doing: str, peers: Iterable[int]) -> Iterator[None]:
        """Turn a timeout or a lost connection into one sentence."""
        began = monotonic()
        try:
            yield
        except RuntimeError as error:
            others = [peer for peer in peers if peer != self.rank]
            who = f"rank {others[0]}" if len(others) == 1 else "another rank"
            if monotonic() - began >= 0.99 * self.timeout:
                why = f"has not come within timeout={self.timeout:g} seconds: raise it if that rank is busy; else"
            else:
                why = "has ended or cannot be reached: look for an error in its output; else"
            raise OutOfStep(f"rank {self.rank} {doing}, but {who} {why} {SAME_STEPS}") from error


class OneRank(Ranks):
    """The only rank of a process without `torch.distributed`. An algorithm's own momentum still acts there."""

    def __init__(self) -> None:
        self.n, self.rank, self.members, self.closed = 1, 0, [0], False
        self._device = torch.device("cpu")

    def close(self) -> None:
        self.closed = True

    def _average_in_place(self, rows: Sequence[Tensor], doing: str) -> None:
        pass

    def _begin_total(self, row: Tensor, doing: str) -> Callable[[], Tensor]:
        return row.clone

    def gather(self, value: Any, doing: str) -> list[Any]:
        return [value]

    def collect(self, value: Any, doing: str) -> list[Any]:
        return [value]

    def copy_first(self, tensors: Iterable[Tensor]) -> None:
        pass


def _combined(own: Tensor, heard: Sequence[Tensor], links: Links, out: Tensor) -> Tensor:
    """Write the weighted sum of the rank's own row and its sources' into `out`, which may be the own one."""
    weights = [*links.sources.values()]
    if weights == [1] and not links.own:  # a copy, also of what is not finite
        return out.copy_(heard[0])
    if weights == [1 - links.own]:
        return torch.lerp(own, heard[0], weights[0], out=out)
    torch.mul(own, links.own, out=out)
    for other, weight in zip(heard, weights, strict=True):
        out.add_(other, alpha=weight)
    return out


def _combined_with_infinities(own: Tensor, heard: Sequence[Tensor], links: Links) -> Tensor:
    """Return the weighted sum also where a row is infinite: lerp takes a difference, and the own weight may be 0."""
    mixed = _combined(own, heard, links, out=torch.empty_like(own))
    if not mixed.isnan().any():
        return mixed
    terms = zip((own, *heard), (links.own, *links.sources.values()), strict=True)
    return mixed.where(~mixed.isnan(), torch.stack([row * weight for row, weight in terms if weight]).sum(dim=0))


def _with_size(doing: str, row: Tensor) -> str:
    return f"{doing} ({row.numel()} numbers of {row.dtype})"
