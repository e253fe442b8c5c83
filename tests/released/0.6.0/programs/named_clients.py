"""Adapted from docs/guides/nodes.md: each client trains on the node of its name, in a weighted networkx graph."""

import networkx as nx
import torch
from torch.utils.data import TensorDataset

import dsgd


def site(size):
    x = ((torch.arange(size * 5).reshape(size, 5) + size) ** 2 % 31 - 15) / 8
    return TensorDataset(x, torch.arange(size) % 3)


clients = {"Tokyo": (site(16), site(5)), "Lima": (site(3), site(4)), "Oslo": (site(8), None)}
graph = nx.Graph([("Tokyo", "Lima", {"weight": 1}), ("Tokyo", "Oslo", {"weight": 3})])
run = dsgd.Run(task=clients, topology=graph, model="linear", batch_size=4, steps=3, dtype="float64")
for weights in ("edge_weights", "shard_size"):
    result = dsgd.train(run, **{"topology.weights": weights})
    nodes = result.nodes
    for name, indices, loss, row in zip(nodes.names, nodes.indices, nodes.own_loss, result.mixing_matrix(0)):
        print(name, len(indices), f"{loss:.8f}", *(f"{weight:.8f}" for weight in row))
    print(f"{result.model('Tokyo').cpu()(torch.eye(5, dtype=torch.float64)).norm():.8f}")
