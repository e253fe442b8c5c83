"""The clock of synchronous steps: the second at which each node has computed its step and heard its neighbours.

A node is ready at r, and has computed at done = r + c. It sends a message then, or at r if the message holds nothing of
this step's gradient. Its messages share its upload equally, and those that it hears share its download:

    arrival(j to i) = sent(j) + latency(j, i) + max(bytes out(j) / upload(j), bytes in(i) / download(i))
    next r(i) = max(done(i), the last arrival at i)

A message also waits while earlier ones occupy the upload or the download, so that no link carries more than its rate.
This needs no queue of events, and costs O(edges) a step.

>>> from topologies import Topology
>>> from topologies.networks import Custom
>>> speeds = Custom(step_time="0.6 s", bandwidth="1 MB/s").speeds(16)
>>> round(seconds_a_step(speeds, Topology("ring", 16).matrix(), size=1e6), 9)
2.6
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal, NamedTuple, Protocol

import numpy as np

from topologies.arguments import KnobError
from topologies.matrices import Identity, Mean, MixingMatrix, Permutation
from topologies.randomness import generator

Loads = Sequence[tuple[MixingMatrix, float]]

COLLECTIVES = ("multi_hop", "direct")
BLOCK = 64  # steps whose times are drawn together
SETTLED = 1024  # steps over which `seconds_a_step` averages, after as many in which delays spread
MISSING = -1.0  # a link without a value; not NaN, since speeds are compared for equality


class MissingLink(KnobError):
    """A message would travel on a link whose latency or bandwidth is not known."""


@dataclass(frozen=True, eq=False)
class Speeds:
    """The numbers of a network, in seconds and in bytes a second.

    Args:
        step_time: The mean time of each node's step (n,).
        upload: Each node's rate of sending (n,).
        download: Each node's rate of receiving (n,).
        latency: The time for one way; one number, or [from, to] (n, n).
        link_bandwidth: The largest rate on a link; one number, or [from, to] (n, n).
        spread: The sigma of a lognormal factor with mean 1 on each step time.
        seed: The seed of these factors.
        collective: The all-reduce algorithm, `multi_hop` or `direct`.
        gaps: In the matrices `latency` and `link_bandwidth`, -1 marks a link whose value is unknown. For error
            messages, `gaps` has one tuple per matrix with such links: the field's name, a text that names the matrix's
            file, and the nodes' names.
        latency_spread: The sigma of a lognormal factor with mean 1 on each message's latency.
        per_gradient: True if `step_time` is that of one gradient of 32 examples, and grows with a step's work.
    """

    step_time: np.ndarray
    upload: np.ndarray
    download: np.ndarray
    latency: float | np.ndarray = 0.0
    link_bandwidth: float | np.ndarray = np.inf
    spread: float = 0.0
    seed: int = 0
    collective: str = "multi_hop"
    gaps: tuple[tuple[str, str, Sequence[str]], ...] = field(default=(), repr=False, compare=False)
    latency_spread: float = 0.0
    per_gradient: bool = False

    @property
    def n(self) -> int:
        return len(self.step_time)

    def check_links(self, sources: Sequence[int] | np.ndarray, targets: Sequence[int] | np.ndarray) -> None:
        """Raise MissingLink if one of these links has no value."""
        for knob, where, names in self.gaps:
            for k in np.flatnonzero(getattr(self, knob)[sources, targets] == MISSING).tolist():
                got = f"no valid value from node {names[sources[k]]} to node {names[targets[k]]}{where}"
                wanted = "one for each link that gossip or an all-reduce uses, or network.gaps=median or slowest"
                raise MissingLink(f"network.{knob}", f"got {got}; expected {wanted}")

    def step_times(self, block: int) -> np.ndarray:
        """Return the times (BLOCK, n) of the steps from block * BLOCK on. They depend on no earlier draw."""
        if not self.spread:
            return np.broadcast_to(self.step_time, (BLOCK, self.n))
        factors = generator(self.seed, "step times", block).lognormal(
            -(self.spread**2) / 2, self.spread, (BLOCK, self.n)
        )
        return self.step_time * factors

    def latency_factors(self, messages: int, *key: int) -> np.ndarray:
        """Return the random factors (messages,) on latencies. They depend on the seed and the `key` alone."""
        sigma = self.latency_spread
        return generator(self.seed, "latencies", *key).lognormal(-(sigma**2) / 2, sigma, messages)

    def added_wait(self, latency: float | np.ndarray, messages: int) -> float:
        """Return the expected seconds by which random latencies delay the last of so many messages.

        `latency` is the mean latency of all of them, or of each (messages,).
        """
        longest = float(np.max(latency))
        if not (self.latency_spread and longest):
            return 0.0
        from scipy.special import log_ndtr

        # The logarithm of the slowest has the product of the messages' distribution functions. Similar ones are merged.
        each = np.broadcast_to(latency, messages)
        offsets, counts = np.unique(np.log(each[each > 0] / longest).round(2), return_counts=True)
        sigma = self.latency_spread
        z = np.linspace(-8, 12, 2001)
        below = np.exp(counts @ log_ndtr(z - offsets[:, None] / sigma))
        factors = np.exp(sigma * (z[1:] + z[:-1]) / 2 - sigma**2 / 2)
        return longest * float(np.diff(below) @ factors - 1)


class Transfer(Protocol):
    """Messages that travel together.

    `arrivals(start)` takes the seconds (n,) at which the nodes start to send, and returns those at which each has heard
    all, -inf if it hears nothing. `sending` and `receiving` (n,) are the seconds for which they occupy the links.
    """

    sending: np.ndarray
    receiving: np.ndarray

    def arrivals(self, start: np.ndarray) -> np.ndarray: ...


class AlongEdges:
    """Messages from node to node: for each pair of `loads`, one of so many bytes on each edge of the matrix."""

    def __init__(self, speeds: Speeds, loads: Loads, present: np.ndarray | None = None) -> None:
        edges = [edges_of(w, present) for w, _ in loads]
        self.sources, self.targets = (np.concatenate(ends) for ends in zip(*edges, strict=True))
        sizes = np.repeat([float(size) for _, size in loads], [len(sources) for sources, _ in edges])
        self.sending = np.bincount(self.sources, sizes, speeds.n) / speeds.upload
        self.receiving = np.bincount(self.targets, sizes, speeds.n) / speeds.download
        shared = np.maximum(self.sending[self.sources], self.receiving[self.targets])
        alone = sizes / _on(speeds, speeds.link_bandwidth, self.sources, self.targets)
        self.latency = _on(speeds, speeds.latency, self.sources, self.targets)
        self.seconds = self.latency + np.maximum(shared, alone)

    def with_jitter(self, speeds: Speeds, *key: int) -> AlongEdges:
        """Return the transfer with a random factor on each message's latency."""
        drawn = copy(self)
        drawn.seconds = self.seconds + self.latency * (speeds.latency_factors(len(self.sources), *key) - 1)
        return drawn

    def arrivals(self, start: np.ndarray) -> np.ndarray:
        last = np.full(len(start), -np.inf)
        np.maximum.at(last, self.targets, start[self.sources] + self.seconds)
        return last


