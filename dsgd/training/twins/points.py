"""The points around a twin at which it takes gradients, so that it follows average-direction SAM.

Zhu et al. 2023, arXiv 2306.02913, theorem 1: the mean model of D-SGD follows E grad L(w + e), where e has the mean 0
and the covariance Xi of the replicas.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels import arithmetic
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, as_rows, finite
from dsgd.ensemble.perturbations import Cloud, Noise
from dsgd.ensemble.rng import Key, normal
from dsgd.ensemble.state import Memory, When
from dsgd.ensemble.transfers import to_device
from dsgd.gossip import Communicator, Distributed
from dsgd.gradients import Estimate, Gradient, Plain, WeightDiversity
from dsgd.gradients.estimates import checked_estimate
from dsgd.gradients.gradient import expected
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor

Offsets = tuple[int, Iterable["Tensor"]]  # their number, and each as (rows, d) or (1, d)


def rotation_of_replicas(n: int, seed: int, *path: Key) -> Tensor:
    """Return a keyed orthogonal matrix Q (n, n) in float64, uniform among those with Q 1 = 1.

    Deviations delta (n, d) and Q delta then have the same mean and the same covariance.
    """
    import torch

    block = torch.eye(n, dtype=torch.float64)
    if n == 1:
        return block
    q, r = torch.linalg.qr(normal((n - 1, n - 1), seed, *path))
    block[1:, 1:] = q * r.diagonal().sign()
    # The reflection along v swaps the first axis, which the block leaves alone, with the direction of 1.
    v = block[0] - 1 / math.sqrt(n)
    v /= v.norm()
    block -= 2 * torch.outer(v, v @ block)
    return block - 2 * torch.outer(block @ v, v)


def rotated_deviations(run: Run, communicator: Communicator, replicas: Params, *path: Key) -> Params:
    """Return this worker's rows of Q delta. delta are the deviations of all `replicas` from their mean."""
    # Workers rotate a slice of the columns of all replicas each, which is as large as their own rows.
    workers = communicator if isinstance(communicator, Distributed) else None
    rows = workers.to_columns(replicas.matrix) if workers else communicator.gather(replicas).matrix
    own = list(range(run.n) if workers else communicator.rows)
    q = to_device(rotation_of_replicas(run.n, run.seed, *path)[own], rows.device, rows.dtype)
    if run.not_finite == "quarantine":  # the n points get the covariance of the replicas that are left
        sound = communicator.gather(as_rows(finite(replicas)))["rows"]
        rows = rows[sound]
        q = q[:, sound] * math.sqrt(run.n / max(1, len(rows)))
    with arithmetic.unrounded_products():
        rows = q @ (rows - rows.mean(dim=0, keepdim=True))
    return replicas.like(workers.to_rows(rows, workers.blocks, replicas.matrix.shape[1]) if workers else rows)


def gaussian_offsets(twin: WeightDiversity, objective: Objective, p: Params, noise: Noise, at: When) -> Offsets:
    """Return the offsets from p at which `twin` would take gradients; none while it has no spread."""
    gaussian = twin.source.gaussian(objective, p, noise, at)
    if gaussian is None:
        return 0, ()
    if not twin.samples and isinstance(gaussian, Cloud):
        return 2 * len(gaussian.axes), gaussian.cubature_offsets()

    def pairs() -> Iterator[Tensor]:
        for k in range(twin.samples):
            z = to_device(noise.coefficients(gaussian.size, "diversity", k), p.matrix.device, p.matrix.dtype)
            offset = gaussian.offsets(z)
            yield offset
            yield -offset

    return 2 * twin.samples, pairs()


@dataclass(frozen=True)
class Around:
    """A gradient method: the mean of another `method`'s gradients at `offsets` from the parameters."""

    method: Gradient
    offsets: Callable[[Objective, Params, Noise], Offsets]

    def init(self, p: Params) -> Memory:
        return self.method.init(p)

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        count, offsets = self.offsets(objective, p, noise)
        if not count:
            return checked_estimate(self.method, self.method.estimate(objective, p, noise, memory, at), p)
        points = (p.like(p.matrix + offset) for offset in offsets)
        if type(self.method) is Plain:
            return Estimate(*expected(objective, p, points, 1 / count), memory)
        each = (
            checked_estimate(self.method, self.method.estimate(objective, point, noise, memory, at), point)
            for point in points
        )
        first = next(each)
        loss, grads = first.loss, first.grads
        for found in each:
            loss, grads = loss + found.loss, grads + found.grads
        # Memories such as masks and counters have no mean, so the method goes on from its first point.
        return Estimate(loss / count, grads * (1 / count), first.memory)
