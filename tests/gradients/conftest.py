"""A mini-batch of real examples."""

import pytest

from dsgd.gossip import Local
from dsgd.models import Mlp
from dsgd.training.simulation import Simulation
from tests.helpers.estimates import CPU


@pytest.fixture
def batch(small):
    """A mini-batch of each of four replicas that have left their start."""
    simulation = Simulation(small(model=Mlp((8,)), batch_size=8), Local(4), CPU)
    world = simulation.start()
    for _ in range(5):
        world = simulation.advance(world)
    return simulation.replicas.objective(5), world.ensemble.params
