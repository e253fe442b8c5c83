"""Snapshots of real ensembles."""

import pytest
import torch

from dsgd.gossip import Local
from dsgd.training.engine.evaluation.measuring import whole_snapshot
from dsgd.training.engine.simulation import Simulation


@pytest.fixture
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
