"""Adapted from docs/guides/equivalence.md: the equivalence on a custom model and graph, over two batch sizes."""

import networkx as nx
from torch import nn

import dsgd


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2), nn.Tanh(), nn.Linear(2, 10))


task = {"name": "digits", "train_size": 48, "test_size": 16}
run = dsgd.Run(model=net, task=task, topology=nx.path_graph(3), lr=0.3, batch_size=2, steps=3, dtype="float64")
found = dsgd.equivalence(
    run, seeds=2, batches=[6, 12], rate="scaled", lr_factors=[], points=1, examples=16, baseline=False, progress=False
)
for batch, arm in found.arms.items():
    print(batch, *(f"{name} {arm.values[name].estimate:.5e}" for name in ("share", "regulariser", "test_loss_fair_twin")))
print(f"{found.power.estimate:.6f}")
