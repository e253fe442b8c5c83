"""The share of a run's time that goes into measuring, for a run by epochs and for the equal run by steps.

python -m benchmarks.measuring                        # task=fashion_mnist model=cnn epochs=5; takes minutes
python -m benchmarks.measuring topology.n=4 epochs=1  # with overrides, as `dsgd run` takes them

The run by steps takes the same steps, so it is not trained: its share is extrapolated from one of its measurements.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from dataclasses import replace

import torch

from dsgd.backends.local import keep_freed_memory, threads_for
from dsgd.config import load_config
from dsgd.ensemble.threads import side_by_side
from dsgd.gossip import Local
from dsgd.metrics import Values
from dsgd.training import Run
from dsgd.training.engine.loop import Monitor, ObserverTraits, metrics_due, simulate
from dsgd.training.engine.simulation import Simulation

RUN = {"task": "fashion_mnist", "model": "cnn", "epochs": 5}


def seconds_by_epochs(simulation: Simulation) -> tuple[float, list[float]]:
    """Train the run. Return the seconds of its steps, and of each measurement, the first and the last included."""
    training, measurements, latest = 0.0, list[float](), time.perf_counter()

    def lap() -> float:
        nonlocal latest
        before, latest = latest, time.perf_counter()
        return latest - before

    def stepped(step: int) -> None:
        nonlocal training
        training += lap()

    def noted(row: Values) -> None:
        measurements.append(lap())

    simulate(simulation, [ObserverTraits(stepped=stepped, measured=noted)])
    return training, measurements


def seconds_of_measurement(simulation: Simulation) -> float:
    """Return the seconds of one measurement of a run by steps; all of them do the same work."""
    world = simulation.advance(simulation.start())
    began = time.perf_counter()
    Monitor(simulation).measure(world, simulation.run.metrics)
    return time.perf_counter() - began


def prepared(run: Run) -> Simulation:
    return Simulation(run, Local(run.n), torch.device("cpu"))


def main(overrides: Sequence[str] = ()) -> None:
    run = load_config(RUN, overrides)
    by_steps = replace(run, steps=run.steps)
    keep_freed_memory()
    simulation = prepared(run)
    with side_by_side(threads := threads_for(simulation.multiplications)):
        training, each = seconds_by_epochs(simulation)
        one = seconds_of_measurement(prepared(by_steps))
    count = sum(bool(metrics_due(by_steps, step)) for step in range(run.steps + 1))
    print(f"n = {run.n}, threads: {threads}; {run.steps} steps take {training:.1f} s\n")
    print("| run | measurements | their seconds | share |\n| --- | --- | --- | --- |")
    rows = {
        f"epochs={run.epochs}": (len(each), sum(each), f", the last {each[-1]:.1f}"),
        f"steps={run.steps}": (count, count * one, ", extrapolated from one"),
    }
    for name, (times, seconds, note) in rows.items():
        print(f"| `{name}` | {times} | {seconds:.1f}{note} | {seconds / (seconds + training):.2f} |")


if __name__ == "__main__":
    main(sys.argv[1:])
