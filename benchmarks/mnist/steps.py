"""Time a step of each run beside a plain loop, in turns: `OMP_NUM_THREADS=1 python -m benchmarks.mnist.steps`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from statistics import median

import numpy as np
import torch

from dsgd.backends.local import keep_freed_memory
from dsgd.gossip import Local
from dsgd.training import Run
from dsgd.training.simulation import Simulation

from ..speed import advancing, timed
from ..workloads import Step
from . import names_in
from .loops import RULES, TORCH_RULES, CnnLoop, SoftmaxLoop, between_minus_one_and_one

SECONDS = 8  # for each row, at least
SMALL_STEPS = 20  # in a turn, so that each side works with warm caches
HEAD = "| run | plain loop, ms | dsgd, ms | ratio |\n| --- | --- | --- | --- |"


def mini_batches(run: Run, x: np.ndarray, y: np.ndarray) -> Callable[[int], tuple[np.ndarray, np.ndarray]]:
    """Return the function that draws a node's mini-batch from its shard."""
    shards, generator = run.task.partition.shards(y, run.n, run.seed), np.random.default_rng(0)
    assert shards is not None

    def batch_of(node: int) -> tuple[np.ndarray, np.ndarray]:
        chosen = shards[node][generator.integers(len(shards[node]), size=32)]
        return x[chosen], y[chosen]

    return batch_of


def compared(name: str, plain: Step, simulation: Simulation, steps: int) -> str:
    """Return a row with both medians, and the median ratio of a turn of `steps` steps."""

    def turn(step: Step) -> None:
        for _ in range(steps):
            step()

    seconds = timed({"plain": partial(turn, plain), "dsgd": partial(turn, advancing(simulation))}, SECONDS)
    ratio = median(ours / theirs for theirs, ours in zip(seconds["plain"], seconds["dsgd"], strict=True))
    cells = (f"{1000 * median(turns) / steps:,.1f}" for turns in seconds.values())
    return f"| {name} | {' | '.join(cells)} | {ratio:.2f} |"


def softmax_row(name: str, run: Run) -> str:
    simulation, train = Simulation(run, Local(run.n), torch.device("cpu")), run.task.data.load().train
    params = simulation.start().ensemble.params.matrix.numpy()
    loop = SoftmaxLoop(params, run.schedule(0).sparse().toarray(), run.attackers, RULES[name])
    batch_of = mini_batches(run, between_minus_one_and_one(np.asarray(train.x)), train.y)
    return compared(name, partial(loop.step, batch_of), simulation, SMALL_STEPS)


def cnn_row(name: str, run: Run, model: torch.nn.Module) -> str:
    simulation, train = Simulation(run, Local(run.n), torch.device("cpu")), run.task.data.load().train
    loop = CnnLoop(model, run.schedule(0).sparse().toarray(), TORCH_RULES[name])
    return compared(name, partial(loop.step, mini_batches(run, np.asarray(train.x), train.y)), simulation, steps=1)


def main() -> None:
    keep_freed_memory()
    print(HEAD)
    for name, run in names_in("robust_aggregation")["RUNS"].items():
        print(softmax_row(name, run), flush=True)
    print(f"\n{HEAD}")
    dumbbell = names_in("dumbbell")
    for name in TORCH_RULES:
        print(cnn_row(name, dumbbell["RUNS"][name], dumbbell["Cnn"]()), flush=True)


if __name__ == "__main__":
    main()
