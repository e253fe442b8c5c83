"""A CNN on a dumbbell, after He et al., arXiv 2202.01545, and epfml/byzantine-robust-decentralized-optimizer.

In their runs a node repeats 30 mini-batches, and the 32 dropout masks of a mini-batch never change. So a node here has
960 examples, each with a fixed mask. Departures: we reshuffle the examples, so their number of inked pixels picks the
mask, not their position in the mini-batch; their test set lacks the last 16 images; the random draws are ours.
"""

from dataclasses import dataclass

import networkx as nx
import numpy as np
import torch
from torch import nn

import dsgd
from dsgd.ensemble import Batch

AVERAGED, CLIQUE = "test_accuracy_mean_model", "test_accuracy_first_clique"


class Cnn(nn.Module):
    def __init__(self):
        super().__init__()
        self.features = nn.Sequential(nn.Conv2d(1, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.MaxPool2d(2))
        self.hidden, self.head = nn.Linear(9216, 128), nn.Linear(128, 10)
        self.channel_masks = nn.Buffer(nn.functional.dropout(torch.ones(32, 64, 1, 1), 0.25))
        self.unit_masks = nn.Buffer(nn.functional.dropout(torch.ones(32, 128), 0.5))

    def forward(self, x):
        mask = (x > 0).flatten(1).sum(dim=1) % 32
        channels, units = (self.channel_masks[mask], self.unit_masks[mask]) if self.training else (1, 1)
        return self.head(self.hidden((self.features(x) * channels).flatten(1)).relu() * units)


@dataclass(frozen=True)
class CliqueShards:
    by_class: bool  # nodes 0 to 9 hold the classes 0 to 4, and the other nodes the classes 5 to 9

    def shards(self, y, n, seed):
        order = np.random.default_rng(seed).permutation(len(y))
        halves = (order[y[order] < 5], order[y[order] >= 5]) if self.by_class else np.array_split(order, 2)
        return tuple(shard for half in halves for shard in np.array_split(half[: 10 * 960], 10))


class FirstClique:  # the test accuracy of the average of nodes 0 to 9
    every = None

    def __call__(self, snapshot):
        judged, test = snapshot.judged(), snapshot.test
        average = judged.replicas.like(judged.replicas.matrix[:10].mean(dim=0, keepdim=True))
        parts = zip(test.x.split(100), test.y.split(100), strict=True)
        correct = [Batch(judged.network, x, y, shared=True).logits(average).argmax(dim=2) == y for x, y in parts]
        return {CLIQUE: torch.cat(correct, dim=1).double().mean().item()}


graph = nx.disjoint_union(nx.complete_graph(10), nx.complete_graph(10))
graph.add_edge(0, 19)
split = dsgd.Run(
    task={"name": "mnist", "download": True, "partition": CliqueShards(by_class=True)},
    model=Cnn,
    topology=np.eye(20) - nx.laplacian_matrix(graph).toarray() / 11,
    algorithm="adapt_then_combine",
    optimizer={"name": "sgd", "momentum": 0.9},
    lr=0.01,
    batch_size=32,
    steps=900,
    measure_every=150,
    metrics=[{"name": "accuracy", "replicas": False, "train_examples": 1000, "exact": [AVERAGED]}, FirstClique()],
)
RUNS = {
    "weighted mean, IID": split.with_settings(task={"partition": CliqueShards(by_class=False)}),
    "weighted mean": split,
    "clipped gossip": split.with_settings(aggregation={"name": "clipped_gossip", "radius": 1}),
    "trimmed mean": split.with_settings(aggregation={"name": "trimmed_mean", "attackers": 1}),
}

if __name__ == "__main__":
    results = dsgd.sweep(dsgd.named(**RUNS), out="runs/dumbbell")
    print(results.tabulate(AVERAGED, CLIQUE, rows="run", percent=True))
    results.plot(AVERAGED, CLIQUE, hue="run", percent=True, width=6.75, out="dumbbell.pdf")
