"""Mix with stale messages: each replica combines its vector with the newest ones that have arrived.

    mix(p)_i = p_i + sum_j W_ij (p_j(v_ij) - p_i),    v_ij the newest version from j that counts

`topologies.broadcasts` decides the versions. Each sender keeps its last vectors in an outbox, from which the receivers
read, so the memory does not depend on the degree. The rule is that of SWIFT with uniform influence scores: Bornstein
et al. 2023, arXiv 2210.14026, algorithm 1.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import TYPE_CHECKING, NamedTuple, NoReturn

import numpy as np

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.row_copies import copy_rows, put_rows, rows_of
from dsgd.ensemble.threads import over_parts
from dsgd.ensemble.transfers import to_device
from dsgd.errors import KnobError
from dsgd.gossip.aggregation import Aggregation, is_robust
from dsgd.gossip.aggregation.combining import combine_into
from dsgd.gossip.communicator import Communicator
from dsgd.gossip.distributed.communicator import Distributed
from dsgd.gossip.inbox import NOBODY, Inbox
from dsgd.gossip.neighbourhoods import Heard
from dsgd.gossip.screening import Forgery, heard_in, refuse_bypass, screened_vectors
from topologies.broadcasts import NOTHING, Delivery, Turn

if TYPE_CHECKING:
    from torch import Tensor

Levels = Sequence[Sequence[Turn]]  # each in the order of the nodes
Deliveries = dict[int, Sequence[Delivery]]  # by receiver, ascending

COLUMNS = 2**15  # of a row at a time, so that its sum stays in the cache
NO_AVERAGE = (
    "got one with an algorithm that calls step.average, for which all replicas would have to wait; "
    "expected step.mix or step.neighbours, or no max_staleness"
)


class _Arrivals(NamedTuple):
    """The `deliveries` of a message's vector `number` to receivers here, and the row of each in the `pool`."""

    deliveries: Deliveries
    pool: Tensor
    places: list[int]
    number: int


class Outbox:
    """The last vectors that the replicas held here have sent.

    `rings` has a tensor (rows, depth, length) for each vector of a message, by its number. Version v is at v % depth.
    """

    def __init__(self, communicator: Communicator, depth: int, rings: dict[str, Tensor]) -> None:
        self.communicator = communicator
        self.rings = rings
        self.depth = depth
        self.place_of = {node: place for place, node in enumerate(communicator.rows)}

    def deepen(self, depth: int, newest: Sequence[int]) -> None:
        """Move the vectors into longer rings. `newest` has the highest version that each node may have sent."""
        versions = np.array([newest[node] for node in self.place_of])
        places = np.arange(len(versions))
        for number, ring in self.rings.items():
            longer = ring.new_zeros(len(ring), depth, ring.shape[2])
            for age in range(self.depth):
                old_slots = places * self.depth + (versions - age) % self.depth
                new_slots = places * depth + (versions - age) % depth
                copy_rows(longer.flatten(0, 1), new_slots, ring.flatten(0, 1), old_slots)
            self.rings[number] = longer
        self.depth = depth

    def ring(self, number: int, like: Tensor) -> Tensor:
        """Return the ring of a message's vector as a matrix (rows * depth, length), which is new in the first call."""
        shape = len(self.place_of), self.depth, like.shape[1]
        if str(number) not in self.rings:
            self.rings[str(number)] = like.new_zeros(shape)
        ring = self.rings[str(number)]
        if ring.shape != shape or ring.dtype != like.dtype:
            got = f"got a vector of {like.shape[1]} {like.dtype} after one of {ring.shape[2]} {ring.dtype}"
            raise KnobError("algorithm", f"{got}; expected the same messages in every turn with max_staleness")
        return ring.view(-1, shape[2])

    def post(self, number: int, turns: Sequence[Turn], vectors: Tensor, row_of: Mapping[int, int]) -> None:
        """Store the turns' `vectors` under the versions that they post. `row_of` has the row of each node here."""
        ring = self.ring(number, vectors)
        posting = [turn for turn in turns if turn.node in row_of and turn.posts != NOTHING]
        if posting:
            slots = np.array([self._slot(turn.node, turn.posts) for turn in posting])
            copy_rows(ring, slots, vectors, np.array([row_of[turn.node] for turn in posting]))

    def fetch(self, ring: Tensor, deliveries: Deliveries) -> tuple[Tensor, list[int]]:
        """Return a pool of vectors, and the row there of each delivery to a replica held here.

        Every worker calls this with the deliveries of all replicas.
        """
        import torch

        communicator = self.communicator
        if not isinstance(communicator, Distributed):
            return ring, [self._slot(one.sender, one.version) for some in deliveries.values() for one in some]

        me = communicator.transport.me
        worker_of = {node: worker for worker, block in enumerate(communicator.blocks) for node in block}
        wanted: dict[int, dict[tuple[int, int], None]] = defaultdict(dict)  # from each worker, in order
        owed: dict[int, dict[tuple[int, int], None]] = defaultdict(dict)  # to each worker
        for receiver, some in deliveries.items():
            for one in some:
                if worker_of[receiver] == me:
                    wanted[worker_of[one.sender]][one.sender, one.version] = None
                if worker_of[one.sender] == me:
                    owed[worker_of[receiver]][one.sender, one.version] = None

        def copies(worker: int) -> Tensor:
            return rows_of(ring, np.array([self._slot(*key) for key in owed[worker]], dtype=np.int64))

        peers = [worker for worker in wanted if worker != me]
        outgoing = {worker: copies(worker) for worker in [*owed] if worker != me}
        received = communicator.swap_rows(outgoing, {worker: len(wanted[worker]) for worker in peers}, ring)
        pool = torch.cat([copies(me), *(received[worker] for worker in peers)])
        row_of = {key: row for row, key in enumerate(key for worker in (me, *peers) for key in wanted[worker])}
        here = (some for receiver, some in deliveries.items() if receiver in self.place_of)
        return pool, [row_of[one.sender, one.version] for some in here for one in some]

    def _slot(self, node: int, version: int) -> int:
        return self.place_of[node] * self.depth + version % self.depth


