"""Robust aggregation with one class per node, after Wu, Chen & Ling, arXiv 2206.04568, and their code Zhaoxian-Wu/IOS.

Departures: f is 2 at every node, where theirs is the true number of attackers (1 at nodes 1 and 3); mini-batches come
from reshuffled epochs, where theirs are 32 consecutive examples; float32 in place of float64; the draws are ours.
"""

import networkx as nx
import numpy as np
import torch

import dsgd
from dsgd.gossip.aggregation import TrimmedMean

F, ATTACKERS, SCORE = 2, [7, 9], "test_accuracy_replicas_mean"


class SoftmaxRegression(torch.nn.Linear):
    def __init__(self):
        super().__init__(784, 10)
        for parameter in self.parameters():
            torch.nn.init.normal_(parameter, std=6)

    def forward(self, x):  # scales the standardized pixels to [-1, 1]
        return super().forward(x.flatten(1).mul(2 * 0.3081).add_(2 * 0.1307 - 1))


class OneClassPerNode:  # a custom partition must serve the attackers too, although nobody learns from them
    def shards(self, y, n, seed):
        labels = range(10) if n == 10 else [0, 1, 2, 3, 4, 5, 6, 0, 7, 0, 8, 9]
        return tuple(np.flatnonzero(y == label) for label in labels)


class TrimmedNeighbours:  # unlike `trimmed_mean`, it never trims the node's own value
    def combine(self, own, heard, weights):
        middle = TrimmedMean(F).combine(heard[0], heard[1:], weights)  # over the neighbours alone
        return middle.lerp(own, 1 / (1 + len(heard) - 2 * F))  # the own value counts like each one that is kept


class IterativeOutlierScissor:  # F times, drop the neighbour that is farthest from the weighted mean
    def combine(self, own, heard, weights):
        vectors = torch.cat([own[None], heard])
        weights = torch.cat([1 - weights.sum(dim=0, keepdim=True), weights])
        for _ in range(F):
            mean = torch.einsum("kr,krd->rd", weights / weights.sum(dim=0), vectors)
            distances = (heard - mean).square_().sum(dim=2).where(weights[1:] > 0, -1)
            weights[1:].scatter_(0, distances.argmax(dim=0, keepdim=True), 0)
        return torch.einsum("kr,krd->rd", weights / weights.sum(dim=0), vectors)


graph = nx.complete_graph(12)
graph.remove_edges_from((node, node + 6) for node in range(6))
honest = dsgd.Run(
    task={"name": "mnist", "download": True, "partition": OneClassPerNode()},
    model=SoftmaxRegression,
    starts="own",  # each node draws its initial weights
    topology={"graph": nx.restricted_view(graph, ATTACKERS, []).copy(), "weights": "metropolis_hastings"},
    algorithm="adapt_then_combine",
    optimizer={"name": "sgd", "weight_decay": 0.01},
    lr=0.9,  # divided by √(step + 1)
    learning_rate=lambda optimizer: torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: (step + 1) ** -0.5),
    batch_size=32,
    steps=50_000,
    metrics=[{"name": "accuracy", "every": 500, "exact": [SCORE]}],
)
attacked = honest.with_settings(topology={"graph": graph}, attack={"name": "sign_flip", "attackers": ATTACKERS})
RUNS = {
    "weighted mean, no attack": honest,
    "weighted mean": attacked,
    "median": attacked.with_settings(aggregation="median"),
    "Krum": attacked.with_settings(aggregation={"name": "krum", "attackers": F}),
    "clipped gossip": attacked.with_settings(aggregation={"name": "clipped_gossip", "radius": 0.3}),
    "trimmed neighbours": attacked.with_settings(aggregation=TrimmedNeighbours()),
    "IOS": attacked.with_settings(aggregation=IterativeOutlierScissor()),
}

if __name__ == "__main__":
    results = dsgd.sweep(dsgd.named(**RUNS), out="runs/robust-aggregation")
    for name in RUNS:
        print(f"{name:25}{np.mean([row[SCORE] for row in results.result(run=name).history[-10:]]):7.2%}")
    results.plot(SCORE, hue="run", percent=True, width=6.75, out="robust_aggregation.pdf")