class AllToAll:
    """`AlongEdges` on the complete graph with equal links, in O(n) instead of O(n^2)."""

    def __init__(self, speeds: Speeds, size: float, present: np.ndarray) -> None:
        self.present, each = present, (present.sum() - 1) * size * present
        self.sending, self.receiving = each / speeds.upload, each / speeds.download
        self.latency, self.alone = speeds.latency, size / speeds.link_bandwidth

    def arrivals(self, start: np.ndarray) -> np.ndarray:
        start = np.where(self.present, start, -np.inf)
        by_receiver = _latest_other(start) + np.maximum(self.receiving, self.alone)
        last = self.latency + np.maximum(_latest_other(start + self.sending), by_receiver)
        return np.where(self.present, last, -np.inf)


class AllReduce:
    """The mean of one vector over the nodes `among`: all wait for the last one, and then take the faster way."""

    def __init__(self, speeds: Speeds, size: float, among: np.ndarray) -> None:
        self.among, self.seconds = among, min(all_reduce_seconds(speeds, size, among).values())
        self.sending = self.receiving = np.zeros(speeds.n)
        self.sending[among] = self.seconds

    def arrivals(self, start: np.ndarray) -> np.ndarray:
        last = np.full(len(start), -np.inf)
        last[self.among] = start[self.among].max(initial=-np.inf) + self.seconds
        return last


