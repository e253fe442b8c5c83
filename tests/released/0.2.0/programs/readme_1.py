"""README.md, with fewer steps."""

import dsgd
from torch import nn


def net(shape, classes):
    hidden = nn.Linear(64, 32), nn.ReLU(), nn.Dropout(0.1)
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(32, classes))


for graph in ("ring", "exponential", "complete"):
    result = dsgd.train(model=net, topology=graph, n=16, lr=0.3, batch_size=8, steps=10, dtype="float64")
    last = result.history[-1]
    accuracy, distance = last["test_accuracy_mean_model"], last["consensus_distance"]
    print(f"{graph:12} accuracy {accuracy:.3f}  distance {distance:.2f}")

model = result.model()  # the mean of the replicas, a torch module
