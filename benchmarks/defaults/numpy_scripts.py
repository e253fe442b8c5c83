"""The NumPy scripts that a user would write for least squares on a ring. They write no file."""

from __future__ import annotations

import numpy as np

from .contest import cpu_seconds

TIMED_RUNS = 10  # of a sweep, whose runs all take the same time
POOL = 64_000  # examples, from which mini-batches are drawn


def ring(n: int) -> np.ndarray:
    identity = np.eye(n)
    return (identity + np.roll(identity, 1, 0) + np.roll(identity, -1, 0)) / 3


def sweep(runs: int, n: int, dimension: int, steps: int, measure_every: int, full_batch: bool) -> float:
    """Return the seconds of D-SGD, one run after another, with three errors at each evaluation.

    A full batch has `dimension` examples per node. Otherwise each node draws one example per step.
    """
    rng = np.random.default_rng(0)
    mixing_matrix = ring(n)
    batch_size = dimension if full_batch else 1
    shards = rng.normal(size=(n, batch_size, dimension)) / dimension**0.5
    targets = rng.normal(size=(n, batch_size))
    pool = rng.normal(size=(POOL, dimension)) / dimension**0.5
    hessian, optimum = np.eye(dimension), rng.normal(size=dimension)

    def train() -> list[tuple[float, float, float]]:
        w = np.zeros((n, dimension))
        curve = []
        for step in range(1, steps + 1):
            x = shards if full_batch else pool[rng.integers(POOL, size=n)][:, None]
            residuals = np.einsum("nmd,nd->nm", x, w) - targets
            w = mixing_matrix @ (w - 0.01 * np.einsum("nmd,nm->nd", x, residuals))
            if step % measure_every == 0:
                error = w.mean(0) - optimum
                curve.append((((w - optimum) ** 2).sum() / n, error @ error, error @ hessian @ error / 2))
        return curve

    return cpu_seconds(lambda: [train() for _ in range(TIMED_RUNS)]) * runs / TIMED_RUNS
