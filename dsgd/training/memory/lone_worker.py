"""One worker of many that runs without its peers, to count its memory and the bytes that it sends.

It allocates the real message buffers, on its device as with NCCL. What it receives are its own numbers with noise:
the replicas must seem to differ, or the metrics would skip their work. The results have no meaning.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.params import Params
from dsgd.ensemble.state import World
from dsgd.gossip import Distributed
from dsgd.gossip.distributed.communicator import Wait
from dsgd.gossip.distributed.messages import Message
from dsgd.metrics import Metric, Snapshot
from dsgd.metrics.peers import Peers, by_workers
from dsgd.training.evaluation.measuring import own_snapshot, whole_snapshot
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation
from topologies import Mean, blocks
from topologies.schedules import gossips

if TYPE_CHECKING:
    import torch
    from torch import Tensor

NOISE = 0.02  # relative
LONG = 100  # numbers; a shorter sum may be a count or a flag, and stays exact


@dataclass
class Unconnected:
    """A transport that only adds up the bytes `sent`. A sum over all workers counts as a ring all-reduce."""

    me: int
    size: int
    device: torch.device
    mates: Mapping[int, int] = field(default_factory=dict)
    sent: float = 0

    def exchange(
        self, number: int, outgoing: Mapping[int, Tensor], incoming: Mapping[int, Tensor]
    ) -> tuple[dict[int, Wait], dict[int, Wait]]:
        self.sent += sum(buffer.nbytes for buffer in outgoing.values())
        return dict.fromkeys(incoming, lambda seconds: True), {}

    def total(self, tensor: Tensor) -> None:
        self.sent += 2 * tensor.nbytes * (self.size - 1) / self.size
        if tensor.is_floating_point():
            tensor.mul_(self.size * (1 + NOISE * (tensor.numel() > LONG)))

    def await_leader(self) -> None:
        """Return at once."""


class _Unchecked(Message):
    def check(self, number: int, sender: int) -> None:
        """Accept the header, which no peer has written."""


class LoneWorker(Distributed):
    """The communicator of the busiest of so many workers: it leads, has the most replicas, and the most neighbours."""

    transport: Unconnected

    def __init__(self, run: Run, workers: int, device: torch.device) -> None:
        w = gossips(run.schedule, run.steps)[1](0)
        degrees = np.ones(run.n) if isinstance(w, Mean) else np.diff(w.sparse().indptr)
        held = sorted(blocks(run.schedule, workers), key=lambda block: (-len(block), -degrees[list(block)].sum()))
        super().__init__(held, Unconnected(0, workers, device))
        self._noise = np.random.default_rng(0)

    def collect(self, p: Params) -> Params:
        # The real messages have a fixed size, which a miniature would take for that of all replicas.
        return p.like(self._perturb(p.matrix[:1].cpu().repeat(self.n, 1)))

    def _message(self, count: int, like: Tensor) -> Message:
        # Only here is the dtype known: a transport sees bytes. An outgoing message is overwritten afterwards.
        message = _Unchecked(count, like, super()._message(count, like).carried)
        self._perturb(message.rows.copy_(like[:1]) if len(like) else message.rows.zero_())
        return message

    def _perturb(self, rows: Tensor) -> Tensor:
        if rows.is_floating_point():
            rows[::2, int(self._noise.integers(3)) :: 3].mul_(1 + NOISE * self._noise.standard_normal())
        return rows


class _AbsentPeers(Peers):
    """Peers that leave every decision, and the largest share of any work, to the lone worker."""

    def agreed(self, tensor: Tensor) -> Tensor:
        return tensor.clone()

    def all_equal(self, rows: Tensor, counted: Sequence[int] = (0,)) -> bool:
        return False

    def first(self, rows: Tensor) -> Tensor:
        return rows[:1].clone()

    def share(self, parts: range) -> range:
        return parts[:: self.size]


def snapshot_for(metric: Metric, simulation: Simulation, world: World) -> Snapshot:
    """Return the snapshot that a metric gets in a lone worker, or in a process with all replicas."""
    if by_workers(metric) and (own := own_snapshot(simulation, world, range(simulation.run.n))):
        return replace(own, peers=_AbsentPeers(**vars(own.peers)))
    whole = whole_snapshot(simulation, world)
    assert whole is not None
    return whole
