"""Adapted from docs/directed.md."""

import networkx as nx

import dsgd

graph = nx.DiGraph([(0, 1), (1, 2), (2, 0), (0, 2)])
result = dsgd.train(dsgd.Run(topology=graph, algorithm="push_sum", steps=10))
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
