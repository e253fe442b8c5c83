"""Time whole runs of 16 LeNet-5 replicas on Fashion-MNIST, on one thread and without Python's start-up.

The yardstick trains one plain channels-last model on as many ready examples. It evaluates nothing.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator
from statistics import median
from typing import Any

import torch

import dsgd
from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import torch_threads

from .. import peers
from ..custom_modules import MODULES
from ..fusion import one_model
from ..speed import advancing, simulation_of, timed
from ..workloads import LR, Workload
from .rows import Pair, row

WORKLOAD = Workload("lenet", 16, 8)
DEFAULT, LIGHT, EPOCHS = "`steps=469`", "`steps=469 evaluation=light`", "`epochs=10`"
LENGTHS: dict[str, dict[str, Any]] = {
    DEFAULT: {"steps": 469},
    LIGHT: {"steps": 469, "evaluation": "light"},
    EPOCHS: {"epochs": 10},
}
ROUNDS_PER_LONG_RUN = 3  # such a run takes minutes, in which it alternates with the plain model
STEPS_PER_TURN = 50  # of the run
PLAIN_STEPS_PER_TURN = 8


class PlainTurns:
    """A callback that times steps of the plain model between those of a run, so both meet the same machine."""

    def __init__(self) -> None:
        self.plain_step = one_model(WORKLOAD)
        self.warm_seconds: list[float] = []
        self.total_seconds = 0.0

    def stepped(self, step: int) -> None:
        if step % STEPS_PER_TURN:
            return
        for turn in range(PLAIN_STEPS_PER_TURN):
            began = time.perf_counter()
            self.plain_step()
            seconds = time.perf_counter() - began
            self.total_seconds += seconds
            if turn:
                self.warm_seconds.append(seconds)


def run_of(**settings: Any) -> dsgd.Run:
    build, _ = MODULES[WORKLOAD.model]
    return dsgd.Run(task="fashion_mnist", model=build, n=WORKLOAD.n, batch_size=WORKLOAD.batch_size, lr=LR, **settings)


def beside_one_model(run: dsgd.Run) -> Pair:
    turns = PlainTurns()
    began = time.perf_counter()
    dsgd.train(run, device="cpu", observers=[turns])
    seconds = time.perf_counter() - began - turns.total_seconds
    return seconds, run.steps * sum(turns.warm_seconds) / len(turns.warm_seconds)


def seconds_of_pfl(run: dsgd.Run) -> float:
    from ..peers.pfl_research import whole_run

    began = time.perf_counter()
    whole_run(WORKLOAD, run)
    return time.perf_counter() - began


def whole_runs(rounds: int) -> Iterator[str]:
    pairs: dict[str, list[Pair]] = defaultdict(list)
    with_pfl: list[Pair] = []
    keep_freed_memory()  # for all contenders
    with torch_threads(1):
        dsgd.train(run_of(steps=2, metrics=[]), device="cpu")
        for turn in range(rounds):
            pairs[LIGHT].append(beside_one_model(run_of(**LENGTHS[LIGHT])))
            if turn % ROUNDS_PER_LONG_RUN:
                continue
            for name in (EPOCHS, DEFAULT):
                pairs[name].append(beside_one_model(run_of(**LENGTHS[name])))
            if "pfl" in peers.available():
                ours, _ = pairs[DEFAULT][-1]
                with_pfl.append((seconds_of_pfl(run_of(**LENGTHS[DEFAULT])), ours))
    for name in LENGTHS:
        yield row(name, "one model", pairs[name])
    if with_pfl:
        yield row(f"{DEFAULT} in pfl-research", "dsgd", with_pfl)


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
