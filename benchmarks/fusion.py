"""The cost of n replicas of a user's module, over one plain channels-last model on the same n B examples.

python -m benchmarks.fusion steps [MODULE:N:B ...]   # a whole step with gossip and data; about 3 minutes
python -m benchmarks.fusion threads [MODULE:N:B ...] # the same step on two threads, over one
python -m benchmarks.fusion memory                   # LeNet-5 up to n = 1,024

Steps take turns on one thread, and a cell is the median of their ratios. The one model gets a ready mini-batch.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from statistics import median
from typing import Any

import torch
from torch.nn.functional import cross_entropy

from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import torch_threads

from .custom_modules import CLASSES, MODULES
from .memory import peak
from .speed import advancing, cpu_name, simulation_of, timed
from .suite import CUSTOM
from .workloads import Step, Workload

SECONDS = 8.0  # for each workload

Table = Iterator[Sequence[object]]  # its head, and then its rows


def one_model(workload: Workload, momentum: float = 0.0) -> Step:
    """Return an SGD step of one plain model on as many examples as all replicas have."""
    build, shape = MODULES[workload.model]
    module: Any = build()
    x = torch.rand(workload.n * workload.batch_size, *shape)
    y = torch.arange(len(x)) % CLASSES
    if x.dim() == 4:
        module.to(memory_format=torch.channels_last)
        x = x.to(memory_format=torch.channels_last)
    optimizer = torch.optim.SGD(module.parameters(), lr=1e-3, momentum=momentum)

    def step() -> None:
        optimizer.zero_grad()
        cross_entropy(module(x), y).backward()
        optimizer.step()

    return step


def ratios(limit: Step, *others: Step) -> list[str]:
    """Return the milliseconds of the first step, and the time of each other one over it."""
    first, *rest = timed({str(i): step for i, step in enumerate((limit, *others))}, SECONDS).values()
    over = (median(one / base for one, base in zip(seconds, first, strict=True)) for seconds in rest)
    return [f"{1e3 * median(first):.1f}", *(f"{ratio:.2f}" for ratio in over)]


def steps(workloads: Sequence[Workload]) -> Table:
    """Compare steps. An MLP is bound by reading every replica's weights, so its limit is dsgd's plain MLP."""
    yield "module", "n", "B", "block", "limit, ms", "D-SGD", "algorithm=centralized", "fusion=never"
    for workload in workloads or CUSTOM:
        name = workload.model
        limit = one_model(workload)
        if name.startswith("mlp64_"):
            name += ", over dsgd's mlp64"
            limit = advancing(simulation_of(replace(workload, model="mlp64")))
        fused = simulation_of(workload)
        others = simulation_of(workload, algorithm="centralized"), simulation_of(workload, fusion="never")
        block = min(workload.n, fused.network.fusion.block) or "–"
        yield name, workload.n, workload.batch_size, block, *ratios(limit, *map(advancing, (fused, *others)))


def threads(workloads: Sequence[Workload]) -> Table:
    """Compare two threads with one."""
    yield "module", "n", "B", "one thread, ms", "two threads"
    for workload in workloads or CUSTOM:
        both = (torch_threads(count)(advancing(simulation_of(workload))) for count in (1, 2))
        yield workload.model, workload.n, workload.batch_size, *ratios(*both)


def memory(workloads: Sequence[Workload]) -> Table:
    """Measure the time and the peak memory of a step as n grows."""
    yield "module", "n", "B", "ms per step", "parameters, MB", "peak, MB", "peak with fusion=never, MB"
    for workload in workloads or [Workload("lenet", n, 8) for n in (64, 256, 1024)]:
        simulation = simulation_of(workload)
        size = 4e-6 * workload.n * simulation.network.layout.d
        peaks = [peak(workload, fusion=setting)["peak_over_ensemble"] * size for setting in ("auto", "never")]
        yield (
            workload.model,
            workload.n,
            workload.batch_size,
            *ratios(advancing(simulation)),
            *map(round, (size, *peaks)),
        )


TABLES: dict[str, Callable[[Sequence[Workload]], Table]] = {table.__name__: table for table in (steps, threads, memory)}


def main(table: str = "steps", *cases: str) -> None:
    """Print a table, for its own workloads or for cases such as lenet:16:8."""
    workloads = [Workload(name, int(n), int(size)) for name, n, size in (case.split(":") for case in cases)]
    keep_freed_memory()
    print(f"{cpu_name()}, torch {torch.__version__}\n")
    with torch_threads(1):
        for number, row in enumerate(TABLES[table](workloads)):
            print("|", " | ".join(map(str, row)), "|", flush=True)
            if not number:
                print("| --- " * len(row) + "|")


if __name__ == "__main__":
    main(*sys.argv[1:])
