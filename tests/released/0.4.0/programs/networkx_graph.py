"""Adapted from README.md and docs/guides/python.md: a module on a networkx graph, and training it further."""

import dsgd
import networkx as nx
import torch
from torch import nn

torch.manual_seed(0)
model = nn.Sequential(nn.Flatten(), nn.Linear(64, 4), nn.Tanh(), nn.Linear(4, 10))
small = {"steps": 3, "batch_size": 4, "dtype": "float64"}
result = dsgd.train(model=model, task="digits", topology=nx.petersen_graph(), **small)
more = dsgd.train(model=result.model(), n=4, **small)
for last in (result.history[-1], more.history[-1]):
    print(f"{last['test_loss_mean_model']:.8f} {last['consensus_distance']:.8f}")
