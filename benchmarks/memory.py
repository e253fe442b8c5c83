"""How much memory a run of one workload needs beside its data, in ensembles of (n, d) numbers.

python -m benchmarks.memory [STEPS [ROW ...]]    # whole runs of 8 users' modules, by optimizer

`peak` is measured in several processes of its own, on Linux: the kernel's record of the most that was resident, set
back when examples and libraries are loaded, less what was resident then. They differ by where the C library finds room.
"""

from __future__ import annotations

import ctypes
import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import median
from typing import Any

PROCESSES, STEPS = 5, 6
PROGRAM = """
import sys
from dsgd.storage.bundled import shipped_package
shipped_package("benchmarks")
from dsgd_benchmarks.memory import {0}
{0}(*sys.argv[1:])
"""
WORKLOAD, WHOLE_RUN = "report", "report_whole_run"
REPLICAS, LAYERS, WIDTH = 8, 10, 1000
MOMENTUM = {"name": "sgd", "momentum": 0.9}
ROWS: dict[str, dict[str, Any]] = {
    "sgd": {},
    "momentum": {"optimizer": MOMENTUM},
    "adamw": {"optimizer": "adamw"},
    "sam": {"gradient": "sam"},
    "sam+momentum": {"gradient": "sam", "optimizer": MOMENTUM},
    "sam+adamw": {"gradient": "sam", "optimizer": "adamw"},
    "nesterov+decay+clip": {
        "optimizer": MOMENTUM | {"nesterov": True, "weight_decay": 1e-4, "decay": "weights"},
        "clip_norm": 1.0,
    },
    "lamb": {"optimizer": "lamb"},
    "grouped": {"optimizer": {"name": "grouped", "parameters": ["*.bias"], "rest": "adamw"}},
    "torch": {"optimizer": {"name": "torch", "kind": "AdamW"}},
    "adapt_then_combine+adamw": {"algorithm": "adapt_then_combine", "optimizer": "adamw"},
    "gradient_tracking+adamw": {"algorithm": "gradient_tracking", "optimizer": "adamw"},
    "diloco+adamw": {"algorithm": "diloco", "optimizer": "adamw", "local_steps": 2},
}


def peak(workload: Any, **changes: Any) -> dict[str, float]:
    """Bytes of one ensemble, and the peak over them: the median of fresh processes, and the worst."""
    found = [_of_process(WORKLOAD, json.dumps(asdict(workload)), json.dumps(changes)) for _ in range(PROCESSES)]
    peaks = [each["peak_bytes"] / each["ensemble_bytes"] for each in found]
    return {
        "ensemble_bytes": found[0]["ensemble_bytes"],
        "peak_over_ensemble": median(peaks),
        "worst_peak_over_ensemble": max(peaks),
    }


def _of_process(function: str, *arguments: str) -> dict[str, int]:
    command = [sys.executable, "-c", PROGRAM.format(function), *arguments]
    answer = subprocess.run(command, capture_output=True, text=True, check=True)
    found: dict[str, int] = json.loads(answer.stdout)
    return found


def report(workload: str, changes: str) -> None:
    """Runs the workload and prints the bytes of one ensemble and of the peak."""
    from dsgd.backends.local import keep_freed_memory
    from dsgd.ensemble.allocator import forget_freed
    from dsgd.ensemble.threads import torch_threads

    from .speed import advancing, simulation_of
    from .workloads import Workload

    keep_freed_memory()
    asked = Workload(**json.loads(workload))
    with torch_threads(asked.threads):
        advancing(simulation_of(asked, **json.loads(changes)))()  # whatever is loaded or compiled at first use
        simulation = simulation_of(asked, **json.loads(changes))
        ensemble = asked.n * simulation.network.layout.d * 4
        forget_freed()
        ctypes.CDLL(None).malloc_trim(0)
        before = _forget_peak()
        step = advancing(simulation)
        for _ in range(STEPS):
            step()
    print(json.dumps({"ensemble_bytes": ensemble, "peak_bytes": _resident("VmHWM") - before}))


def table(steps: int, rows: Sequence[str]) -> None:
    """Print the peak of whole runs above that of a tiny one, in ensembles, each from a process of its own."""
    print("| run | peak, in ensembles |\n| --- | --- |")
    for row in rows:
        found = _of_process(WHOLE_RUN, row, str(steps))
        print(f"| {row} | {found['peak_bytes'] / found['ensemble_bytes']:.2f} |", flush=True)


def report_whole_run(row: str, steps: str) -> None:
    """Train a tiny module and then one of 10 million parameters, and print what the second adds to the peak.

    Both runs have the check of the module, the default metrics and a result. Loading numba, where it is installed,
    adds a quarter of an ensemble.
    """
    from torch import nn

    import dsgd

    def train(width: int, steps: int) -> Any:
        def module() -> nn.Module:
            hidden = (
                layer for _ in range(LAYERS) for layer in (nn.Linear(width, width), nn.LayerNorm(width), nn.GELU())
            )
            return nn.Sequential(nn.Flatten(), nn.Linear(64, width), *hidden, nn.Linear(width, 10))

        return dsgd.train(dsgd.Run("digits", module, n=REPLICAS, steps=steps, lr=1e-3, **ROWS[row]))

    train(32, 2)
    before = _resident("VmHWM")
    result = train(WIDTH, int(steps))
    ensemble = sum(leaf.nbytes for leaf in result.params.values())
    print(json.dumps({"ensemble_bytes": ensemble, "peak_bytes": _resident("VmHWM") - before}))


def _forget_peak() -> int:
    """Sets the record back to what is resident now, in bytes."""
    Path("/proc/self/clear_refs").write_text("5")
    return _resident("VmRSS")


def _resident(name: str) -> int:
    """A line of the process's status, in bytes."""
    lines = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    return 1024 * int(lines[name].split()[0])


if __name__ == "__main__":
    table(int(sys.argv[1]) if sys.argv[1:] else 100, sys.argv[2:] or [*ROWS])
