"""The step of `choco` with signs or sparse messages, for a large ensemble in one matrix on the CPU.

It takes two passes over memory. In the first each replica steps and makes its message, while its row is in the cache.
In the second it adds the messages that it hears. `Choco.advance` is the judge, from which it differs by rounding.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import numpy as np
from scipy.sparse import eye_array

from dsgd.algorithms import Choco, Step
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import State
from dsgd.ensemble.threads import over_parts
from dsgd.gossip.channel import Channel, Sent, size_of
from dsgd.gossip.compression import QuantizedTopK, RandomK, Sign, TopK
from dsgd.gossip.compression.blocks import blocks_of, few_rows
from dsgd.gossip.compression.numba_loops import compiled_loop, hear_signs, hear_sparse, tell_signs
from dsgd.gossip.compression.packing import bytes_of
from dsgd.gossip.compression.sparsifiers import compress_values
from topologies import MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor


def is_quick_choco(algorithm: object) -> bool:
    """True for `choco` itself with a compressor that this step knows."""
    return type(algorithm) is Choco and type(algorithm.compressor) in (Sign, TopK, QuantizedTopK, RandomK)


def quick_choco(choco: Choco, state: State, step: Step, channel: Channel[Any], spend: bool) -> State:
    """Take the step. With `spend` it writes over the algorithm's memory in `state`."""
    if not step.gossips or (choco.order == "consensus" and step.at.step == 0):
        return choco.advance(state, step)
    state, grads = step.estimate(state)
    state, update = step.update(state, grads)
    w = state.params
    known, pull = (state.recall(name).matrix for name in ("known", "pull"))
    if not spend:
        known, pull = (new_matrix(w.rows, one).copy_(one) for one in (known, pull))
    v = new_matrix(w.rows, w.matrix) if update.out is None else update.out
    first = _FirstPass(w, update, v, known, told=v if choco.order == "adapt_then_combine" else w.matrix)
    hear, messages, size = (_signs if type(choco.compressor) is Sign else _sparse)(choco.compressor, first, step)
    kind = v.numpy().dtype.type
    laplacian = _minus_identity(channel.w, channel.plan.share, v.numpy().dtype)
    arrays = (*laplacian, *messages, pull.numpy(), v.numpy(), kind(choco.gamma_for(w.layout)))
    loop = compiled_loop(hear)
    over_parts(lambda start, stop: loop(*arrays, start, stop), w.rows)
    channel.sent.append(Sent(size, "gossip", [1] * w.rows, dense=size_of(w)))
    return state.keep(known=w.like(known), pull=w.like(pull)).at(w.like(v))


@dataclass(frozen=True)
class _FirstPass:
    """Writes v = w + update. The messages are about `told` - `known`."""

    w: Params
    update: Scaled
    v: Tensor
    known: Tensor
    told: Tensor

    def take(self, tell: Callable[[slice], None]) -> None:
        """Write `v` a few rows at a time, and let `tell` make their messages."""
        import torch

        chunks, added = few_rows(self.v), self.update.params.matrix

        def work(start: int, stop: int) -> None:
            for rows in chunks[start:stop]:
                torch.add(self.w.matrix[rows], added[rows], alpha=self.update.factor, out=self.v[rows])
                tell(rows)

        over_parts(work, len(chunks))


Messages = tuple[Callable[..., None], tuple[np.ndarray, ...], int]  # the loop that hears them, its arrays, their size


def _signs(sign: Any, first: _FirstPass, step: Step) -> Messages:
    import torch

    blocks, (n, d) = blocks_of(first.w, sign.per_tensor, sign.block), first.v.shape
    edges = np.concatenate([*(np.arange(one.start, one.stop, one.length) for one in blocks), [d]])
    signs, scales = torch.empty(n, d, dtype=torch.int8).numpy(), first.v.new_empty(n, len(edges) - 1).numpy()
    told, known, loop = first.told.numpy(), first.known.numpy(), compiled_loop(tell_signs)
    first.take(lambda rows: loop(told[rows], known[rows], edges, signs[rows], scales[rows]))
    return hear_signs, (edges, signs, scales), (d + 7) // 8 + scales[0].nbytes


def _sparse(compressor: Any, first: _FirstPass, step: Step) -> Messages:
    import torch

    made: dict[int, tuple[Tensor, Tensor, int]] = {}

    def tell(rows: slice) -> None:
        news, senders = first.told[rows] - first.known[rows], step.rows[rows]
        selection = compressor.select(first.w.like(news), Noise(step.at.step, senders))
        own = selection.columns(senders)
        made[rows.start] = own, news.gather(1, own), sum(map(bytes_of, selection.places))

    first.take(tell)
    ordered = [made[start] for start in sorted(made)]
    columns, numbers = torch.cat([one[0] for one in ordered]), torch.cat([one[1] for one in ordered])
    values = compress_values(compressor.values, numbers, Noise(step.at.step, step.rows))
    first.known.scatter_add_(1, columns, values.matrix)
    return hear_sparse, (columns.numpy(), values.matrix.numpy()), made[0][2] + values.size


@lru_cache(2)
def _minus_identity(w: MixingMatrix, share: float, dtype: np.dtype[Any]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the CSR arrays of share (W - I)."""
    csr = (w.sparse() - eye_array(w.n)).tocsr()
    return csr.indptr.astype(np.int64), csr.indices.astype(np.int64), (share * csr.data).astype(dtype)
