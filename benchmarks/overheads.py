"""What several workers cost beside their steps, in turns: `python -m benchmarks.overheads measuring|start [ROUNDS]`."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from statistics import median
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.supervisor import Terms, supervise
from dsgd.training import Run


def measuring(processes: int) -> float:
    """Return the seconds of a default measurement of the CNN on Fashion-MNIST, by processes of one thread."""
    times: dict[str, float] = {}
    observer: Any = SimpleNamespace(
        stepped=lambda _: times.update(began=time.perf_counter()),
        measured=lambda _: times.update(ended=time.perf_counter()),
    )
    at_the_end = [{"name": name, "every": 0} for name in ("consensus", "accuracy")]
    run = Run(task="fashion_mnist", model="cnn", steps=1, metrics=at_the_end)
    supervise(ProcessesBackend(), Terms(processes, "cpu"), run, [observer])
    return times["ended"] - times["began"]


def python(*arguments: str) -> float:
    """Return the seconds of a whole process."""
    with TemporaryDirectory() as folder:
        began = time.perf_counter()
        subprocess.run([sys.executable, *arguments], cwd=folder, check=True, capture_output=True)
        return time.perf_counter() - began


ONE_STEP = "-m", "dsgd.cli", "run", "task=digits", "steps=1", "backend.actors=2"
CONTENDERS: dict[str, Mapping[str, Callable[[], float]]] = {
    "measuring": {"one process": partial(measuring, 1), "two processes": partial(measuring, 2)},
    "start": {
        "import torch": partial(python, "-c", "import torch"),
        **{name: partial(python, *ONE_STEP, f"backend={name}") for name in ("processes", "ray")},
    },
}

if __name__ == "__main__":
    contenders, count = CONTENDERS[sys.argv[1]], int(sys.argv[2]) if sys.argv[2:] else 5
    rounds = [[timed() for timed in contenders.values()] for _ in range(count)]
    for place, name in enumerate(contenders):
        ratios = [one[place] / one[0] for one in rounds]
        seconds = median(one[place] for one in rounds)
        print(f"{name}: {seconds:.1f} s, {median(ratios):.2f} x the first ({min(ratios):.2f} to {max(ratios):.2f})")
