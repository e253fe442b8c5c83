"""Robust aggregation with one class per node, after Wu, Chen & Ling, arXiv 2206.04568, and their code Zhaoxian-Wu/IOS.

Departures: f is 2 at every node, where theirs is a node's true number of attackers (1 at nodes 1 and 3); mini-batches
come from reshuffled epochs, not from a random position; float32 in place of float64; our random draws.
"""

from dataclasses import dataclass

import networkx as nx
import numpy as np
import torch

import dsgd

F, ATTACKERS, SCORE = 2, [7, 9], "test_accuracy_replicas_mean"


class SoftmaxRegression(torch.nn.Linear):
    def __init__(self):
        super().__init__(784, 10)
        for parameter in self.parameters():
            torch.nn.init.normal_(parameter, std=6)

    def forward(self, x):  # from the standardized pixels of `mnist` to [-1, 1]
        return super().forward(x.flatten(1) * (2 * 0.3081) + (2 * 0.1307 - 1))


@dataclass(frozen=True)
class OneClassPerNode:
    def shards(self, y, n, seed):
        classes = [np.flatnonzero(y == label) for label in range(10)]
        for attacker in ATTACKERS[: n - 10]:
            classes.insert(attacker, classes[0])  # nobody learns from these
        return tuple(classes)


@dataclass(frozen=True)
class TrimmedNeighbours:
    """Unlike `trimmed_mean`, never trim the node's own value."""

    def combine(self, own, heard, weights):
        kept = heard.sort(dim=0).values[F:-F]
        return (own + kept.sum(dim=0)) / (1 + len(kept))


@dataclass(frozen=True)
class IterativeOutlierScissor:
    """F times, drop the neighbour that is farthest from the weighted mean."""

    def combine(self, own, heard, weights):
        own_weight = 1 - weights.sum(dim=0)

        def mean():
            total = own_weight[:, None] * own + torch.einsum("kr,krd->rd", weights, heard)
            return total / (own_weight + weights.sum(dim=0))[:, None]

        for _ in range(F):
            distances = (heard - mean()).norm(dim=2).where(weights > 0, -1)
            weights = weights.scatter(0, distances.argmax(dim=0, keepdim=True), 0)
        return mean()


def inverse_square_root(optimizer):
    return torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: (step + 1) ** -0.5)


graph = nx.complement(nx.Graph((node, node + 6) for node in range(6)))
graph = nx.complete_graph(12)
graph.remove_edges_from((node, node + 6) for node in range(6))
honest_graph = nx.convert_node_labels_to_integers(nx.restricted_view(graph, ATTACKERS, []))
base = dsgd.Run(
    task={"name": "mnist", "download": True, "partition": OneClassPerNode()},
    model=SoftmaxRegression,
    starts="own",
    topology={"graph": honest_graph, "weights": "metropolis_hastings"},
    algorithm="adapt_then_combine",
    optimizer={"name": "sgd", "weight_decay": 0.01},
    lr=0.9,
    learning_rate=inverse_square_root,
    batch_size=32,
    steps=50_000,
    measure_every=500,
    metrics=["consensus", {"name": "accuracy", "exact": [SCORE]}],
)
attacked = base.with_settings(topology={"graph": graph}, attack={"name": "sign_flip", "attackers": ATTACKERS})
runs = {
    "weighted mean, no attack": base,
    "weighted mean": attacked,
    "median": attacked.with_settings(aggregation="median"),
    "Krum": attacked.with_settings(aggregation={"name": "krum", "attackers": F}),
    "clipped gossip": attacked.with_settings(aggregation={"name": "clipped_gossip", "radius": 0.3}),
    "trimmed mean": attacked.with_settings(aggregation=TrimmedNeighbours()),
    "IOS": attacked.with_settings(aggregation=IterativeOutlierScissor()),
}
