"""A study whose runs train nothing, and a backend that counts them."""

import math
from dataclasses import dataclass, field
from types import SimpleNamespace

import torch

from dsgd import Result
from dsgd.models import Mlp
from dsgd.study.runner import Claim, Report
from dsgd.training import Run, Task


@dataclass(frozen=True)
class Settings:
    seeds: int = 3
    seed: int = 0


@dataclass(frozen=True)
class FakeRun:
    graph: str
    seed: int
    steps: int = 10
    whole_rounds: bool = field(default=True, kw_only=True)
    evaluation: str = field(default="light", kw_only=True)

    task, model, schedule, n = Task(), Mlp(), Run(n=4).schedule, 4
    pretraining, metrics = Run(n=4).pretraining, ()
    epochs, tokens, learning_rate = None, None, Run(n=4).learning_rate
    local_steps, rounds, local_epochs = 1, None, None
    batch_size, gradient, twins = 32, Run(n=4).gradient, ()
    algorithm, scheme, loss = Run(n=4).algorithm, Run(n=4).scheme, Run(n=4).loss
    algorithm_traits = Run(n=4).algorithm_traits
    links, aggregation, topology = Run(n=4).links, Run(n=4).aggregation, Run(n=4).topology

    def describe(self):
        return {"graph": self.graph, "seed": self.seed}

    def settings(self):
        return vars(self)

    def files(self):
        return ()

    inputs, network, attackers = files, None, ()


class Trainer:
    """Counts the runs it trains; `fails` maps a seed to what is raised for it."""

    def __init__(self, fails=()):
        self.trained, self.fails = [], dict(fails)

    def train(self, run, observers=(), world=None, keeper=None):
        self.trained.append(run)
        for observer in observers:
            observer.measured({"step": 0, "value": run.seed % 2, "missing": math.nan})
        if run.seed in self.fails:
            raise self.fails[run.seed]
        return Result({"w": torch.ones(4, 3)}, [], 0.5, "0" * 64)


def a_study(low=-10.0, high=10.0):
    """Its claim's values are 0, 1, 0, 1, ... by seed."""

    def report(settings, histories):
        values = tuple(rows[-1]["value"] for rows in histories.values())
        return Report([Claim("<b>mean</b>", "claim", values, low, high, "in bounds")])

    def runs(settings):
        return {f"ring, seed {s}": FakeRun("ring", s) for s in range(settings.seed, settings.seed + settings.seeds)}

    presets = {"smoke": Settings(2), "standard": Settings()}
    return SimpleNamespace(__name__="fake", question="Is it?", presets=presets, runs=runs, report=report)


def key(run):
    return f"{run.graph}-{run.seed:04d}-{'0' * 40}"
