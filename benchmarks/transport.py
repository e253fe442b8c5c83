"""What shared memory and pipes gain for workers on one machine: `python -m benchmarks.transport [WORKERS]`.

All workers take steps in turns with each transport, on one thread each. Without pipes, the headers of rows in shared
memory go through gloo. Without shared memory, the rows do too.
"""

from __future__ import annotations

import multiprocessing
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from statistics import median

import torch
from torch._C._distributed_c10d import PrefixStore, Store

from dsgd.algorithms import Centralized
from dsgd.backends.local import keep_freed_memory
from dsgd.gossip import Distributed
from dsgd.gossip.distributed.transport import Gloo, listening_store, store_at
from dsgd.training import Run
from dsgd.training.simulation import Simulation

from .speed import advancing
from .workloads import Step, Workload

HOST = "127.0.0.1"
TIMEOUT = 120.0  # seconds
ROUNDS = 15
STEPS = 20  # in one turn
WAYS = ("both", "without pipes", "without shared memory", "without either")


def runs(workers: int) -> Iterator[tuple[str, Run]]:
    default = replace(Run(), metrics=())
    yield f"MLP 784-200-10, n = {workers}", Workload(n=workers).run()
    yield "MLP 784-200-10, n = 16", Workload(n=16).run()
    yield "the default run on digits, n = 16", default
    yield "the same, centralized", replace(default, algorithm=Centralized())


def step_by(way: str, run: Run, store: Store, me: int, workers: int) -> Step:
    """Return this worker's step, over a transport of its own."""
    transport = Gloo(store, me, workers, HOST, TIMEOUT)
    if way in ("without pipes", "without either"):
        transport._lines = {}
    if way in ("without shared memory", "without either"):
        transport.mates = {}
    blocks = tuple(tuple(block.tolist()) for block in torch.arange(run.n).tensor_split(workers))
    return advancing(Simulation(run, Distributed(blocks, transport), torch.device("cpu")))


def work(store: Store, me: int, workers: int) -> None:
    """Take the steps of one worker. The first worker prints the milliseconds per step, and their ratios."""
    torch.set_num_threads(1)
    keep_freed_memory()
    for title, run in runs(workers):
        steps = {way: step_by(way, run, PrefixStore(f"{title} {way}", store), me, workers) for way in WAYS}
        taken: dict[str, list[float]] = {way: [] for way in WAYS}
        for _ in range(ROUNDS):
            for way, step in steps.items():
                began = time.perf_counter()
                for _ in range(STEPS):
                    step()
                taken[way].append(1e3 * (time.perf_counter() - began) / STEPS)
        if me == 0:
            for way, times in taken.items():
                ratio = median(one / both for one, both in zip(times, taken["both"], strict=True))
                print(f"{title}, {way}: {median(times):.2f} ms, {ratio:.2f} of both", flush=True)


def other_worker(port: int, me: int, workers: int) -> None:
    work(store_at(HOST, port, TIMEOUT), me, workers)


def main(workers: int) -> None:
    store, port = listening_store(HOST, TIMEOUT)
    spawn = multiprocessing.get_context("spawn")
    others = [spawn.Process(target=other_worker, args=(port, me, workers), daemon=True) for me in range(1, workers)]
    for other in others:
        other.start()
    work(store, 0, workers)
    for other in others:
        other.join()


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 2)
