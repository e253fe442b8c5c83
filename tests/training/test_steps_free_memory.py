"""A step leaves nothing of its replicas behind, without the help of Python's collector of cycles."""

import gc
import weakref

import pytest
import torch
from torch import nn

from dsgd.gossip import Local
from dsgd.training.simulation import Simulation


def odd(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8), nn.Dropout(0.1), nn.Linear(8, classes))


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"model": odd},
        {"model": odd, "gradient": "m_sam", "micro_batch_size": 4},
        {"model": odd, "loss": "label_smoothing", "twins": ["centralized"]},
        {"model": {"name": "resnet8", "norm": "batch"}},
    ],
)
def test_the_replicas_of_past_steps_are_gone(small, settings):
    simulation = Simulation(small(batch_size=8, **settings), Local(4), torch.device("cpu"))
    world, past = simulation.start(), []
    gc.disable()
    try:
        for _ in range(3):
            past.append(weakref.ref(world.ensemble.params.matrix))
            world = simulation.advance(world)
        assert [matrix() is None for matrix in past] == [True] * 3
    finally:
        gc.enable()
