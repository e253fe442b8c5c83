"""Tiny runs for the tests of sweeps, and ways to interrupt and compare them."""

import os
import signal
from pathlib import Path

import dsgd
from dsgd.cli.results.sweep_tables import read_outcome
from dsgd.storage.run_folder import read_events
from dsgd.sweeps.results.run_store import read_store

TINY = {"task": {"name": "digits", "train_size": 64}, "model": "linear", "n": 3, "batch_size": 4, "measure_every": 4}
WORDS = ["task=digits", "task.train_size=64", "model=linear", "n=3", "batch_size=4", "measure_every=4"]
LOSS = "train_loss_mean_model"


def seeded(seeds=(0, 1), **settings):
    return dsgd.grid(lambda seed: dsgd.Run(**TINY | {"steps": 10} | settings, seed=seed), seed=seeds)


class Signals:
    """Sends one signal to this process once a run has reached a step."""

    def __init__(self, step, number=signal.SIGTERM):
        self.step, self.number = step, number

    def stepped(self, step):
        if self.number and step >= self.step:
            number, self.number = self.number, None
            os.kill(os.getpid(), number)


class Steps(list):
    stepped = list.append


def current(folder):
    return [run for run in read_store(Path(folder)).runs if not run.replaced]


def summary_of(folder):
    return read_outcome(folder, read_store(folder).runs).summary


def states(folder):
    return [run.state for run in read_store(Path(folder)).runs]


def resumed_at(folder):
    """Return the steps from which each run has continued."""
    return [[one["step"] for one in read_events(run.path) if one["event"] == "resumed"] for run in current(folder)]


def assert_same_bits(folder, other):
    """The runs that count in two folders have the same logs, ledgers, snapshots and replicas."""

    def files(whole):
        patterns = ("metrics.jsonl", "traffic.json", "*.safetensors", "snapshots/*")
        found = ((run, file) for run in current(whole) for pattern in patterns for file in run.path.glob(pattern))
        return {(run.entry.label, file.name): file.read_bytes() for run, file in found}

    ours, theirs = files(folder), files(other)
    assert ours
    assert [name for name in ours | theirs if ours.get(name) != theirs.get(name)] == []
