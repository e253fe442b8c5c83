"""Modules as they are: our step beside a plain PyTorch loop, in time and in what it learns.

python -m benchmarks.modules [ROW ...]    # time beside n steps of torch's own loop; --help has the options
python -m benchmarks.modules check        # the cost of the check before a run, and of the plain way
python -m benchmarks.modules learning     # accuracy on Fashion-MNIST beside the same loop with gossip by hand
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from functools import partial
from statistics import fmean, median, stdev
from typing import TYPE_CHECKING

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from dsgd.backends.local import keep_freed_memory
from dsgd.data import FashionMnist
from dsgd.ensemble.threads import side_by_side
from dsgd.gossip import Local
from dsgd.metrics import Accuracy
from dsgd.models import ResNet18
from dsgd.training import Run, Task, simulate
from dsgd.training.simulation import Simulation

from . import networks
from .networks import CPU, Patches
from .workloads import Noise

if TYPE_CHECKING:
    from torch import Tensor


class Small(nn.Module):
    """Two residual blocks with batch normalisation, and dropout before the head."""

    def __init__(self, shape: tuple[int, ...], classes: int, width: int = 16, dropout: float = 0.2) -> None:
        super().__init__()
        self.stem = nn.Sequential(nn.Conv2d(shape[0], width, 3, 2, 1), nn.BatchNorm2d(width), nn.ReLU())
        self.blocks = nn.ModuleList(
            nn.Sequential(nn.Conv2d(width, width, 3, padding=1), nn.BatchNorm2d(width), nn.ReLU()) for _ in range(2)
        )
        self.pool, self.dropout, self.head = nn.AvgPool2d(2), nn.Dropout(dropout), nn.Linear(49 * width, classes)

    def forward(self, x: Tensor) -> Tensor:
        x = self.stem(x)
        for block in self.blocks:
            x = x + block(x)
        found: Tensor = self.head(self.dropout(self.pool(x).flatten(1)))
        return found


MODULES: dict[str, Callable[..., nn.Module]] = {
    "ResNet-18 with batch normalisation": lambda shape, classes: ResNet18(norm="batch").build(shape, classes),
    "transformer": lambda shape, classes: Patches(classes, 0.0),
    "transformer with dropout": lambda shape, classes: Patches(classes, 0.1),
}


def cost_of_check(n: int = 4, batch_size: int = 16, rounds: int = 3) -> None:
    """Print the time of the check, and of a step on the plain way, in steps of the fast way on one thread."""
    keep_freed_memory()

    def seconds(work: Callable[[], object]) -> float:
        began = time.process_time()
        work()
        return time.process_time() - began

    for name, model in MODULES.items():
        run = Run(Task(Noise((3, 32, 32))), model, batch_size=batch_size, n=n, lr=1e-3, metrics=())
        with side_by_side(1):
            ways = [Simulation(replace(run, plain=plain), Local(n), CPU) for plain in (False, True)]
            steps, checks, plains = [partial(way.advance, way.advance(way.start())) for way in ways], [], []
            for _ in range(rounds):
                start = partial(Simulation, replace(run), Local(n), CPU)  # the second start of a run has no check
                first, second, fast, plain = seconds(start), seconds(start), seconds(steps[0]), seconds(steps[1])
                checks.append((first - second) / fast)
                plains.append(plain / fast)
        print(f"{name}: check {median(checks):.1f} steps, plain way {median(plains):.2f}", flush=True)


def learn_beside_torch(seeds: int = 5, steps: int = 600) -> None:
    """Print the test accuracy of the mean model, ours and that of a loop by hand on the same mini-batches."""
    metrics = (Accuracy(every=0, train_examples=1),)
    run = Run(Task(FashionMnist()), Small, n=8, lr=0.1, batch_size=32, steps=steps, metrics=metrics)
    found = []
    for seed in range(seeds):
        simulation = Simulation(replace(run, seed=seed), Local(run.n), CPU)
        ours = 100 * float(simulate(simulation).history[-1]["test_accuracy_mean_model"])
        found.append((ours, 100 * _by_hand(simulation)))
        print(f"seed {seed}: ours {found[-1][0]:.2f} %, by hand {found[-1][1]:.2f} %", flush=True)
    apart = [one - other for one, other in found]
    print(f"difference {fmean(apart):.2f} points, standard deviation {stdev(apart):.2f}")


def _by_hand(simulation: Simulation) -> float:
    """Train n modules with torch's SGD on a ring, and return the accuracy of their mean. Only dropout masks differ."""
    run = simulation.run
    modules = [deepcopy(simulation.network.module).train() for _ in range(run.n)]
    torch.manual_seed(run.seed)
    w = torch.from_numpy(run.topology(0).sparse().toarray()).float()
    for step in range(run.steps):
        batch, before = simulation.feed.batch(step), [deepcopy(module.state_dict()) for module in modules]
        for j, module in enumerate(modules):
            module.zero_grad()
            cross_entropy(module(batch.x[j]), batch.y[j]).backward()
        with torch.no_grad():
            after = [deepcopy(dict(module.named_buffers())) for module in modules]
            for j, module in enumerate(modules):
                for name, leaf in module.named_parameters():
                    leaf.copy_(sum(w[j, k] * before[k][name] for k in w[j].nonzero()[:, 0]) - 0.1 * leaf.grad)  # type: ignore[arg-type,operator]
                for name, buffer in module.named_buffers():
                    if buffer.is_floating_point():
                        buffer.copy_(sum(w[j, k] * after[k][name] for k in w[j].nonzero()[:, 0]))  # type: ignore[arg-type]
    return accuracy_of_mean(modules, simulation)


def accuracy_of_mean(modules: list[nn.Module], simulation: Simulation) -> float:
    """Return the test accuracy of the module whose state is the mean of all."""
    mean = deepcopy(modules[0]).eval()
    states = [module.state_dict() for module in modules]
    mean.load_state_dict({name: sum(state[name] for state in states) / len(modules) for name in states[0]})
    with torch.no_grad():
        return float((mean(simulation.data.test.x).argmax(1) == simulation.data.test.y).float().mean())


if __name__ == "__main__":
    KINDS: dict[str, Callable[[], None]] = {"learning": learn_beside_torch, "check": cost_of_check}
    KINDS.get(sys.argv[-1], networks.main)()
