"""Snapshots of real ensembles."""

import pytest
import torch

from dsgd.data import from_torch
from dsgd.gossip import Local
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.simulation import Simulation


@pytest.fixture(scope="session")
def points():
    """64 points with five coordinates in three classes, on which a model is small enough for its dense Hessian."""
    y = torch.arange(64) % 3
    x = torch.randn(64, 5, generator=torch.Generator().manual_seed(0)) + torch.eye(5)[y]
    examples = list(zip(x, y, strict=True))
    return from_torch(examples, examples[:10])


@pytest.fixture(scope="session")
def snapshot_of():
    """What metrics see at the end of a run."""

    def at_the_end(run):
        simulation = Simulation(run, Local(run.n), torch.device("cpu"))
        world = simulation.start()
        while world.step < run.steps:
            world = simulation.advance(world)
        snapshot = whole_snapshot(simulation, world)
        assert snapshot is not None
        return snapshot

    return at_the_end
