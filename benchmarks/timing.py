"""The cost of counting the workers' seconds, in the cheapest step between two processes: `python -m benchmarks.timing`.

Each worker takes turns of some steps with its timesheet, and of as many steps with the timed blocks taken out.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, nullcontext
from statistics import median, quantiles
from unittest.mock import patch

import torch
from torch.multiprocessing import get_context

from dsgd.ensemble.timesheet import Timesheet, begin_training
from dsgd.gossip import Distributed
from dsgd.gossip.distributed.transport import Gloo, listening_store, store_at
from dsgd.training import Run
from dsgd.training.simulation import Simulation
from topologies import blocks

HOST, TIMEOUT = "127.0.0.1", 60.0
PAIRS, STEPS = 1000, 10
TIMED_MODULES = ("dsgd.learning_task.feed", "dsgd.gossip.distributed.communicator")
NOTHING = nullcontext()


def work(me: int, port: int) -> None:
    """Take the turns in one of the two workers. The first prints the result."""
    torch.set_num_threads(1)
    run = Run(task="digits", model="linear", topology="ring", n=4, batch_size=4, steps=2 * PAIRS * STEPS)
    transport = Gloo(store_at(HOST, port, TIMEOUT), me, 2, HOST, TIMEOUT)
    simulation = Simulation(run, Distributed(blocks(run.schedule, 2), transport), torch.device("cpu"))
    world, timesheet = simulation.start(), Timesheet()
    seconds: dict[bool, list[float]] = {True: [], False: []}
    for pair in range(PAIRS):
        for is_timed in (pair % 2 == 0, pair % 2 == 1):
            with ExitStack() as stack:
                stack.enter_context(timesheet.counting())
                begin_training()
                for module in () if is_timed else TIMED_MODULES:
                    stack.enter_context(patch(f"{module}.Spending", lambda *_: NOTHING))
                transport.await_all()
                began = time.perf_counter()
                for _ in range(STEPS):
                    world = simulation.advance(world, spend=True)
                seconds[is_timed].append((time.perf_counter() - began) / STEPS)
    if me == 0:
        ratios = [timed / bare for timed, bare in zip(seconds[True], seconds[False], strict=True)]
        low, middle, high = quantiles(ratios)
        print(f"a step without timing: {1000 * median(seconds[False]):.2f} ms")
        print(f"with timing: {middle:.3f} times as long (quartiles {low:.3f} and {high:.3f} of {PAIRS} pairs)")


def main() -> None:
    store, port = listening_store(HOST, TIMEOUT)
    workers = [get_context("spawn").Process(target=work, args=(me, port)) for me in range(2)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    del store  # only now, since the workers meet there


if __name__ == "__main__":
    main()