def all_reduce_seconds(speeds: Speeds, size: float, among: np.ndarray) -> dict[str, float]:
    """Return the seconds of an all-reduce of `size` bytes over m nodes, by each algorithm of `speeds.collective`.

    Each node sends and receives 2 (m - 1) / m of the vector, at the rate of the slowest. The ring takes 2 (m - 1)
    rounds between neighbours in the nodes' order. Halving and doubling takes 2 ceil(log2 m), at the distances 1, 2, 4
    and so on. The direct all-reduce takes 2, as Hivemind's `AllReduceRunner`: all nodes send slice i to node i, which
    sends the slice's mean back. With random latencies, each round takes the expected latency of its slowest message.
    """
    if (m := len(among)) < 2:
        return {"ring": 0.0, "halving_doubling": 0.0}
    slowest = min(speeds.upload[among].min(), speeds.download[among].min())
    by_link = np.ndim(speeds.latency) or np.ndim(speeds.link_bandwidth)
    if speeds.collective == "direct":
        # A node's m - 1 slices share its bandwidth, but each has a link to itself. Of equal links one pair will do.
        pairs = [among[ends] for ends in np.nonzero(~np.eye(m if by_link else 2, dtype=bool))]
        rate = np.minimum(slowest / (m - 1), _on(speeds, speeds.link_bandwidth, *pairs))
        latency = _on(speeds, speeds.latency, *pairs)
        return {"direct": 2 * (float(np.max(latency + size / m / rate)) + speeds.added_wait(latency, m * (m - 1)))}

    def seconds(distances: Sequence[int], times: int) -> float:
        partners = [np.roll(among, -distance) if by_link else among for distance in distances]
        latencies = [_on(speeds, speeds.latency, among, to) for to in partners]
        waiting = sum(float(np.max(one)) + speeds.added_wait(one, m) for one in latencies) * times
        rate = min(slowest, *(np.min(_on(speeds, speeds.link_bandwidth, among, to)) for to in partners))
        return float(2 * waiting + 2 * (m - 1) / m * size / rate)

    doubling = [2**k for k in range((m - 1).bit_length())]
    return {"ring": seconds([1], m - 1), "halving_doubling": seconds(doubling, 1)}


def transfer_of(speeds: Speeds, loads: Loads, present: np.ndarray | None = None) -> Transfer:
    """Return the transfer of one message of so many bytes on each edge of each matrix, among the nodes `present`."""
    equal_links = np.ndim(speeds.latency) == np.ndim(speeds.link_bandwidth) == 0 and not speeds.latency_spread
    if equal_links and speeds.n > 1 and all(isinstance(w, Mean) for w, _ in loads):
        return AllToAll(speeds, sum(size for _, size in loads), np.ones(speeds.n, bool) if present is None else present)
    return AlongEdges(speeds, loads, present)


class Stage(NamedTuple):
    """A transfer in its step.

    Args:
        transfer: The messages.
        when: "before" if the nodes compute once it has arrived, "beside" if it travels while they compute, "after" if
            it holds what they have computed. Each of these waits for the earlier ones of its own kind.
        early: For one beside the computing, the number of steps by which it leaves before this step begins.
    """

    transfer: Transfer
    when: Literal["before", "beside", "after"] = "after"
    early: int = 0


