"""What n asynchronous gradients cost beside a synchronous step, in turns: `python -m benchmarks.asynchrony`.

Batch 32 on one thread. AD-PSGD trains the MLP 784-200-10 on a torus of 64. Stale gossip trains it on rings of 16 and
256, and also the default MLP on digits, whose step is so short that Python's overhead decides.
"""

from __future__ import annotations

from dataclasses import replace
from statistics import median
from typing import Any

import torch

from dsgd.algorithms import AdaptThenCombine
from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import torch_threads
from dsgd.gossip import Local
from dsgd.training import Run
from dsgd.training.simulation import Simulation

from .speed import advancing, timed
from .workloads import Workload

SECONDS = 5.0  # for each row
SPREAD = {"network": {"name": "datacenter", "spread": 0.3}}
PAIRS: dict[str, dict[str, Any]] = {
    "equal speeds": {},
    "step times with spread 0.3": SPREAD,
    "one node ten times slower": {"network": {"name": "datacenter", "stragglers": [0], "slower": 10}},
    "spread 0.3, momentum": SPREAD | {"optimizer": {"name": "sgd", "momentum": 0.9}},
    "spread 0.3, SAM": SPREAD | {"gradient": "sam"},
    "spread 0.3, gradient noise": SPREAD | {"gradient_noise": 0.01},
}
LATE = {"step_time": "10 ms", "latency": "25 ms"}
JITTER = {"step_time": "10 ms", "latency": "2 ms", "spread": 0.3, "latency_spread": 0.5}


class Custom(AdaptThenCombine):
    """A user's algorithm, whose replicas share a pass only at equal counts of turns."""


class Declared(AdaptThenCombine):
    """The same algorithm, whose replicas share a pass at any counts."""

    ignores_step = True


STALE: dict[str, dict[str, Any]] = {
    "consensus, equal speeds": {"network": LATE},
    "consensus, jitter": {"network": JITTER},
    "adapt_then_combine, jitter": {"network": JITTER, "algorithm": "adapt_then_combine"},
    "custom algorithm, jitter": {"network": JITTER, "algorithm": Custom()},
    "custom with ignores_step, jitter": {"network": JITTER, "algorithm": Declared()},
    "consensus, jitter, loss and churn": {
        "network": JITTER,
        "links": [{"name": "lossy", "probability": 0.1}, {"name": "participation", "probability": 0.9}],
    },
}


def compared(name: str, synchronous: Run, **asynchronous: Any) -> str:
    """Return a line on one case."""
    runs = {"synchronous": synchronous, "asynchronous": replace(synchronous, **asynchronous)}
    steps = {kind: advancing(Simulation(run, Local(run.n), torch.device("cpu"))) for kind, run in runs.items()}
    taken = timed(steps, SECONDS)
    ratio = median(b / a for a, b in zip(taken["synchronous"], taken["asynchronous"], strict=True))
    return f"{name:64} {ratio:5.2f} synchronous steps, {1000 * median(taken['synchronous']):.1f} ms each"


def main() -> None:
    for name, settings in PAIRS.items():
        run = replace(Workload(n=64, graph="torus").run(), **settings)
        print(compared(f"ad_psgd, {name}", run, algorithm="ad_psgd"), flush=True)
    for n in (16, 256):
        runs = {"784-200-10": Workload(n=n).run(), "digits": Run(task="digits", n=n, metrics=())}
        for model, run in runs.items():
            for name, settings in STALE.items():
                print(compared(f"{model}, n = {n}, {name}", replace(run, **settings), max_staleness=8), flush=True)


if __name__ == "__main__":
    keep_freed_memory()
    with torch_threads(1):
        main()