@dataclass
class Mailbox:
    """The mixer of the replicas that take their turns together. It takes these turns in place of W.

    Args:
        outbox: The vectors that were sent.
        nodes: The numbers of the rows, ascending. A worker without a turn has one row, which steps in vain.
        rule: Combines each replica's messages.
        forgery: The attack on the messages, if there is one.
        step: The number of the run's step.
        posts: What a call sends: its "input", its "result" as the message of the next turn, or nothing (""). Only with
            "result" may there be several levels, of which each uses the results of the earlier ones.
    """

    outbox: Outbox
    nodes: Sequence[int]
    rule: Aggregation
    forgery: Forgery | None
    step: int
    posts: str

    def __post_init__(self) -> None:
        self._row_of = {node: row for row, node in enumerate(self.nodes)}
        self._calls = 0

    def begin(self, p: Params, w: Levels) -> None:
        """Send nothing: the clock decides when messages leave."""

    def mix(self, p: Params, w: Levels, plus: Scaled | None = None) -> Params:
        if not self._sends(w):
            return p if plus is None else p + plus
        number, ring = self._next_vector(p, w)
        out = new_matrix(p.rows, p.matrix)
        if not any(turn.node in self._row_of for turns in w for turn in turns):
            out.copy_(p.matrix)
        for turns in w:
            pool, places = self.outbox.fetch(ring, {turn.node: turn.newest for turn in turns})
            if mine := {turn.node: turn.newest for turn in turns if turn.node in self._row_of}:
                self._combine_into(out, p, plus, _Arrivals(mine, pool, places, number))
            if self.posts == "result":
                self.outbox.post(number, turns, out, self._row_of)
        return p.like(out)

    def neighbours(self, p: Params, w: Levels) -> Heard:
        """Return the messages that are new to each replica, as the attackers leave them."""
        if is_robust(self.rule):
            refuse_bypass(self.rule, "step.neighbours")
        (turns,) = w
        deliveries: Deliveries = {turn.node: turn.fresh for turn in turns}
        number, pool, places = 0, p.matrix, list[int]()
        if self._sends(w):
            number, ring = self._next_vector(p, w)
            pool, places = self.outbox.fetch(ring, deliveries)
        # As in a synchronous step, all workers have the same number of slots.
        slots = max(map(len, deliveries.values()), default=0)
        mine = {node: deliveries.get(node, ()) for node in self.nodes}
        return heard_in([self._inbox(p, _Arrivals(mine, pool, places, number), slots)], p)

    def average(self, *_: object) -> NoReturn:
        raise KnobError("max_staleness", NO_AVERAGE)

    trace_xi = mean_of_finite = average

    def _sends(self, levels: Levels) -> bool:
        """False if all turns are local steps, in which an algorithm may pass other vectors than it sends."""
        return self.posts == "result" or any(turn.gossips for turns in levels for turn in turns)

    def _next_vector(self, p: Params, levels: Levels) -> tuple[int, Tensor]:
        """Return the number of this call's vector in the message, and its ring."""
        number = self._calls
        self._calls += 1
        if self.posts == "input":
            self.outbox.post(number, levels[0], p.matrix, self._row_of)
        return number, self.outbox.ring(number, p.matrix)

    def _combine_into(self, out: Tensor, p: Params, plus: Scaled | None, arrivals: _Arrivals) -> None:
        """Write the receivers' new vectors, with `plus` added, into their rows of `out`."""
        rows = np.array([self._row_of[node] for node in arrivals.deliveries])
        screens = self.forgery or is_robust(self.rule)
        if not screens and not out.is_cuda and out.element_size() >= 4:  # NumPy has no bfloat16
            _add_up_by_rows(out, rows, p.matrix, plus, arrivals)
            return
        own = rows_of(p.matrix, rows)
        if screens:
            mixed = new_matrix(len(own), own)
            slots = max(map(len, arrivals.deliveries.values()))
            combine_into(mixed, self.rule, self._inbox(p.like(own), arrivals, slots))
        else:
            mixed = _weighted_mean(own, arrivals)
        if plus is not None:
            mixed.add_(rows_of(plus.params.matrix, rows), alpha=plus.factor)
        put_rows(out, rows, mixed)

    def _inbox(self, own: Params, arrivals: _Arrivals, slots: int) -> Inbox:
        """Return the receivers' inbox after the attack."""
        import torch

        deliveries, pool, places, number = arrivals
        filled = np.arange(slots) < np.array([[len(some)] for some in deliveries.values()])
        distinct, rows = np.unique(np.array(places, dtype=np.int64), return_inverse=True)
        senders = np.full(filled.shape, NOBODY)
        senders[filled] = [one.sender for some in deliveries.values() for one in some]
        weights = np.zeros(filled.shape)
        weights[filled] = [weight for some in deliveries.values() for weight in _weights(some)]
        in_pool = np.indices(filled.shape)[0]
        in_pool[filled] = own.rows + rows
        vectors = torch.cat([own.matrix, rows_of(pool, distinct)])
        inbox = Inbox(vectors, np.array([*deliveries]), senders, in_pool, weights, self.step, number)
        return screened_vectors(inbox, self.forgery, own)


