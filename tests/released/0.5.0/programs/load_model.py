"""Adapted from docs/guides/models.md: plain classes and functions as model and data, and one run of a sweep opened."""

import dsgd
import torch
from torch import nn
from torch.utils.data import TensorDataset


class Net(nn.Sequential):
    def __init__(self, num_classes, width=4):
        super().__init__(nn.Linear(6, width), nn.Tanh(), nn.Linear(width, num_classes))


def load(size=48):
    x = (torch.arange(size * 6).reshape(size, 6) ** 2 % 31 - 15) / 8
    y = torch.arange(size) % 3
    return TensorDataset(x[:32], y[:32]), TensorDataset(x[32:], y[32:])


def make(lr):
    return dsgd.Run(model={"name": Net, "width": 3}, task=load, lr=lr, n=3, batch_size=4, steps=3, dtype="float64")


def norm(model):
    return f"{sum(p.square().sum() for p in model.parameters()).item():.8f}"


dsgd.sweep(dsgd.grid(make, lr=[0.1, 0.5]), "runs/rates")
result = dsgd.load("runs/rates", model=Net, lr=0.5)
print(isinstance(result.model(), Net), norm(result.model()), norm(result.model(2)), *result.params)

result = dsgd.load("runs/rates", model=Net, data=load, lr=0.1)
print(f"{result.measure('accuracy')['test_loss_mean_model']:.8f} {result.history[-1]['test_loss_mean_model']:.8f}")
