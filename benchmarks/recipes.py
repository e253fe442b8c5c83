"""A paper's recipe: what its parts cost, and what it learns beside a plain PyTorch loop.

python -m benchmarks.recipes            # the share of augmentation in a step of ResNet-20
python -m benchmarks.recipes compile    # a compiled step beside a plain one
python -m benchmarks.recipes learning   # accuracy and time on Fashion-MNIST beside a loop by hand
python -m benchmarks.recipes file       # the memory of a run on a sparse file of 20 GB
"""

from __future__ import annotations

import resource
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from statistics import fmean, median, stdev
from timeit import timeit
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, pad

from dsgd.backends.local import keep_freed_memory
from dsgd.data import Crop, Dirichlet, FashionMnist, Flip
from dsgd.ensemble.rng import generator
from dsgd.gossip import Local
from dsgd.metrics import Accuracy
from dsgd.models import ResNet20
from dsgd.training import Cosine, Run, Sgd, Task
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.simulation import Simulation, World

from .modules import Small, accuracy_of_mean
from .networks import CPU
from .workloads import Noise

ROUNDS, PADDING, LR, DECAY = 9, 2, 0.02, 1e-4


def augmentation() -> None:
    """Print the time to gather and augment the mini-batches, as a share of a step without augmentation."""
    run = Run(Task(Noise((3, 32, 32))), ResNet20(), n=16, lr=1e-3, metrics=())
    step = partial(next, _steps(_prepared(run)))
    for names in (("crop", "flip"), ("crop", "flip", "cutout", "mixup")):
        feed = _prepared(Run(run.task, run.model, augment=names)).feed
        print(f"{', '.join(names)}: {_ratio(partial(feed.examples, 0), step):.1%} of a step", flush=True)


class GeluAndNorm(nn.Module):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        x = 0.5 * x * (1 + torch.tanh(0.7979 * (x + 0.044715 * x**3)))
        return x * (x.square().mean(dim=1, keepdim=True) + 1e-6).rsqrt()


def _hand_written() -> nn.Module:
    blocks = [nn.Sequential(nn.Linear(256, 256), GeluAndNorm()) for _ in range(3)]
    return nn.Sequential(*blocks, nn.Linear(256, 10))


def compiled() -> None:
    """Print the time of a compiled step of an MLP with hand-written layers over that of a plain one."""
    run = Run(Task(Noise((256,))), _hand_written, n=4, batch_size=1024, lr=1e-3, metrics=(), fusion="never")
    fast, plain = (partial(next, _steps(_prepared(replace(run, compile=flag)))) for flag in (True, False))
    print(f"first step {timeit(fast, number=1):.0f} s; then {_ratio(fast, plain):.2f} of a plain step")


def learning(seeds: int = 5, steps: int = 600) -> None:
    """Print the accuracy of the mean model and the time, ours and those of a loop by hand, which step in turns."""
    task, model = Task(FashionMnist(), Dirichlet(0.1, 32)), partial(Small, dropout=0.0)
    run = Run(task, model, n=8, algorithm="adapt_then_combine", augment=(Crop(PADDING), Flip()), steps=steps)
    run = replace(run, optimizer=Sgd(0.9, nesterov=True, weight_decay=DECAY), learning_rate=Cosine(LR))
    apart, ratios = [], []
    for seed in range(seeds):
        simulation = _prepared(replace(run, seed=seed))
        ours, theirs = _steps(simulation), _by_hand(simulation)
        ratios.append(_ratio(partial(next, ours), partial(next, theirs), steps - 1))
        snapshot = whole_snapshot(simulation, next(ours))
        assert snapshot is not None
        own: Any = Accuracy(1, replicas=False)(snapshot)["test_accuracy_mean_model"]
        other = accuracy_of_mean(next(theirs), simulation)
        apart.append(100 * (own - other))
        print(f"seed {seed}: ours {own:.2%}, by hand {other:.2%}, time {ratios[-1]:.2f}", flush=True)
    print(f"difference {fmean(apart):.2f} points, standard deviation {stdev(apart):.2f}; time {median(ratios):.2f}")


def _by_hand(simulation: Simulation) -> Iterator[list[nn.Module]]:
    """Yield the modules after each step of torch's own parts. Start, examples and random numbers are the run's."""
    run, train = simulation.run, simulation.data.train
    modules = [deepcopy(simulation.network.module) for _ in range(run.n)]
    optimizers = [torch.optim.SGD(one.parameters(), LR, 0.9, weight_decay=DECAY, nesterov=True) for one in modules]
    schedulers = [torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, run.steps) for optimizer in optimizers]
    states = [[tensor for tensor in one.state_dict().values() if tensor.is_floating_point()] for one in modules]
    black, side = float(train.x.min()), train.x.shape[-1]
    for step in count():
        for j, chosen in enumerate(simulation.feed.sampler.indices(step)):
            corners = generator(run.seed, "augment", 0, step, j).integers(2 * PADDING + 1, size=(len(chosen), 2))
            mirrored = torch.from_numpy(generator(run.seed, "augment", 1, step, j).random(len(chosen)) < 0.5)
            padded = zip(pad(train.x[chosen], (PADDING,) * 4, value=black), corners.tolist(), strict=True)
            x = torch.stack([image[:, top : top + side, left : left + side] for image, (top, left) in padded])
            x[mirrored] = x[mirrored].flip(-1)
            optimizers[j].zero_grad()
            cross_entropy(modules[j](x), train.y[chosen]).backward()
            optimizers[j].step()
            schedulers[j].step()
        for tensors in zip(*states, strict=True):
            rows = torch.stack(tensors)
            for tensor, mixed in zip(tensors, (rows.roll(1, 0) + rows + rows.roll(-1, 0)) / 3, strict=True):
                tensor.copy_(mixed)
        yield modules


def large_file(gigabytes: int = 20) -> None:
    """Print the peak memory of `dsgd run` with default settings on a sparse file of images."""
    rows = gigabytes * 10**9 // (4 * 3 * 32 * 32)
    with tempfile.TemporaryDirectory() as folder:
        for prefix, size in (("", rows), ("test_", 1000)):
            np.lib.format.open_memmap(Path(folder, f"{prefix}x.npy"), "w+", np.float32, (size, 3, 32, 32))
            np.save(Path(folder, f"{prefix}y.npy"), np.arange(size) % 10)
        files = [f"task.{name}={name}.npy" for name in ("x", "y", "test_x", "test_y")]
        subprocess.run([sys.executable, "-m", "dsgd.cli", "run", "task=arrays", *files], cwd=folder, check=True)
    print(f"peak {resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024 / 1e9:.2f} GB")


def _prepared(run: Run) -> Simulation:
    return Simulation(run, Local(run.n), CPU)


def _steps(simulation: Simulation) -> Iterator[World]:
    world = simulation.start()
    while True:
        yield (world := simulation.advance(world))


def _ratio(one: Callable[[], Any], other: Callable[[], Any], rounds: int = ROUNDS) -> float:
    """Return the median ratio of the times of two functions that take turns."""
    return median(timeit(one, number=1) / timeit(other, number=1) for _ in range(rounds))


PARTS: dict[str, Callable[[], None]] = {"compile": compiled, "learning": learning, "file": large_file}

if __name__ == "__main__":
    keep_freed_memory()
    torch.set_num_threads(1)
    PARTS[sys.argv[1]]() if sys.argv[1:] else augmentation()