class Clock:
    """The seconds of n nodes, step by step. `ready` (n,) are those at which each has ended `steps` steps.

    No transfer may leave more than `earliest` steps early.
    """

    def __init__(self, speeds: Speeds, earliest: int = 0) -> None:
        self.speeds, self.steps = speeds, 0
        self.ready, self._upload_free, self._download_free = (np.zeros(speeds.n) for _ in range(3))
        self._starts: deque[np.ndarray] = deque(maxlen=earliest + 1)  # of the latest steps' computing
        self._times = speeds.step_times(0)

    def advance(self, stages: Sequence[Stage], present: np.ndarray | None = None, gradients: float = 1) -> float:
        """Take one step, and return the second at which the last node has ended it.

        Args:
            stages: The step's transfers, in order. None of them touches an absent node.
            present: True for the nodes that take part (n,); None if all do.
            gradients: The gradients of each node in this step. They count only if the speeds are `per_gradient`.
        """
        if self.steps and self.steps % BLOCK == 0:
            self._times = self.speeds.step_times(self.steps // BLOCK)
        computing = self._times[self.steps % BLOCK]
        if self.speeds.per_gradient:
            computing = computing * gradients
        if self.speeds.latency_spread:
            stages = [self._with_jitter(stage, number) for number, stage in enumerate(stages)]
        start = self._after(self.ready, [one for one in stages if one.when == "before"])
        self._starts.append(start)
        beside = [one for one in stages if one.when == "beside"]
        early = min(self.steps, beside[0].early) if beside else 0
        heard = self._after(self._starts[-1 - early], beside)
        ready = np.maximum(heard, self._after(start + computing, [one for one in stages if one.when == "after"]))
        if present is not None and not present.all():
            # Time passes for an absent node too. If it kept its own second, it would come back in the others' past, and
            # compute for free. The median moves it neither to a straggler's second nor to that of a lone fast node.
            others = ready[present] if present.any() else ready
            middle = np.partition(others, (len(others) - 1) // 2)[(len(others) - 1) // 2]
            ready = np.where(present, ready, np.maximum(self.ready, middle))
        self.ready, self.steps = ready, self.steps + 1
        return float(ready.max())

    def _with_jitter(self, stage: Stage, number: int) -> Stage:
        if not isinstance(stage.transfer, AlongEdges):
            return stage
        return stage._replace(transfer=stage.transfer.with_jitter(self.speeds, self.steps, number))

    def _after(self, now: np.ndarray, stages: Sequence[Stage]) -> np.ndarray:
        """Return the seconds (n,) at which the nodes have all of these transfers, which they begin `now`."""
        for transfer, _, _ in stages:
            start = np.maximum(now, self._upload_free)
            self._upload_free = np.where(transfer.sending > 0, start + transfer.sending, self._upload_free)
            arrival, busy = transfer.arrivals(start), transfer.receiving > 0
            arrival = np.where(busy, np.maximum(arrival, self._download_free + transfer.receiving), arrival)
            self._download_free = np.where(busy, arrival, self._download_free)
            now = np.maximum(now, arrival)
        return now


def seconds_a_step(
    speeds: Speeds, w: MixingMatrix | list[MixingMatrix] | None, size: float, overlap: bool = False
) -> float:
    """Return the mean seconds of a step in a long run that sends `size` bytes on each edge of W in every step.

    The matrices of a list take turns. Without W it is an all-reduce. With `overlap` the messages travel while the nodes
    compute.
    """
    turns = [] if w is None else w if isinstance(w, list) else [w]
    transfers = [transfer_of(speeds, [(one, size)]) for one in turns] or [AllReduce(speeds, size, np.arange(speeds.n))]
    clock, stages = Clock(speeds), [[Stage(one, "beside" if overlap else "after")] for one in transfers]
    steps = -(-SETTLED // len(stages)) * len(stages)  # whole periods
    seconds = [clock.advance(stages[step % len(stages)]) for step in range(2 * steps)]
    return (seconds[-1] - seconds[steps - 1]) / steps


def edges_of(w: MixingMatrix, present: np.ndarray | None = None) -> tuple[np.ndarray, np.ndarray]:
    """Return the sender and the receiver of each of W's messages (messages,) between nodes that are `present` (n,)."""
    sources, targets = _edges(w)
    if present is None:
        return sources, targets
    sent = present[sources] & present[targets]
    return sources[sent], targets[sent]


def messages_among(w: MixingMatrix, present: np.ndarray | None) -> int:
    """Return the number of these messages."""
    if present is None:
        return w.messages
    return Mean(int(present.sum())).messages if isinstance(w, Mean) else len(edges_of(w, present)[0])


@lru_cache(16)
def _edges(w: MixingMatrix) -> tuple[np.ndarray, np.ndarray]:
    if isinstance(w, Identity) or (isinstance(w, Permutation) and w.self_weight == 1):
        return np.zeros(0, np.int64), np.zeros(0, np.int64)
    if isinstance(w, Permutation):
        sources, targets, sent = w.partner, np.arange(w.n), np.True_
    else:
        csr = w.sparse()
        sources, targets, sent = csr.indices, np.repeat(np.arange(w.n), np.diff(csr.indptr)), csr.data != 0
    sent = sent & (sources != targets)
    return sources[sent].astype(np.int64), targets[sent]


def _on(speeds: Speeds, by_link: float | np.ndarray, sources: np.ndarray, targets: np.ndarray) -> float | np.ndarray:
    speeds.check_links(sources, targets)
    return by_link[sources, targets] if isinstance(by_link, np.ndarray) else by_link


def _latest_other(seconds: np.ndarray) -> np.ndarray:
    """Return for each node the largest value among the others."""
    second, first = np.partition(seconds, -2)[-2:]
    return np.where(seconds == first, second, first)
