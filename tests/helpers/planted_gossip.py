"""One gossip step of a real run from vectors that a test has planted."""

from dataclasses import dataclass, replace

import numpy as np
import torch

import dsgd
from dsgd.data import NoData
from dsgd.gossip import Local
from dsgd.gradients import Estimate, Plain
from dsgd.models import Quadratic
from dsgd.training.simulation import Simulation
from tests.helpers.worlds import CPU


@dataclass(frozen=True)
class Still(Plain):
    """No gradient, so that a step is its gossip."""

    def estimate(self, objective, p, noise, memory, at):
        return Estimate(p.matrix.new_zeros(p.rows), p.like(torch.zeros_like(p.matrix)), memory)


def waves(n, d):
    return np.sin(np.outer(np.arange(1, n + 1), np.arange(1, d + 1)))


def gossip_of(shape, rule, topology="complete", dtype="float64", **settings):
    """Return the function that takes the replicas (n, d) through a step of a run with this rule."""
    n, d = shape
    topology = {"graph": topology, "n": n} if isinstance(topology, str) else topology
    parts = {"gradient": Still(), "batch_size": "full", "metrics": (), "aggregation": rule, "dtype": dtype}
    simulation = Simulation(dsgd.Run(NoData(), Quadratic(d), topology, **parts, **settings), Local(n), CPU)
    start = simulation.start()

    def gossip(x):
        state = start.ensemble.at(start.ensemble.params.like(torch.tensor(x, dtype=getattr(torch, dtype))))
        return simulation.advance(replace(start, ensemble=state)).ensemble.params.matrix.double().numpy()

    return gossip


def gossiped(x, rule, *topology, **settings):
    return gossip_of(x.shape, rule, *topology, **settings)(x)
