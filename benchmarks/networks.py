"""The networks of papers: a step of n replicas, gossip included, over n steps of a plain PyTorch loop on one thread.

python -m benchmarks.modules                            # the whole table
python -m benchmarks.modules cnn resnet20 --rounds 3    # some rows
python -m benchmarks.modules cnn --threads 1 --cpu-time # on a busy machine

The contenders take turns, and each round gives one ratio. A cell has their median and range; below 1 is faster than the
loop. The loop has n modules and n optimizers, as a simulation by hand has, and does not gossip.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass
from statistics import median
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import side_by_side, torch_threads
from dsgd.gossip import Local
from dsgd.models import Cnn, ResNet20
from dsgd.training import Run, Task
from dsgd.training.simulation import Simulation

from .probe import ResNet18
from .workloads import Noise, Step

CPU = torch.device("cpu")
BATCH_SIZE, LR = 32, 1e-3
OPTIMIZERS: dict[str, Callable[..., torch.optim.Optimizer]] = {"sgd": torch.optim.SGD, "adamw": torch.optim.AdamW}


class Patches(nn.Module):
    """A transformer of 6 layers on patches of 4 x 4 pixels."""

    def __init__(self, classes: int, dropout: float, width: int = 192) -> None:
        super().__init__()
        layer = nn.TransformerEncoderLayer(width, 4, 4 * width, dropout, batch_first=True, norm_first=True)
        self.embedding, self.place = nn.Linear(48, width), nn.Parameter(0.02 * torch.randn(64, width))
        self.body, self.head = nn.TransformerEncoder(layer, 6, enable_nested_tensor=False), nn.Linear(width, classes)

    def forward(self, x: Tensor) -> Tensor:
        x = x.unfold(2, 4, 4).unfold(3, 4, 4).permute(0, 2, 3, 1, 4, 5).flatten(3).flatten(1, 2)
        found: Tensor = self.head(self.body(self.embedding(x) + self.place).mean(1))
        return found


@dataclass(frozen=True)
class Row:
    """A row of the table. Slow rows have fewer `rounds`, so that the table takes a few minutes."""

    title: str
    model: Any
    n: int
    rounds: int
    shape: tuple[int, ...] = (3, 32, 32)
    optimizer: str = "sgd"


ROWS = {
    "cnn": Row("`cnn`", Cnn(), 16, 21, (1, 28, 28)),
    "resnet20": Row("`resnet20`", ResNet20(), 8, 7),
    "resnet18": Row("a user's ResNet-18", ResNet18, 8, 7),
    "transformer": Row(
        "a user's transformer with dropout, AdamW", lambda _, classes: Patches(classes, 0.1), 8, 5, optimizer="adamw"
    ),
}


def ours(simulation: Simulation, threads: Sequence[int]) -> dict[str, Step]:
    """Return the step of a run for each number of threads. All advance the same replicas."""
    world = simulation.start()

    def on(count: int) -> Step:
        def step() -> None:
            nonlocal world
            with side_by_side(count):
                world = simulation.advance(world, spend=True)

        return step

    return {f"{count} thread{'s' * (count > 1)}": on(count) for count in threads}


def loop(simulation: Simulation, optimizer: str, order: torch.memory_format) -> Step:
    """Return n steps as people write them, with modules and images in this order of memory."""
    modules = [deepcopy(simulation.network.module).train() for _ in range(simulation.run.n)]
    for module in modules:
        module.to(memory_format=order)
    optimizers = [OPTIMIZERS[optimizer](module.parameters(), lr=LR) for module in modules]
    batch = simulation.feed.batch(0)

    def step() -> None:
        with torch_threads(1):
            for module, own, x, y in zip(modules, optimizers, batch.x, batch.y, strict=True):
                own.zero_grad()
                cross_entropy(module(x.to(memory_format=order)), y).backward()
                own.step()

    return step


def measure(
    row: Row, n: int, rounds: int, threads: Sequence[int], clock: Callable[[], float]
) -> dict[str, list[float]]:
    """Return the seconds of each contender in each round, after one round that warms up."""
    task = Task(Noise(row.shape))
    run = Run(task, row.model, batch_size=BATCH_SIZE, n=n, lr=LR, optimizer=row.optimizer, metrics=())
    with torch_threads(1):
        simulation = Simulation(run, Local(n), CPU)
    steps = {"loop": loop(simulation, row.optimizer, torch.contiguous_format), **ours(simulation, threads)}
    if any(isinstance(layer, nn.Conv2d) for layer in simulation.network.module.modules()):
        steps["channels last"] = loop(simulation, row.optimizer, torch.channels_last)
    seconds: dict[str, list[float]] = {name: [] for name in steps}
    for turn in range(rounds + 1):
        for name in reversed(steps) if turn % 2 else steps:  # so that none always inherits the same cache
            began = clock()
            steps[name]()
            seconds[name].append(clock() - began)
    return {name: taken[1:] for name, taken in seconds.items()}


def _cell(seconds: Sequence[float], of_loop: Sequence[float]) -> str:
    ratios = [one / other for one, other in zip(seconds, of_loop, strict=True)]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def main() -> None:
    """Print the table in Markdown, row by row."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", help=f"some of {', '.join(ROWS)}; by default all")
    parser.add_argument("--rounds", type=int, help="timed steps of each contender")
    parser.add_argument("--n", type=int, help="replicas")
    parser.add_argument("--threads", type=int, nargs="+", default=[1, 2], help="dsgd's threads, a column each")
    parser.add_argument("--cpu-time", action="store_true", help="count the CPU time of all threads, not the clock's")
    given = parser.parse_args()
    if unknown := [name for name in given.rows if name not in ROWS]:
        parser.error(f"rows: got {unknown[0]}; expected some of {', '.join(ROWS)}")
    keep_freed_memory()
    clock = time.process_time if given.cpu_time else time.perf_counter
    columns = [f"{count} thread{'s' * (count > 1)}" for count in given.threads]
    print(f"| network | n | the loop, ms | {' | '.join(columns)} | the loop with channels last |")
    print("| --- " * (len(columns) + 4) + "|")
    for row in (ROWS[name] for name in given.rows or ROWS):
        n = given.n or row.n
        seconds = measure(row, n, given.rounds or row.rounds, given.threads, clock)
        cells = [
            _cell(seconds[name], seconds["loop"]) if name in seconds else "" for name in (*columns, "channels last")
        ]
        print(f"| {row.title} | {n} | {1e3 * median(seconds['loop']):,.0f} | {' | '.join(cells)} |", flush=True)
