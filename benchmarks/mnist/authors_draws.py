"""Train the median with Wu et al.'s initial weights and mini-batches: `python -m benchmarks.mnist.authors_draws`.

The gallery's script misses their final accuracy with this rule. Their seed is 100. dsgd has no setting for mini-batches
of consecutive examples, so this program replaces its sampler.
"""

from __future__ import annotations

import random
from unittest.mock import patch

import numpy as np
import torch

from dsgd.gossip import Local
from dsgd.training.simulation import Simulation

from . import names_in
from .loops import between_minus_one_and_one

SEED, BATCH_SIZE = 100, 32
LOG = {500: 46.62, 1000: 52.42, 5000: 68.58, 10_000: 72.85}  # their accuracy in %, by step


def initial_weights(node: int) -> torch.Tensor:
    generator = torch.Generator().manual_seed(SEED + node)
    return 6 * torch.cat([torch.randn(size, dtype=torch.float64, generator=generator) for size in (7840, 10)])


def consecutive_batches(shards: tuple[np.ndarray, ...], honest: list[int], steps: int) -> np.ndarray:
    """Return the indices (steps, n, batch size). A mini-batch wraps around the end of its shard."""
    generator, indices = random.Random(SEED), np.zeros((steps, len(shards), BATCH_SIZE), np.int64)
    for step in range(steps):
        for node in honest:
            first = generator.randrange(len(shards[node]))
            indices[step, node] = shards[node].take(range(first, first + BATCH_SIZE), mode="wrap")
    return indices


def main() -> None:
    run = names_in("robust_aggregation")["RUNS"]["median"].with_settings(dtype="float64")
    data, honest = run.task.data.load(), [node for node in range(run.n) if node not in run.attackers]
    x = between_minus_one_and_one(data.test.x)
    indices = consecutive_batches(run.task.partition.shards(data.train.y, run.n, run.seed), honest, 2 * max(LOG))
    print("| step | their log | dsgd |\n| --- | --- | --- |")
    with patch("dsgd.data.sampling._drawn", lambda _, start, stop: indices[start:stop]):
        simulation = Simulation(run, Local(run.n), torch.device("cpu"))
        world = simulation.start()
        world.ensemble.params.matrix.copy_(torch.stack([*map(initial_weights, range(run.n))]))
        for step in range(1, max(LOG) + 1):
            world = simulation.advance(world, spend=True)
            if step in LOG:
                rows = world.ensemble.params.matrix[honest].numpy()
                correct = [(x @ w[:-10].reshape(10, -1).T + w[-10:]).argmax(axis=1) == data.test.y for w in rows]
                print(f"| {step:,} | {LOG[step]} | {100 * np.mean(correct):.2f} |", flush=True)


if __name__ == "__main__":
    main()
