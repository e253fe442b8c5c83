"""Split the exact Hessian trace of the study private_gossip, at epsilon 10, into its Gauss-Newton part and the rest.

    python -m benchmarks.private_trace

It trains the study's ten pairs with and without edge noise again, and needs Fashion-MNIST.
"""

from __future__ import annotations

import numpy as np
import torch
from scipy import stats

import dsgd
from experiments.private_gossip import CORRELATED, NO_EDGE, Settings, _run

SEEDS, EXAMPLES = range(5700, 5710), 500
LR, NOISE, EDGE_NOISE = 2**-6, 0.9811, 3.15  # as the study has tuned them


def traces(run: dsgd.Run) -> list[float]:
    """Train a tanh MLP. Return its trace, the Gauss-Newton part, and the fraction of activations beyond 0.9."""
    train = run.task.data.load().train
    x, y = torch.as_tensor(train.x[:EXAMPLES]).double().flatten(1), torch.as_tensor(train.y[:EXAMPLES])
    w, b, v, c = (leaf.detach().double() for leaf in dsgd.train(run).model().parameters())
    h = (x @ w.T + b).tanh()
    p, slope, inputs = (h @ v.T + c).softmax(1), 1 - h**2, x.square().sum(1) + 1
    head = (1 - p.square().sum(1)) * (1 + h.square().sum(1))
    gauss_newton = head + inputs * (slope**2 * (p @ v**2 - (p @ v) ** 2)).sum(1)
    rest = inputs * ((p @ v - v[y]) * -2 * h * slope).sum(1)
    return [float(one.double().mean()) for one in (gauss_newton + rest, gauss_newton, h.abs() > 0.9)]


def main() -> None:
    settings = Settings()
    edge = [traces(_run(settings, CORRELATED, LR, seed, epsilon=10, edge_noise_std=EDGE_NOISE)) for seed in SEEDS]
    none = [traces(_run(settings, NO_EDGE, LR, seed, noise_std=NOISE)) for seed in SEEDS]
    for name, a, b in zip(("trace", "Gauss-Newton", "saturated"), np.array(edge).T, np.array(none).T, strict=True):
        low, high = stats.ttest_1samp(a / b, 1).confidence_interval()
        ratio = f"{np.mean(a / b):.2f} [{low:.2f}, {high:.2f}]"
        print(f"{name}: {a.mean():.3g} with edge noise, {b.mean():.3g} without; ratio {ratio}")


if __name__ == "__main__":
    main()
