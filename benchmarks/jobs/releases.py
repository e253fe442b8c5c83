"""Compare this checkout with an earlier commit, each in its own processes: commands, steps and peak memory."""

from __future__ import annotations

import compileall
import json
import os
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import astuple
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from ..suite import FULL
from ..workloads import Workload
from .rows import Pair, row

ROOT = Path(__file__).parents[2]
EARLIER = "the earlier release"
NET = """
from torch import nn

class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(288, 10))
"""
COMMANDS = {
    "README's `dsgd run` of 15 runs": (
        "run task=digits task.partition=dirichlet task.partition.alpha=0.1 n=16 topology=ring,torus,complete "
        "algorithm=adapt_then_combine steps=200 seed=0,1,2,3,4 --out runs/graphs"
    ),
    "`dsgd table` on these": "table runs/graphs --y test_accuracy_replicas_worst --y bytes_sent --percent",
    "README's `dsgd equivalence`": (
        "equivalence --model net.py:Net task=digits topology=ring n=16 lr=0.2 steps=120 --out runs/sam"
    ),
}
# For each workload on stdin, this prints the median seconds of a few steps.
STEPPER = """
import json, statistics, sys, torch
from benchmarks import speed, workloads
speed.keep_freed_memory()
speed.WARM_UP, speed.LEAST, latest = 1, 1, None
for line in sys.stdin:
    if line != latest:
        latest, workload = line, workloads.Workload(*json.loads(line))
        torch.set_num_threads(workload.threads)
        step = speed.advancing(speed.simulation_of(workload))
    print(statistics.median(speed.timed({"": step}, 0.1)[""]), flush=True)
"""
TURNS = 5  # of each workload in one pair of processes
# This prints the megabytes that a run with the default metrics adds to the process at its peak.
PEAK = """
import json, sys, torch, dsgd
from benchmarks.workloads import MODELS, Noise
def peak():
    return int(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]) / 1e3
settings, before = json.loads(sys.argv[1]), peak()
model, shape = MODELS[settings.pop("model")]
task = dsgd.Task(Noise(shape), *([dsgd.data.Dirichlet(0.1)] if settings.pop("skewed", False) else []))
dsgd.train(task=task, model=model, steps=3, lr=0.001, **settings)
print(peak() - before)
"""
TORCH_ADAMW = {"name": "torch", "kind": "AdamW"}
MEMORY = {
    "lenet": {"model": "lenet", "n": 16, "batch_size": 8},
    "bn16": {"model": "bn16", "n": 4},
    "mlp with `torch.optim.AdamW`": {"model": "mlp", "n": 64, "optimizer": TORCH_ADAMW},
    "lenet on shards below the batch size": {"model": "lenet", "n": 16, "batch_size": 128, "skewed": True},
}


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Yield a temporary folder with the source of a commit. Both versions get cached bytecode."""
    packages = "dsgd", "topologies", "benchmarks"
    archive = subprocess.run(["git", "archive", commit, *packages], cwd=ROOT, check=True, stdout=subprocess.PIPE)
    with TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
        for package in packages:
            compileall.compile_dir(ROOT / package, quiet=1)
            compileall.compile_dir(Path(folder, package), quiet=1)
        yield Path(folder)


def environment(source: Path) -> dict[str, str]:
    """Return the variables of a process that uses this source, and all cores as the command does."""
    inherited = {name: value for name, value in os.environ.items() if name != "OMP_NUM_THREADS"}
    return inherited | {"PYTHONPATH": str(source), "OMP_WAIT_POLICY": "PASSIVE"}


def output_of(source: Path, folder: Path, *words: str) -> str:
    """Run Python in a folder, and return what it prints."""
    command = [sys.executable, *words]
    ended = subprocess.run(command, cwd=folder, env=environment(source), capture_output=True, text=True)
    if ended.returncode:
        raise RuntimeError(ended.stderr)
    return ended.stdout


def commands(earlier: Path, rounds: int) -> Iterator[str]:
    """Compare the wall time of README's commands, start-up included."""
    folders = {ROOT: earlier / "ours", earlier: earlier / "theirs"}
    pairs: dict[str, list[Pair]] = defaultdict(list)

    def seconds(source: Path, command: str) -> float:
        began = time.perf_counter()
        output_of(source, folders[source], "-m", "dsgd.cli", *command.split())
        return time.perf_counter() - began

    for _ in range(rounds):
        for folder in folders.values():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            (folder / "net.py").write_text(NET, "utf-8")
        for name, command in COMMANDS.items():
            pairs[name].append((seconds(ROOT, command), seconds(earlier, command)))
    for name in COMMANDS:
        yield row(name, EARLIER, pairs[name])


def steps(earlier: Path, rounds: int) -> Iterator[str]:
    """Compare the steps of `dsgd bench --full`. Each round has new processes, whose heaps differ."""
    pairs: dict[Workload, list[Pair]] = defaultdict(list)
    for _ in range(rounds):
        with _stepper(ROOT) as ours, _stepper(earlier) as theirs:
            for workload in FULL:
                turns = [(_milliseconds(ours, workload), _milliseconds(theirs, workload)) for _ in range(TURNS)]
                pairs[workload].append((median(turn[0] for turn in turns), median(turn[1] for turn in turns)))
    for workload in FULL:
        name = "a step of {}, n = {}, B = {}, {}, threads: {}".format(*astuple(workload))
        yield row(name, EARLIER, pairs[workload], "ms")


def _stepper(source: Path) -> subprocess.Popen[str]:
    words, pipe = [sys.executable, "-c", STEPPER], subprocess.PIPE
    return subprocess.Popen(words, cwd=source, env=environment(source), stdin=pipe, stdout=pipe, text=True)


def _milliseconds(stepper: subprocess.Popen[str], workload: Workload) -> float:
    assert stepper.stdout
    print(json.dumps(astuple(workload)), file=stepper.stdin, flush=True)
    return 1e3 * float(stepper.stdout.readline())


def memory(earlier: Path, rounds: int) -> Iterator[str]:
    """Compare the peak memory of single runs, beyond that of importing torch."""

    def peak(source: Path, settings: object) -> float:
        return float(output_of(source, source, "-c", PEAK, json.dumps(settings)))

    for name, settings in MEMORY.items():
        pairs = [(peak(ROOT, settings), peak(earlier, settings)) for _ in range(rounds)]
        yield row(f"peak memory of {name}", EARLIER, pairs, "MB")
