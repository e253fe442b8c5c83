"""Time a step of `dp_sgd` against Opacus, interleaved: `python -m benchmarks.privacy [MODEL...]`.

A ring of 16 with Poisson batches of mean 32 and noise, on one thread, in CPU time per replica. dsgd takes its whole
step, with sampling and gossip; "loop" is that step with one pass per example. Opacus trains one model on the same
batches, whose sampling is not timed, by hooks and by ghost clipping. The two default models take about a minute.
"""

from __future__ import annotations

import sys
import time
import warnings
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from statistics import median

import torch
from opacus import PrivacyEngine
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from dsgd.backends.local import keep_freed_memory
from dsgd.data import Shards
from dsgd.data.sampling import PoissonSampler
from dsgd.ensemble.threads import torch_threads
from dsgd.gradients import DpSgd

from .speed import WARM_UP, advancing, simulation_of
from .workloads import LR, Step, Workload

N, BATCH_SIZE, ROUNDS = 16, 32, 15
MODES = ("hooks", "ghost")


def opacus_steps(module: nn.Module, mode: str, batches: Sequence[tuple[Tensor, Tensor]]) -> Step:
    """Return a function that takes one step of Opacus on each batch that is in `batches` at the time."""
    found = PrivacyEngine(accountant="rdp").make_private(
        module=module,
        optimizer=torch.optim.SGD(module.parameters(), LR),
        data_loader=DataLoader(TensorDataset(torch.zeros(N * BATCH_SIZE)), BATCH_SIZE),  # for the expected batch size
        criterion=nn.CrossEntropyLoss(),
        noise_multiplier=1.0,
        max_grad_norm=1.0,
        grad_sample_mode=mode,
    )
    private, optimizer, criterion = found[0], found[1], found[2] if mode == "ghost" else nn.CrossEntropyLoss()

    def steps() -> None:
        for x, y in batches:
            optimizer.zero_grad()
            criterion(private(x), y).backward()
            optimizer.step()

    return steps


def table_row(model: str) -> str:
    """Return a model's median times, and the medians of the rounds' ratios."""
    workload = Workload(model, N, BATCH_SIZE)
    task = replace(workload.run().task, partition=Shards())
    fast, loop = (simulation_of(workload, task=task, gradient=DpSgd(1.0, 1.0)) for _ in range(2))
    loop.feed.network.free.vmap_examples = False
    sampler, batches = loop.feed.sampler, list[tuple[Tensor, Tensor]]()
    assert isinstance(sampler, PoissonSampler)
    steps = {"dsgd": advancing(fast), "loop": advancing(loop)}
    steps |= {mode: opacus_steps(deepcopy(fast.network.module), mode, batches) for mode in MODES}
    taken: dict[str, list[float]] = {way: [] for way in steps}
    for k in range(WARM_UP + ROUNDS):
        batch = loop.feed.batch(k)
        batches[:] = [(batch.x[i, :size], batch.y[i, :size]) for i, size in enumerate(sampler.sizes(k))]
        for way, step in steps.items():
            began = time.process_time()
            step()
            if k >= WARM_UP:
                taken[way].append(1000 * (time.process_time() - began) / N)
    pairs = ("dsgd", min(MODES, key=lambda mode: median(taken[mode]))), ("loop", "dsgd")
    ratios = [median(a / b for a, b in zip(taken[over], taken[under], strict=True)) for over, under in pairs]
    return f"| {model} | " + " | ".join(f"{number:.2f}" for number in (*map(median, taken.values()), *ratios)) + " |"


if __name__ == "__main__":
    keep_freed_memory()
    warnings.filterwarnings("ignore", "Secure RNG|Full backward hook")
    print("| model | dsgd, ms | loop | Opacus, hooks | Opacus, ghost | dsgd / faster Opacus | loop / dsgd |")
    print("| --- " * 7 + "|")
    with torch_threads(1):
        for name in sys.argv[1:] or ("mlp", "cnn"):
            print(table_row(name), flush=True)
