"""Eight replicas with unlike least-squares problems: all is known of them, and NumPy can follow every step."""

from dataclasses import dataclass
from functools import cache

import numpy as np
import torch

import dsgd
from dsgd.data import DataSet, Examples
from dsgd.gossip import Local
from dsgd.gradients import Estimate, Plain
from dsgd.models import Linear
from dsgd.training.simulation import Simulation
from topologies import Static, Topology

N, FEATURES, EACH = 8, 3, 4
LR = 0.05


@dataclass(frozen=True)
class Problems:
    """Four examples a replica, each around a place of its own; the loss is (w x + b - y)^2 with y = -1, 1."""

    def load(self):
        return _data()


@cache
def _data():
    draw = np.random.default_rng(3)
    x = draw.normal(size=(N, EACH, FEATURES)) + draw.normal(size=(N, 1, FEATURES))
    y = draw.integers(0, 2, size=(N, EACH)) | (np.arange(N)[:, None] % 2)
    found = Examples((x / 2).reshape(-1, FEATURES).astype(np.float32), y.ravel())
    return DataSet(found, found, 2, "quadratics", "signed_squared_error")


@dataclass(frozen=True)
class InOrder:
    """The first replica has the first examples."""

    def shards(self, labels, n, seed):
        return tuple(np.array_split(np.arange(len(labels)), n))


def quadratic(graph="ring", n=N, **settings):
    """A run with full batches, which compute exact gradients."""
    given = {"topology": Static(Topology(graph, n)), "learning_rate": LR} | settings
    task = dsgd.Task(Problems(), InOrder())
    defaults = {"model": Linear(), "batch_size": "full", "dtype": "float64", "steps": 10_000, "metrics": ()}
    return dsgd.Run(task=task, **(defaults | given))


@cache
def _examples():
    data = Problems().load().train
    x = np.concatenate([data.x.astype(float), np.ones((len(data.y), 1))], axis=1).reshape(N, EACH, -1)
    return x, 2.0 * data.y.reshape(N, EACH) - 1


def gradients(w):
    """The gradient of each replica's loss at its own parameters, (n, d)."""
    x, y = _examples()
    return 2 * np.einsum("nek,ne->nk", x, np.einsum("nek,nk->ne", x, w) - y) / EACH


@dataclass(frozen=True)
class ClosedForm(Plain):
    """These gradients in place of autograd's, which take more than half of so small a step. The loss is not needed."""

    def estimate(self, objective, p, noise, memory, at):
        grads = p.like(torch.from_numpy(gradients(p.matrix.numpy())).to(p.matrix.dtype))
        return Estimate(torch.zeros(N, dtype=p.matrix.dtype), grads, memory)


def best():
    """The minimum of the mean loss."""
    x, y = _examples()
    return np.linalg.lstsq(x.reshape(N * EACH, -1), y.ravel(), rcond=None)[0]


def path(run, steps):
    """The parameters (n, d) at the start and after each step."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    world = simulation.start()
    yield world.ensemble.params.matrix.numpy().copy()
    for _ in range(steps):
        world = simulation.advance(world)
        yield world.ensemble.params.matrix.numpy().copy()


def end(run, steps):
    """The parameters after these steps."""
    *_, last = path(run, steps)
    return last
