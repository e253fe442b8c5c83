"""The step of `push_sum` for a large ensemble in one matrix on the CPU, in one pass over memory.

`PushSum.pushed` is the judge, from which it differs by rounding.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import numpy as np

from dsgd.algorithms import PushSum, Step
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.compiled import compiled
from dsgd.ensemble.params import as_rows
from dsgd.ensemble.state import State
from dsgd.ensemble.threads import over_parts
from dsgd.gossip.channel import Channel, Sent, size_of
from dsgd.gossip.links.one_way import Leaky
from dsgd.gossip.mixing import neighbours

IN_CACHE = 2**17  # numbers of the n sums at a time


def quick_push_sum(algorithm: PushSum, state: State, step: Step, channel: Channel[Any]) -> State:
    """Take the step, whose gossip is one round by a sparse W."""
    import torch

    if isinstance(channel.w, Leaky) or channel.plan.share != 1:
        return algorithm.advance(state, step)
    state, grads = step.estimate(state)
    state, update = step.update(state, grads)
    z, mass = state.params, state.memory["algorithm"]["mass"]
    w, before = neighbours(channel.w), mass.numpy()[:, 0]
    rows = np.repeat(np.arange(w.n), np.diff(w.starts))
    if not channel.w.sparse().diagonal().all():  # the loop has no place for what a replica keeps
        return algorithm.pushed(state, update, step)
    # Who sends nothing has the column of the identity.
    shares = np.where(before[w.sources] >= algorithm.least_to_send, w.weights, rows == w.sources)
    after = np.bincount(rows, shares * before[w.sources])
    out = new_matrix(w.n, z.matrix) if update.out is None else update.out
    kind, loop, columns = out.numpy().dtype.type, _compiled(), max(64, IN_CACHE // w.n)
    numbers = (shares / after[rows]).astype(kind), before.astype(kind), kind(update.factor)
    arrays = z.matrix.numpy(), update.params.matrix.numpy(), out.numpy()
    over_parts(lambda start, stop: loop(w.starts, w.sources, *numbers, *arrays, start, stop, columns), z.layout.d)
    channel.sent += [Sent(size_of(one), "gossip", [1] * w.n) for one in (z, as_rows(mass))]
    memory = {**state.memory["algorithm"], "mass": torch.from_numpy(after[:, None])}
    return state.remember("algorithm", memory).at(z.like(out))


@cache
def _compiled() -> Callable[..., None]:
    return compiled(push_columns)


def push_columns(
    starts: np.ndarray,
    sources: np.ndarray,
    weights: np.ndarray,
    mass: np.ndarray,
    factor: float,
    z: np.ndarray,
    update: np.ndarray,
    out: np.ndarray,
    first: int,
    stop: int,
    columns: int,
) -> None:
    """Write out = W (mass z + factor update) in the columns from `first` to `stop`; `out` may be `update`.

    W is given by its CSR arrays, and has no empty row. The sums of `columns` at a time stay in the cache.
    """
    sums = np.empty((len(z), columns), z.dtype)
    for low in range(first, stop, columns):
        high = min(stop, low + columns)
        width = high - low
        for i in range(len(z)):
            to, a, g, u = sums[i], z[i, low:high], update[i, low:high], mass[i]
            for k in range(width):
                to[k] = u * a[k] + factor * g[k]
        for i in range(len(z)):
            to, e, end = out[i, low:high], starts[i], starts[i + 1]
            a, u = sums[sources[e]], weights[e]
            if (end - e) % 2:
                for k in range(width):
                    to[k] = u * a[k]
                e += 1
            else:
                b, v = sums[sources[e + 1]], weights[e + 1]
                for k in range(width):
                    to[k] = u * a[k] + v * b[k]
                e += 2
            for pair in range(e, end, 2):
                a, b, u, v = sums[sources[pair]], sums[sources[pair + 1]], weights[pair], weights[pair + 1]
                for k in range(width):
                    to[k] += u * a[k] + v * b[k]
