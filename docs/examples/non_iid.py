"""Measure the equivalence for a CNN with batch normalisation and momentum on non-IID shards. Run `make data` first."""

from torch import nn

import dsgd


def cnn() -> nn.Module:
    first = nn.Conv2d(1, 8, 3, stride=2, padding=1), nn.BatchNorm2d(8), nn.ReLU()
    second = nn.Conv2d(8, 16, 3, stride=2, padding=1), nn.BatchNorm2d(16), nn.ReLU()
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(16 * 7 * 7, 10))


if __name__ == "__main__":
    task = {"name": "fashion_mnist", "partition": {"name": "dirichlet", "alpha": 0.1}}
    optimizer = {"name": "sgd", "momentum": 0.9}
    run = dsgd.Run(task=task, model=cnn, topology="ring", n=8, optimizer=optimizer, lr=0.02, batch_size=32, steps=200)
    print(dsgd.equivalence(run, points=2, out="runs/non-iid"))
