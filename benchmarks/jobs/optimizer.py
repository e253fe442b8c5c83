"""Time a step with a torch optimizer beside one with the built-in optimizer, on one thread."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

import torch

from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import torch_threads

from ..speed import advancing, simulation_of, timed
from ..workloads import Workload
from .rows import row


def torch_optimizer(rounds: int) -> Iterator[str]:
    workload = Workload("lenet", 32, 8)
    optimizers = {"torch": torch.optim.AdamW, "built-in": "adamw"}
    pairs = []
    keep_freed_memory()
    with torch_threads(1):
        for _ in range(rounds):
            steps = {}
            for name, optimizer in optimizers.items():
                steps[name] = advancing(simulation_of(workload, optimizer=optimizer, learning_rate=0.001))
            seconds = timed(steps, seconds=3.0)
            pairs.append((1e3 * median(seconds["torch"]), 1e3 * median(seconds["built-in"])))
    yield row("a step with `torch.optim.AdamW`, n = 32", "`optimizer=adamw`", pairs, "ms")
