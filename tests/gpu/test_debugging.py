"""Named clients, a sudden NaN and hooks behave on a GPU as on the CPU."""

import networkx as nx
import pytest
import torch
from torch import nn

import dsgd

pytestmark = [pytest.mark.gpu, pytest.mark.thorough]


class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Conv2d(1, 2, 3, bias=False), nn.BatchNorm2d(2), nn.ReLU(), nn.Flatten(), nn.Linear(8, 2))

    def forward(self, x):
        return super().forward(torch.log1p(x))


def train(model, pixel):
    x, y = torch.rand(36, 1, 4, 4, generator=torch.Generator().manual_seed(0)), torch.arange(36) % 2
    x[5, 0, 0, 0] = pixel
    clients = {"Tokyo": (x[:16], y[:16]), "Lima": (x[16:24], y[16:24]), "Oslo": (x[24:], y[24:])}
    topology = {"graph": nx.path_graph(clients), "weights": "lazy"}
    settings = {"optimizer": "adamw", "lr": 0.01, "batch_size": 4, "steps": 6, "metrics": ["consensus"]}
    return dsgd.train(model=model, task=(clients, (x[6:], y[6:])), topology=topology, device="cuda", **settings)


def test_a_sudden_nan_names_its_client_line_and_example():
    with pytest.raises(dsgd.Diverged, match=r"replica 2 \(Tokyo\).*from log1p.*training example 5 causes it"):
        train(Net, pixel=-5)


def test_a_hook_keeps_each_nodes_activations():
    model, seen = Net(), []
    model[2].register_forward_hook(lambda layer, inputs, output: seen.append(output.detach()))
    result = train(model, pixel=0.5)
    assert torch.stack(seen[-3:]).cpu().shape == (3, 4, 2, 2, 2)
    assert [*map(len, result.nodes.indices)] == [8, 12, 16]
