"""Adapted from docs/guides/models.md: the loss that fits a model's outputs, a mean loss, and a validation split."""

import dsgd
import torch
import torch.nn.functional as F
from torch import nn


def load():
    x = (torch.arange(48 * 6).reshape(48, 6) ** 2 % 31 - 15) / 8
    y = (x[:, 0] > x[:, 1]).long()
    return {"train": (x[:24], y[:24]), "validation": (x[24:36], y[24:36]), "test": (x[36:], y[36:])}


def smoothed(outputs, y):
    return F.cross_entropy(outputs, y, label_smoothing=0.2)


torch.manual_seed(0)
SETTINGS = {
    "softmax": {"model": nn.Sequential(nn.Linear(6, 2), nn.Softmax(dim=-1))},
    "logit": {"model": nn.Linear(6, 1)},
    "sigmoid": {
        "model": nn.Sequential(nn.Linear(6, 1), nn.Sigmoid()),
        "loss": {"name": "binary_cross_entropy", "outputs": "probabilities"},
    },
    "mean": {"model": nn.Linear(6, 2), "loss": smoothed},
}
KEYS = ("train_loss_mean_model", "validation_loss_mean_model", "test_accuracy_mean_model")
for name, settings in SETTINGS.items():
    last = dsgd.train(task=load, n=2, batch_size=4, steps=3, dtype="float64", **settings).history[-1]
    print(name, *(f"{last[key]:.8f}" for key in KEYS))
