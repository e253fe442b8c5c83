"""Let replicas choose the neighbours from which they receive, and name the chosen edges for the ledger."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING

import numpy as np
from scipy.sparse import csr_array, eye_array

from dsgd.ensemble.params import as_rows
from dsgd.ensemble.transfers import to_device
from dsgd.errors import InputError, KnobError
from dsgd.gossip.communicator import Communicator
from dsgd.gossip.links import Round
from topologies import Mean, MixingMatrix, Sparse

if TYPE_CHECKING:
    import torch
    from torch import Tensor

CHOSEN = "chosen:"  # begins the name of chosen edges
SKIP = 2**32 - 1  # a gap that leads to no edge; beyond 65,536 nodes the next edge can be further away than this


@dataclass(frozen=True, eq=False)
class Chosen(Sparse):
    """The edges that carry a message to the replicas that have asked for it. Those that `arrive` have W's weights."""

    arrive: Sparse

    @cached_property
    def name(self) -> str:
        """Return the gaps between the edges' numbers n * receiver + sender: 4 bytes, little-endian, zlib, base64."""
        receivers, senders = self.csr.nonzero()
        gaps = np.diff(receivers.astype(np.int64) * self.n + senders, prepend=0)
        skips, gaps = np.divmod(gaps, SKIP)
        gaps = np.insert(gaps, np.repeat(np.arange(len(gaps)), skips), SKIP)
        return CHOSEN + base64.b64encode(zlib.compress(gaps.astype("<u4").tobytes())).decode()

    @property
    def plain_mean(self) -> Sparse:
        """Return the mixing matrix that gives equal weights to a replica and the peers that it has heard."""
        members = csr_array(abs(self.arrive.csr) + eye_array(self.n))
        counts = np.diff(members.indptr)
        members.data = np.repeat(1 / counts, counts)
        return Sparse(members)


@lru_cache(8)  # the clock knows messages on the same edges by the same object
def chosen_edges(name: str, n: int) -> Sparse:
    """Return the edges that have this `Chosen.name`. Raise InputError if it is damaged."""
    try:
        packed = zlib.decompressobj().decompress(base64.b64decode(name.removeprefix(CHOSEN)), 4 * n * n)
        gaps = np.frombuffer(packed, "<u4")
        numbers = gaps.cumsum(dtype=np.int64)[gaps != SKIP]
        return Sparse(csr_array((np.ones(len(numbers)), np.divmod(numbers, n)), shape=(n, n)))
    except ValueError, zlib.error:
        raise InputError("got a damaged record of the chosen peers; expected it as dsgd wrote it") from None


@dataclass(frozen=True)
class PeerChoice:
    """The peers among which the replicas `nodes` choose in one step.

    Args:
        graph: The step's mixing matrix, as the schedule has it.
        round: What the links leave of it.
        nodes: The numbers of the rows that take the step here.
        communicator: Reaches all replicas.
        device: That of the rows.
    """

    graph: MixingMatrix
    round: Round
    nodes: Sequence[int]
    communicator: Communicator
    device: torch.device

    def candidates(self) -> Tensor:
        """Return the mask (rows, n) of each replica's neighbours that are present."""
        return to_device(self._reachable[list(self.nodes)], self.device)

    def edges(self, peers: Tensor) -> Chosen:
        """Return the edges of all replicas' choices. Every worker calls this, with the `peers` of its own rows."""
        n = self.graph.n
        receivers, senders = np.divmod(self._of_all(self._as_numbers(peers)), n)
        asked = receivers != senders
        if self.round.present is not None:
            asked &= self.round.present[receivers]
        strangers = np.flatnonzero(asked & (_entries(self.graph, receivers, senders) == 0))
        if len(strangers):
            node, peer = receivers[strangers[0]], senders[strangers[0]]
            got = f"got the peer {peer} for node {node}, which is not its neighbour in this step"
            wanted = "peers among step.candidates(), or topology=complete for a free choice"
            raise KnobError("algorithm", f"{got}; expected {wanted}")
        sent = asked & (_entries(self.round.attempted, receivers, senders) != 0)
        weights = _entries(self.round.w, receivers, senders) * sent
        return Chosen(_matrix(sent, receivers, senders, n), Sparse(_matrix(weights, receivers, senders, n)))

    @cached_property
    def _reachable(self) -> np.ndarray:
        mask: np.ndarray = self.round.attempted.toarray() != 0
        np.fill_diagonal(mask, False)
        return mask

    def _as_numbers(self, peers: Tensor) -> np.ndarray:
        """Return the ascending edge numbers n * receiver + sender of a mask (rows, n) or of node numbers (rows, k)."""
        import torch

        rows, n = len(self.nodes), self.graph.n
        wanted = f"a boolean mask ({rows}, {n}), or node numbers ({rows}, k) from 0 to {n - 1}"
        if not isinstance(peers, torch.Tensor):
            raise KnobError("algorithm", f"got peers of type {type(peers).__name__}; expected a tensor: {wanted}")
        is_mask = peers.dtype == torch.bool
        fits = peers.dim() == 2 and len(peers) == rows and not peers.is_floating_point()
        if not fits or (is_mask and peers.shape[1] != n):
            raise KnobError(
                "algorithm", f"got peers of {peers.dtype} and shape {tuple(peers.shape)}; expected {wanted}"
            )
        given: np.ndarray = peers.cpu().numpy()
        firsts = n * np.array(self.nodes, dtype=np.int64)
        if is_mask:
            places, senders = given.nonzero()
            return np.asarray(firsts[places] + senders)
        if n > 2 and given.shape[1] == n and given.max() == 1:
            raise KnobError("algorithm", f"got a mask of {peers.dtype} as peers; expected {wanted}")
        if len(outside := given[(given < 0) | (given >= n)]):
            raise KnobError("algorithm", f"got the peer {outside[0]}; expected {wanted}, the own number for nobody")
        return np.unique(firsts[:, None] + given.astype(np.int64))

    def _of_all(self, numbers: np.ndarray) -> np.ndarray:
        """Return the ascending edge numbers of all replicas, given those of the replicas here."""
        n = self.graph.n
        held = self.communicator.rows
        if len(held) == n:
            return numbers
        receivers, senders = np.divmod(numbers, n)
        counts = np.bincount(receivers, minlength=n)[list(held), None]
        all_counts = self._gather(counts)
        # Workers may name different numbers of peers, and must send rows of one length.
        slots = np.arange(all_counts.max(initial=1))
        table = np.zeros((len(held), len(slots)), dtype=np.int32)
        table[slots < counts] = senders
        all_numbers = n * np.arange(n)[:, None] + self._gather(table)
        return np.asarray(all_numbers[slots < all_counts])

    def _gather(self, rows: np.ndarray) -> np.ndarray:
        return self.communicator.gather(as_rows(to_device(rows, self.device))).matrix.cpu().numpy()


def _entries(w: MixingMatrix, receivers: np.ndarray, senders: np.ndarray) -> np.ndarray:
    """Return the entries of W on some edges, without building the complete graph."""
    if isinstance(w, Mean) or not len(receivers):
        return np.full(len(receivers), 1 / w.n)
    return np.asarray(w.sparse()[receivers, senders])


def _matrix(values: np.ndarray, receivers: np.ndarray, senders: np.ndarray, n: int) -> csr_array:
    """Return the matrix (n, n) with these values on ascending edges. It stores no zeros."""
    kept = values != 0
    starts = np.searchsorted(receivers[kept], np.arange(n + 1))
    return csr_array((values[kept].astype(np.float64), senders[kept], starts), shape=(n, n))
