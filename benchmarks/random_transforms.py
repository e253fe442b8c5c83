"""Time `dsgd.train(task=(train, test))` on a Dataset with random transforms against a plain loop with a DataLoader.

    python -m benchmarks.random_transforms [--rounds 5] [--steps 500]

The loop trains one model on as many examples per step as all replicas have, and then tests it. Each round times both
in turn, in CPU seconds of one thread, and a ratio is the median over the rounds. dsgd's time is that of the whole call:
it finds that the data are random, looks at them, checks the model, trains, and evaluates at the start and at the end.
If the Dataset has no attribute with a usual name for its labels, such as `targets`, dsgd reads it once for them.
"""

from __future__ import annotations

import argparse
import time
import warnings
from collections.abc import Callable
from itertools import product

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import affine_grid, cross_entropy, grid_sample
from torch.utils.data import DataLoader, Dataset, RandomSampler, TensorDataset

import dsgd

N, BATCH, LR, TESTED = 4, 16, 0.01, 1000
DATA = ((1_000, True), (60_000, True), (60_000, False))  # the size, and whether the Dataset has `targets`


def noise(image: Tensor) -> Tensor:
    return image + 0.1 * torch.randn_like(image)


def warp(image: Tensor) -> Tensor:
    matrix = torch.eye(2, 3) + 0.1 * torch.randn(2, 3)
    grid = affine_grid(matrix[None], [1, 1, 28, 28], align_corners=False)
    return grid_sample(image[None], grid, "bicubic", align_corners=False)[0]


class Images(Dataset[tuple[Tensor, Tensor]]):
    """Images in memory, as a user's class holds them."""

    def __init__(self, size: int, transform: Callable[[Tensor], Tensor], has_targets: bool) -> None:
        self.images, self.digits, self.transform = torch.rand(size, 1, 28, 28), torch.arange(size) % 10, transform
        if has_targets:
            self.targets = self.digits

    def __len__(self) -> int:
        return len(self.images)

    def __getitem__(self, index: int) -> tuple[Tensor, Tensor]:
        return self.transform(self.images[index]), self.digits[index]


def network() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))


def loop(train: Images, test: TensorDataset, steps: int) -> None:
    model = network()
    optimizer = torch.optim.SGD(model.parameters(), lr=LR)
    for x, y in DataLoader(train, N * BATCH, sampler=RandomSampler(train, num_samples=steps * N * BATCH)):
        optimizer.zero_grad()
        cross_entropy(model(x), y).backward()
        optimizer.step()
    with torch.no_grad():
        for x, y in DataLoader(test, N * BATCH):
            cross_entropy(model(x), y)


def with_dsgd(train: Images, test: TensorDataset, steps: int) -> None:
    dsgd.train(task=(train, test), model=network, n=N, batch_size=BATCH, lr=LR, steps=steps, measure_every=steps)


def timed(train: Images, steps: int, rounds: int) -> list[list[float]]:
    """Return the seconds of dsgd and of the loop in each round, after a round of two steps that warms up."""
    test = TensorDataset(train.images[:TESTED].clone(), train.digits[:TESTED].clone())
    seconds: dict[Callable[..., None], list[float]] = {with_dsgd: [], loop: []}
    for way in seconds:
        way(train, test, 2)
    for turn in range(rounds):
        for way in [*seconds][:: -1 if turn % 2 else 1]:
            began = time.process_time()
            way(train, test, steps)
            seconds[way].append(time.process_time() - began)
    return [*seconds.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--steps", type=int, default=500)
    given = parser.parse_args()
    torch.set_num_threads(1)
    warnings.filterwarnings("ignore", "loss stalled")  # the images are random
    print(f"{given.steps} steps of {N} replicas with {BATCH} examples each\n")
    print("| transform | examples | `targets` | dsgd, s | loop, s | dsgd / loop |")
    print("|" + " --- |" * 6)
    for transform, (size, has_targets) in product((noise, warp), DATA):
        own, plain = timed(Images(size, transform, has_targets), given.steps, given.rounds)
        figures = f"{np.median(own):.2f} | {np.median(plain):.2f} | {np.median(np.divide(own, plain)):.2f}"
        print(f"| {transform.__name__} | {size:,} | {'yes' if has_targets else 'no'} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
