"""The curvature of the last layer is that of the dense Hessian, and the layer is found by the forward pass."""

import pytest
import torch
from torch import nn
from torch.func import functional_call

import dsgd
from dsgd.data import Digits
from dsgd.metrics import HeadCurvature

DATA = Digits(train_size=48, test_size=10)


class HeadFirst(nn.Module):
    """The head is registered first, a skip connection passes it by, and a scalar follows it."""

    def __init__(self):
        super().__init__()
        self.out = nn.Linear(12, 10)
        self.body = nn.Sequential(nn.Conv2d(1, 3, 5, 3), nn.BatchNorm2d(3), nn.ReLU(), nn.Flatten())
        self.scale = nn.Parameter(torch.tensor(1.5))

    def forward(self, x):
        features = self.body(x)
        return (self.scale * self.out(features) + features[:, :10]).log_softmax(dim=1)


def convolutional():
    return nn.Sequential(nn.Conv2d(1, 3, 8), nn.Tanh(), nn.Conv2d(3, 10, 1), nn.Flatten())


@pytest.mark.slow
@pytest.mark.parametrize(("build", "layer"), [(HeadFirst, "out"), (convolutional, "2")])
def test_it_is_the_largest_eigenvalue_of_the_layers_dense_hessian(build, layer):
    torch.manual_seed(0)
    module = build().double()
    settings = {"n": 2, "steps": 1, "batch_size": 8, "dtype": "float64", "metrics": [HeadCurvature()]}
    first = dsgd.train(task=DATA, model=module, **settings).history[0]

    train, head = DATA.load().train, module.get_submodule(layer)

    def loss(flat):
        leaves = {f"{layer}.weight": flat[:-10].view_as(head.weight), f"{layer}.bias": flat[-10:]}
        outputs = functional_call(module, leaves, (torch.tensor(train.x).double(),))
        return nn.functional.cross_entropy(outputs, torch.tensor(train.y))

    dense = torch.autograd.functional.hessian(loss, torch.cat([head.weight.flatten(), head.bias]).detach())
    assert first["head_layer"] == layer
    assert first["head_lambda_max"] == pytest.approx(torch.linalg.eigvalsh(dense)[-1].item(), rel=0.01)
