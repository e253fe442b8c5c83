"""Measure the scaling exponents of the regularisers in plain PyTorch, and print them beside `dsgd.equivalence`'s.

    python -m benchmarks.exponents > benchmarks/results/exponents.md    # about six minutes of one core

The plain loop takes only the digits' tensors from dsgd, and has random numbers of its own. D-SGD's regulariser is that
of Zhu et al. 2023 (arXiv 2306.02913), and centralized SGD's that of Smith et al. 2021 (arXiv 2101.12176).
"""

from __future__ import annotations

import argparse
import math
from collections.abc import Callable, Iterator
from statistics import fmean
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from scipy import stats
from torch import Tensor, nn

import dsgd
from dsgd.statistics import shown

STEPS, MIDDLES, PROBED, PAIRS, SEEDS = 160, (20, 60, 100, 140), 256, 500, 5
N, LR, BATCHES, SIZES, BATCH_OF_SIZES = 16, 0.1, [128, 1024], [4, 8, 16, 32, 64], 256
HEAD = """# Scaling exponents beside plain PyTorch

Measured by `python -m benchmarks.exponents`: an MLP on the digits, on a ring, for 160 steps. The total batch size grows
from 128 to 1,024 at n = 16, and n from 4 to 64 at a total batch size of 256. Brackets are 95 % confidence intervals
over five seeds. The two sides have different random numbers.
"""
COMMON: dict[str, Any] = {"task": "digits", "model": {"name": "mlp", "widths": [32]}, "topology": "ring", "lr": LR}


def loss(w: Tensor, x: Tensor, y: Tensor) -> Tensor:
    """Return the mean loss of an MLP with 32 tanh units, whose parameters are the vector `w`."""
    w1, b1, w2, b2 = w.split([32 * 64, 32, 10 * 32, 10])
    return F.cross_entropy(F.linear(F.linear(x, w1.view(32, 64), b1).tanh(), w2.view(10, 32), b2), y)


def gradient(w: Tensor, x: Tensor, y: Tensor) -> Tensor:
    w = w.detach().requires_grad_()
    return torch.autograd.grad(loss(w, x, y), w)[0]


def mini_batches(examples: int, batch: int) -> Iterator[Tensor]:
    """Yield the indices of each step from a stream of reshuffled epochs."""
    epochs = math.ceil(STEPS * batch / examples)
    yield from torch.cat([torch.randperm(examples) for _ in range(epochs)]).split(batch)[:STEPS]


def dsgd_regulariser(replicas: Tensor, x: Tensor, y: Tensor) -> float:
    """Return E L(w + e) - L(w), where w and the covariance of the Gaussian e are those of the replicas (n, d)."""
    n, w = len(replicas), replicas.mean(0)
    draws = torch.randn(PAIRS, n, dtype=w.dtype) @ (replicas - w) / math.sqrt(n)
    return fmean(float(loss(w + e, x, y) + loss(w - e, x, y)) / 2 for e in draws) - float(loss(w, x, y))


def gradient_variance(w: Tensor, x: Tensor, y: Tensor) -> float:
    """Return the trace of the covariance of the single examples' gradients."""
    return float(torch.stack([gradient(w, x[i, None], y[i, None]) for i in range(len(y))]).var(0).sum())


def regularisers(x: Tensor, y: Tensor, n: int, batch: int, lr: float, seed: int) -> tuple[float, float]:
    """Train D-SGD and centralized SGD on the same total batches, and return their mean regularisers."""
    torch.manual_seed(seed)
    layers = nn.Sequential(nn.Linear(64, 32), nn.Linear(32, 10))
    central = nn.utils.parameters_to_vector(layers.parameters()).detach().double()
    replicas = central.repeat(n, 1)
    identity = torch.eye(n, dtype=torch.float64)
    mixing = (identity + identity.roll(1, 0) + identity.roll(-1, 0)) / 3
    factor = (len(y) - batch) / (len(y) - 1) * lr / (4 * batch)

    of_dsgd, of_central = [], []
    for step, indices in enumerate(mini_batches(len(y), batch), start=1):
        gradients = [gradient(w, x[own], y[own]) for w, own in zip(replicas, indices.view(n, -1), strict=True)]
        replicas = mixing @ replicas - lr * torch.stack(gradients)
        central = central - lr * gradient(central, x[indices], y[indices])
        if step in MIDDLES:
            of_dsgd.append(dsgd_regulariser(replicas, x[:PROBED], y[:PROBED]))
            of_central.append(factor * gradient_variance(central, x[:PROBED], y[:PROBED]))
    return fmean(of_dsgd), fmean(of_central)


def exponents(values: list[int], measure: Callable[[int, int], tuple[float, float]]) -> list[str]:
    """Return D-SGD's and centralized SGD's mean log-log slope, with its 95 % interval, of `measure(value, seed)`."""
    slopes = []
    for seed in range(SEEDS):
        measured = [measure(value, seed) for value in values]
        slopes.append(np.polyfit(np.log(values), np.log(measured), 1)[0])
    means, half_widths = np.mean(slopes, 0), stats.t.ppf(0.975, SEEDS - 1) * stats.sem(slopes)
    return [f"{mean:.2f} [{mean - half:.2f}, {mean + half:.2f}]" for mean, half in zip(means, half_widths, strict=True)]


def exponents_of_dsgd(**settings: Any) -> list[str]:
    """Return the same two exponents as `dsgd.equivalence` reports them."""
    found = dsgd.equivalence(**COMMON, **settings, steps=STEPS, seeds=SEEDS, lr_factors=[], baseline=False)
    centralized = next(iter(found.arms.values())).values.get("power_centralized")
    return ["-" if power is None or power.estimate is None else shown(power) for power in (found.power, centralized)]


def main(only_plain: bool) -> None:
    torch.set_num_threads(1)
    train = dsgd.Run(task="digits").task.data.load().train
    x, y = torch.tensor(train.x).flatten(1).double(), torch.tensor(train.y).long()
    print(HEAD)
    print("| exponent in | learning rate | regulariser of | plain PyTorch | dsgd |\n| --- | --- | --- | --- | --- |")

    for rate in ("scaled", "fixed"):
        rates = {batch: LR * batch / BATCHES[0] if rate == "scaled" else LR for batch in BATCHES}
        plain = exponents(BATCHES, lambda batch, seed: regularisers(x, y, N, batch, rates[batch], seed))  # noqa: B023 (called here)
        reported = ["-", "-"]
        if not only_plain:
            reported = exponents_of_dsgd(n=N, batch_size=BATCHES[0] // N, batches=BATCHES, rate=rate)
        for row in zip(("D-SGD", "centralized SGD"), plain, reported, strict=True):
            print(f"| total batch size | {rate} | {' | '.join(row)} |", flush=True)

    plain = exponents(SIZES, lambda n, seed: regularisers(x, y, n, BATCH_OF_SIZES, LR, seed))
    reported = ["-"] if only_plain else exponents_of_dsgd(n=SIZES, batches=[BATCH_OF_SIZES])
    print(f"| n | fixed | D-SGD | {plain[0]} | {reported[0]} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only-plain", action="store_true", help="do not run dsgd.equivalence")
    main(parser.parse_args().only_plain)
