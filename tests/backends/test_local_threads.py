"""Threads go to the steps whose arithmetic repays them, which the trained parameters alone do not show."""

import pytest
import torch
from torch import nn

from dsgd import Run
from dsgd.backends.local import SMALL_STEP
from dsgd.data import from_torch
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation


def multiplications(**settings):
    run = Run(**settings)
    return Simulation(run, Local(run.n), torch.device("cpu")).multiplications


@pytest.mark.slow
def test_a_filter_counts_for_the_size_of_its_images():
    images = torch.utils.data.TensorDataset(torch.zeros(512, 1, 28, 28), torch.arange(512) % 10)
    assert multiplications(task="digits", model="cnn") < SMALL_STEP
    assert multiplications(task=from_torch(images, images), model="cnn") > SMALL_STEP


def test_frozen_weights_count():
    module = nn.Sequential(nn.Flatten(), nn.Linear(64, 20, bias=False), nn.Linear(20, 10, bias=False))
    module[1].requires_grad_(False)
    assert multiplications(task="digits", model=module, n=4, batch_size=8) == 3 * (64 * 20 + 20 * 10) * 4 * 8
