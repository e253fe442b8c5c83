"""Adapted from docs/reference/datasets.md: labels of any fixed shape, and multi-label accuracy."""

import dsgd
import torch
from dsgd.data import from_torch
from torch import nn
from torch.utils.data import TensorDataset

torch.manual_seed(0)
x = torch.randn(48, 3, 4, dtype=torch.float64)
CASES = {
    "positions": (x.argmax(1), nn.Conv1d(3, 3, 1)),
    "numbers": (x, nn.Conv1d(3, 3, 1)),
    "binary": ((x[:, 0] > 0).double(), nn.Sequential(nn.Flatten(), nn.Linear(12, 4))),
}
for labels, (y, model) in CASES.items():
    data = from_torch(TensorDataset(x[:32], y[:32]), TensorDataset(x[32:], y[32:]), labels=labels)
    last = dsgd.train(task=data, model=model, n=2, batch_size=4, steps=3, dtype="float64").history[-1]
    print(labels, f"{last['test_loss_mean_model']:.8f}")
    if labels != "numbers":
        print(labels, f"{last['test_accuracy_mean_model']:.8f}")