def _weights(deliveries: Sequence[Delivery]) -> list[float]:
    """Return the messages' weights. Those from several graphs may exceed 1 in total, and are then normalised."""
    weights = [one.weight for one in deliveries]
    total = sum(weights)
    return [weight / total for weight in weights] if total > 1 else weights


def _weighted_mean(own: Tensor, arrivals: _Arrivals) -> Tensor:
    """Return each row's weighted sum of itself and its messages. It reads the pool in place, and no other row of it."""
    from torch.nn.functional import embedding_bag

    weights = [*map(_weights, arrivals.deliveries.values())]
    starts = [0, *accumulate(map(len, weights))][:-1]
    own_weights = [1 - sum(some) for some in weights]
    indices = to_device(np.array(arrivals.places + starts), own.device)
    factors = to_device(np.array([*chain(*weights), *own_weights]), own.device, own.dtype)
    count = len(arrivals.places)
    total = embedding_bag(
        indices[:count], arrivals.pool, indices[count:], mode="sum", per_sample_weights=factors[:count]
    )
    return total.addcmul_(own, factors[count:, None])


def _add_up_by_rows(out: Tensor, rows: np.ndarray, own: Tensor, plus: Scaled | None, arrivals: _Arrivals) -> None:
    """Write the same sums into the `rows` of `out`, on the CPU. It copies no vector, and NumPy's calls are cheap."""
    pool = arrivals.pool.numpy()
    own_rows = own.detach().numpy()
    updates = own_rows if plus is None else plus.params.matrix.numpy()
    places = iter(arrivals.places)
    sums = []
    for row, deliveries in zip(rows.tolist(), arrivals.deliveries.values(), strict=True):
        weights = _weights(deliveries)
        terms = [(own_rows[row], 1 - sum(weights))]
        terms += [(pool[next(places)], weight) for weight in weights]
        if plus is not None:
            terms.append((updates[row], plus.factor))
        sums.append((row, terms))
    results = out.numpy()

    def columns(start: int, stop: int) -> None:
        with np.errstate(all="ignore"):  # a run that diverges is told so by its loss
            for low in range(start, stop, COLUMNS):
                part = slice(low, min(stop, low + COLUMNS))
                product = np.empty_like(results[0, part])
                for row, ((first, own_weight), *others) in sums:
                    total = np.multiply(first[part], own_weight, out=results[row, part])
                    for vector, weight in others:
                        total += np.multiply(vector[part], weight, out=product)

    if out.shape[1] > COLUMNS:
        over_parts(columns, out.shape[1])
    else:
        columns(0, out.shape[1])
