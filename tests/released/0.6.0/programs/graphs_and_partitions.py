"""Adapted from docs/reference/topologies.md and datasets.md: row-stochastic weights, new schedules and partitions."""

import networkx as nx
import numpy as np

import dsgd

task = {"name": "digits", "train_size": 48, "test_size": 16}
run = dsgd.Run(task=task, model="linear", n=6, batch_size=4, steps=3, metrics=["consensus"], dtype="float64")
changes = {
    "uniform": {"topology": "lollipop", "topology.weights": "uniform"},
    "matrix": {"topology": np.array([[0.7, 0.3], [0.1, 0.9]])},
    "matching": {"topology": nx.barbell_graph(3, 0), "topology.schedule": "random_matching"},
    "random_pull": {"topology": "random_pull", "topology.schedule.neighbours": 2},
    "one_peer_ring": {"topology": "one_peer_ring"},
    "balanced": {"topology": "ladder", "task.partition": "balanced_dirichlet"},
    "grouped": {"topology": "circular_ladder", "task.partition": {"name": "grouped_dirichlet", "equal_sizes": True}},
}
for name, settings in changes.items():
    result = dsgd.train(run, **settings)
    print(name, f"{result.history[-1]['consensus_distance']:.8f}", *map(len, result.nodes.indices))
    print(*(f"{weight:.8f}" for weight in result.mixing_matrix(1)[-1]))
