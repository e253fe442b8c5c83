"""Gradients and losses at the replicas with their spread scaled, and around their mean, a few points at a time."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.perturbations import RANK_TOLERANCE, ROUNDINGS, Cubature, rotation
from dsgd.metrics.numerics.hessian import Grads, Hessian, Loss
from dsgd.metrics.numerics.spread import Spread
from dsgd.metrics.numerics.training_loss import Tick, silent
from dsgd.metrics.peers import ALONE, Peers, collective_property

if TYPE_CHECKING:
    from torch import Tensor

SHOT_NOISE_OCTAVES = (1.0, *(2.0**-k for k in range(3, 9)))

LocalGrads = Callable[["Tensor", slice], "Tensor"]  # points (k, d) and k replicas -> gradients (k, d) of their losses


@dataclass(frozen=True)
class Probe:
    """The replicas and the loss to compare, in float64. It holds `block` points at once, and no copy of the replicas.

    Args:
        rows: The replicas' parameters (n, d), of any floating type.
        loss: Maps the parameters (d,) of one replica to a scalar.
        kernels: Gradients (k, d) at points (k, d), if there is a faster way than differentiating `loss`.
        block: The number of points that are differentiated at once.
        pairs: The number of antithetic draws for a loss that is not smooth.
        seed: The seed of the draws.
        sampled: The scales for a loss that is not smooth, the first of them 1.
        parts: Functions whose sum is `loss`, if a product with the Hessian should take one at a time.
        some_local_grads: The gradients of a few replicas' own losses if these differ; `loss` is then their mean.
        tick: Is told of every gradient.
        peers: The workers that divide the points among them. `rows` are then those of this worker.
    """

    rows: Tensor
    loss: Loss
    kernels: Grads | None = None
    block: int = 32
    pairs: int = 256
    seed: int = 0
    sampled: tuple[float, ...] = SHOT_NOISE_OCTAVES
    parts: Sequence[Loss] = ()
    some_local_grads: LocalGrads | None = None
    tick: Tick = silent
    peers: Peers = ALONE

    @collective_property
    def spread(self) -> Spread:
        return Spread(self.rows, self.peers)

    @property
    def centre(self) -> Tensor:
        return self.spread.centre

    @property
    def trace_xi(self) -> float:
        return float(self.spread.gram.trace()) / self.spread.n

    @property
    def axes(self) -> Tensor:
        """Return the square root of Xi as a new matrix (rank, d)."""
        return self.spread.offsets(self.root)

    @collective_property
    def root(self) -> Tensor:
        """Return a square root of Xi as coefficients of the deviations, shape (rank, n).

        It is rotated randomly, so that no cubature point is a principal direction.
        """
        import torch

        n = self.spread.n
        # The signs of eigenvectors may differ between machines, whose column slices would then not match.
        values, vectors = map(self.peers.agreed, torch.linalg.eigh(self.spread.gram / n))
        rounding = max(RANK_TOLERANCE, ROUNDINGS * n * torch.finfo(values.dtype).eps)
        axes = vectors[:, values > rounding * values[-1].clamp(min=0)].T / math.sqrt(n)
        turned: Tensor = rotation(len(axes), self.seed, axes) @ axes
        return turned

    @property
    def grads(self) -> Grads:
        """Return the function from points (k, d) to their gradients (k, d)."""
        return self._gradients

    def _gradients(self, points: Tensor) -> Tensor:
        from torch.func import grad, vmap

        found: Tensor = (self.kernels or vmap(grad(self.loss), chunk_size=self.block))(points)
        self.tick(len(points))
        return found

    @collective_property
    def g(self) -> Tensor:
        if self.some_local_grads:
            return self.g_d(0.0)
        return self.peers.agreed(self.grads(self.centre[None])[0])

    def g_d(self, s: float) -> Tensor:
        """Return D-SGD's mean gradient at scale s, shape (d,)."""
        total = self.centre.new_zeros(self.centre.shape)
        for replicas, deviations in self._deviations():
            points = deviations.mul_(s).add_(self.centre)
            if self.some_local_grads:
                total += self.some_local_grads(points, replicas).sum(dim=0)
                self.tick(len(points))
            else:
                total += self.grads(points).sum(dim=0)
        return self.peers.total(total).div_(self.spread.n)

    def weighted(self, rule: Cubature, s: float) -> Tensor:
        """Return sum_i weight_i grad L(w + s point_i @ axes), shape (d,)."""
        total = self.centre.new_zeros(self.centre.shape)
        for some, points in self.spread.points(s * (rule.points @ self.root), self.block, total.dtype):
            total += rule.weights[some] @ self.grads(points)
            del points  # they make room for the next ones
        return self.peers.total(total)

    @collective_property
    def half_trace_h_xi(self) -> float:
        """Return tr(H Xi) / 2 at the mean, by n Hessian-vector products."""
        hessian = Hessian(self.parts or (self.loss,), self.centre)
        return self._mean(hessian.forms) / 2

    def loss_gap(self, s: float) -> float:
        """Return mean_j L(w + s delta_j) - L(w) - s^2 tr(H Xi) / 2, with its sign: terms of order 3 and 4 compete."""
        from torch.func import vmap

        losses = vmap(self.loss, chunk_size=self.block)
        at_mean = losses(self.centre[None])
        return self._mean(lambda some: losses(some.mul_(s).add_(self.centre)) - at_mean) - s**2 * self.half_trace_h_xi

    def _mean(self, function: Callable[[Tensor], Tensor]) -> float:
        """Return the mean over all replicas of a function from deviations (k, d) to numbers (k,)."""
        total = sum((function(some).detach().sum() for _, some in self._deviations()), self.centre.new_zeros(()))
        return float(self.peers.total(total)) / self.spread.n

    def _deviations(self) -> Iterator[tuple[slice, Tensor]]:
        """Yield each block of this worker's replicas with its deviations, a new tensor."""
        return ((replicas, rows - self.centre) for replicas, rows in self.spread.own_rows(self.block))
