"""A CNN on a dumbbell graph, after He, Karimireddy & Jaggi, arXiv 2202.01545.

Their code is epfml/byzantine-robust-decentralized-optimizer. It repeats the same 30 mini-batches, so each node here has
960 examples. Its second `Dropout2d` gets a matrix, on which their PyTorch 1.8 acts as `Dropout`.

Departures: we reshuffle the 960 examples in each epoch; we draw new dropout masks for each node and step, where their
code restores the generator after each pass; they skip the last 16 test images; the random draws are ours.
"""

from dataclasses import dataclass

import networkx as nx
import numpy as np
from torch import nn

import dsgd
from dsgd.ensemble import Batch

AVERAGED, CLIQUE = "test_accuracy_mean_model", "test_accuracy_first_clique"


def cnn():
    features = nn.Conv2d(1, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.MaxPool2d(2), nn.Dropout2d(0.25)
    return nn.Sequential(*features, nn.Flatten(), nn.Linear(9216, 128), nn.ReLU(), nn.Dropout(0.5), nn.Linear(128, 10))


@dataclass(frozen=True)
class CliqueShards:
    """960 random examples per node. With `by_class`, nodes 0 to 9 hold the classes 0 to 4, and the others the rest."""

    by_class: bool

    def shards(self, y, n, seed):
        order = np.random.default_rng(seed).permutation(len(y))
        halves = (order[y[order] < 5], order[y[order] >= 5]) if self.by_class else np.array_split(order, 2)
        return tuple(shard for half in halves for shard in np.array_split(half[: 10 * 960], 10))


@dataclass(frozen=True)
class FirstClique:
    """The test accuracy of the average of nodes 0 to 9."""

    every: int | None = None

    def __call__(self, snapshot):
        judged, test = snapshot.judged(), snapshot.test
        average = judged.replicas.like(judged.replicas.matrix[:10].mean(dim=0, keepdim=True))
        correct = 0
        for x, y in zip(test.x.split(100), test.y.split(100), strict=True):
            logits = Batch(judged.network, x, y, shared=True).logits(average)
            correct += int((logits.argmax(dim=2) == y).sum())
        return {CLIQUE: correct / len(test.y)}


graph = nx.disjoint_union(nx.complete_graph(10), nx.complete_graph(10))
graph.add_edge(0, 19)
split = dsgd.Run(
    task={"name": "mnist", "download": True, "partition": CliqueShards(by_class=True)},
    model=cnn,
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
