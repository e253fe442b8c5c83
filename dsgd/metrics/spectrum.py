"""The spectral density of the loss's Hessian H, by stochastic Lanczos quadrature.

    p(t) = (1 / d) sum_i delta(t - lambda_i)  ~  mean over probes of  sum_j weight_j delta(t - node_j)

Each probe is a vector of random signs. The nodes are the eigenvalues of its Lanczos matrix, and the weights are the
squared first components of the eigenvectors (Golub & Welsch 1969; Ghorbani et al. 2019, arXiv 1901.10159, algorithm 1).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from dsgd.ensemble.rng import generator
from dsgd.errors import check_least, check_most
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.hessian import CONVERGED, Hessian, NoHessian, lanczos_steps
from dsgd.metrics.numerics.probe_loss import computes_in_float32, named, probe_losses
from dsgd.metrics.numerics.training_loss import Tick, silent
from dsgd.metrics.stability import LEAST_LOSS_IN_FLOAT32

BASIS_BYTES = 2**30  # of the Lanczos vectors that are kept for reorthogonalisation


def quadrature(
    hessian: Hessian, steps: int, probes: int, seed: int = 0, tick: Tick = silent
) -> tuple[np.ndarray, np.ndarray]:
    """Return the ascending nodes and the weights, whose sum is 1. Both are empty if a product is not finite.

    For each probe v, the rule gives v^T f(H) v / d exactly if f is a polynomial of degree below 2 `steps`.
    """
    import torch
    from scipy.linalg import eigh_tridiagonal

    point = hessian.point
    steps = min(steps, hessian.d)
    # Without reorthogonalisation, copies of the outliers use up steps. The rule stays valid, but resolves less.
    kept = steps if steps * point.nbytes <= BASIS_BYTES else 0

    nodes, weights = [], []
    for probe in range(probes):
        signs = 2 * generator(seed, "spectrum", probe).integers(0, 2, hessian.d, dtype=np.int8) - 1
        start = torch.from_numpy(signs).to(point)
        for alphas, betas in lanczos_steps(lambda v: hessian.products(v[None])[0], start, hessian.peers.agreed, kept):
            tick(1)
            if not math.isfinite(betas[-1]):
                return np.empty(0), np.empty(0)
            rounding = CONVERGED[point.itemsize] * max(*betas, *map(abs, alphas))
            if len(alphas) == steps or betas[-1] <= rounding:  # then the probe has no further eigenvalues
                break
        tick(steps - len(alphas))
        values, vectors = eigh_tridiagonal(alphas, betas[1:-1])
        nodes.append(values)
        weights.append(vectors[0] ** 2 / probes)

    order = np.argsort(np.concatenate(nodes), kind="stable")
    return np.concatenate(nodes)[order], np.concatenate(weights)[order]


@dataclass(frozen=True)
class SpectralDensity:
    """Distribution of the Hessian's eigenvalues at the averaged model and at each twin, by Lanczos quadrature.

    The Hessian is that of the training loss in evaluation mode. `spectrum_nodes` are ascending Ritz values.
    `spectrum_weights` estimate the fraction of all eigenvalues that each node stands for, and their sum is 1.
    `spectrum_lambda_max` and `spectrum_lambda_min` are the outermost nodes, or None if the Hessian is not finite.
    Values of a twin start with its name. A float32 run is measured in float32, unless the loss is nearly 0 or needs
    finite differences.

    - `examples`: the number of training examples for the loss, a fixed sample
    - `products`: the Lanczos steps for each probe, each a product with the Hessian; more resolve finer detail
    - `probes`: the number of random vectors; more reduce the noise of the weights
    - `seed`: the seed of these vectors
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True

    examples: int = 1000
    products: int = 64
    probes: int = 2
    seed: int = 0
    every: int | None = 0

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, products=2, probes=1, seed=0)
        check_most(self, products=1000, probes=1000)

    @property
    def work(self) -> int:
        """Return the number of Hessian-vector products for one model."""
        return self.products * self.probes

    def __call__(self, snapshot: Snapshot) -> Values:
        return self.measure(snapshot)

    def measure(self, snapshot: Snapshot, tick: Tick = silent) -> Values:
        """Return the columns, and tell `tick` of each Hessian-vector product."""
        values: Values = {}
        for name in ("", *snapshot.twins):
            nodes, weights = self._of_model(snapshot, name, tick)
            values[named(name, "spectrum_lambda_max")] = float(nodes[-1]) if len(nodes) else None
            values[named(name, "spectrum_lambda_min")] = float(nodes[0]) if len(nodes) else None
            values[named(name, "spectrum_nodes")] = nodes.tolist()
            values[named(name, "spectrum_weights")] = weights.tolist()
        return values

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take one product with the Hessian."""
        loss = probe_losses(snapshot, self.examples)[""]
        loss.hessian.products(loss.point[None])
        return {}

    def _of_model(self, snapshot: Snapshot, name: str, tick: Tick) -> tuple[np.ndarray, np.ndarray]:
        if computes_in_float32(snapshot):
            hessian = probe_losses(snapshot, self.examples, float64=False)[name].hessian
            if _suits_float32(hessian):
                nodes, weights = quadrature(hessian, self.products, self.probes, self.seed, tick)
                if len(nodes):
                    return nodes, weights
            del hessian  # frees its graphs
        hessian = probe_losses(snapshot, self.examples)[name].hessian
        return quadrature(hessian, self.products, self.probes, self.seed, tick)


def _suits_float32(hessian: Hessian) -> bool:
    """Try one product. Finite differences, and the curvature of a saturated softmax, need float64."""
    try:
        hessian.products(hessian.point[None])
    except NoHessian:
        return False
    return not hessian.by_differences and abs(hessian.loss) >= LEAST_LOSS_IN_FLOAT32
