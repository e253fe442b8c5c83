"""Adapted from docs/guides/nodes.md: each node's values and the mixing matrix of a step, also from a folder."""

import dsgd
from dsgd.data import Digits, Dirichlet

run = dsgd.Run(
    task=dsgd.Task(Digits(train_size=64, test_size=32), Dirichlet(alpha=1.0)),
    model="linear",
    topology="ring",
    links={"name": "lossy", "probability": 0.3},
    own_tests=True,
    n=4,
    batch_size=4,
    steps=3,
    dtype="float64",
)
for result in (dsgd.train(run, out="runs/skewed"), dsgd.load("runs/skewed")):
    nodes = result.nodes
    for values in (nodes.accuracy, nodes.loss, nodes.own_accuracy, nodes.own_loss):
        print(*(f"{value:.8f}" for value in values))
    print(*nodes.counted, "|", *nodes.class_counts[1], "|", *nodes.indices[1])
    for step in (0, 2):
        print(*(f"{weight:.6f}" for weight in result.mixing_matrix(step=step).ravel()))
