"""A user's components, each with a bug that `fail` raises. The command loads this file too."""

from dataclasses import dataclass
from functools import partial

import torch
from torch import nn

from dsgd.data import from_torch
from dsgd.gradients import Estimate
from dsgd.training import Task


def fail():
    raise AttributeError("planted")


def data():
    x = torch.rand(64, 3, generator=torch.Generator().manual_seed(0))
    return (x, torch.arange(64) % 4), (x[:7], torch.arange(7) % 4)


def bad_data():
    fail()


class Net(nn.Module):
    def __init__(self, bug=""):
        super().__init__()
        self.head, self.bug = nn.Linear(3, 4), bug
        if bug == "constructor":
            fail()

    def forward(self, x):
        if self.bug == "forward" or (self.bug, len(x)) in (("training", 11), ("evaluation", 7)):
            fail()
        return Backward.apply(self.head(x)) if self.bug == "backward" else self.head(x)


class Backward(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x):
        return x.clone()

    @staticmethod
    def backward(ctx, gradient):
        fail()


def layers():
    return nn.Sequential(nn.Linear(3, 5), nn.ReLU(), nn.Linear(6, 4))


class Examples(torch.utils.data.Dataset):
    def __len__(self):
        return 64

    def __getitem__(self, index):
        fail()


def collate(items):
    if len(items) == 11:
        fail()
    return torch.utils.data.default_collate(items)


def lazy_task(workers=0):
    train, test = (torch.utils.data.TensorDataset(*split) for split in data())
    loader = torch.utils.data.DataLoader(train, 2, collate_fn=collate, num_workers=workers)
    return Task(from_torch(loader, test, lazy=True))


def transform(x):
    fail()


def loss(outputs, y):
    fail()


def metric(module):
    fail()


class Optimizer(torch.optim.SGD):
    def step(self):
        fail()


@dataclass(frozen=True)
class Gradient:
    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        if at.step == 2:
            fail()
        return Estimate(*objective.loss_and_grad(p), memory)


@dataclass(frozen=True)
class Algorithm:
    def init(self, p):
        return {}

    def advance(self, state, step):
        if step.at.step == 2:
            fail()
        state, _ = step.estimate(state)
        return state.at(step.mix(state.params))


class Callback:
    def measured(self, row):
        if row["step"] == 3:
            fail()


def settings(place):
    """Return the keywords of a short job with a bug in this place."""
    bugs = {
        "dataset": lambda: {"task": Examples()},
        "collate": lambda: {"task": lazy_task()},
        "loader": lambda: {"task": lazy_task(workers=1)},
        "data": lambda: {"task": bad_data},
        "transform": lambda: {"augment": (transform,)},
        "loss": lambda: {"loss": loss},
        "metric": lambda: {"metrics": (metric,)},
        "optimizer": lambda: {"optimizer": Optimizer},
        "gradient": lambda: {"gradient": Gradient()},
        "algorithm": lambda: {"algorithm": Algorithm()},
        "callback": lambda: {"observers": [Callback()]},
    }
    healthy = {"task": data, "model": partial(Net, bug=place), "n": 4, "steps": 3, "batch_size": 11}
    return healthy | bugs.get(place, dict)()
