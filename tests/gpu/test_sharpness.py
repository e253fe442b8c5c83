"""A module with casts, batch normalisation and no second derivative has the CPU's sharpness on a GPU."""

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import per_replica
from dsgd.metrics import StabilityEdge
from tests.helpers.host import train_on_both

pytestmark = pytest.mark.gpu


class Casting(nn.Sequential):
    def forward(self, x):
        return super().forward(x.float() + torch.zeros(2, device=x.device))


def test_the_sharpness_is_that_of_the_cpu(gpu):
    pairs = [*zip(torch.randn(8, 2), torch.arange(8) % 2, strict=True)]
    model = Casting(nn.Linear(2, 2), nn.BatchNorm1d(2), nn.Hardsigmoid())
    task, metric = (
        per_replica([pairs[:4], pairs[4:]], pairs),
        StabilityEdge(products=3, replicas=False, every=0, tolerance=0.002, fixed_scale=True),
    )
    run = dsgd.Run(task=task, model=model, loss="cross_entropy", n=2, batch_size=4, steps=1, metrics=(metric,))
    found, wanted = (result.history[-1] for result in train_on_both(run))
    for column in "edge_lambda_max", "edge_training_lambda_max", "edge_fixed_lambda_max":
        assert found[column] == pytest.approx(wanted[column], rel=1e-3)
