"""Adapted from docs/guides/models.md: `dsgd.load` takes a model, data and a loss by the names of their files."""

from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path

import dsgd
from dsgd.cli import main

Path("parts.py").write_text("""
import torch
from torch import nn


class Net(nn.Sequential):
    def __init__(self, num_classes, width=4):
        super().__init__(nn.Linear(6, width), nn.Tanh(), nn.Linear(width, num_classes))


def load():
    x = (torch.arange(48 * 6).reshape(48, 6) ** 2 % 31 - 15) / 8
    y = torch.arange(48) % 3
    return (x[:32], y[:32]), (x[32:], y[32:])


class Focal(nn.Module):
    def __init__(self, gamma=1.0):
        super().__init__()
        self.gamma = gamma

    def forward(self, outputs, y):
        loss = nn.functional.cross_entropy(outputs, y, reduction="none")
        return ((1 - (-loss).exp()) ** self.gamma * loss).mean()
""")
FILES = {"model": "parts.py:Net", "data": "parts.py:load", "loss": "parts.py:Focal"}
flags = [word for option, name in FILES.items() for word in (f"--{option}", name)]
settings = "model.width=2,3 loss.gamma=2 n=2 batch_size=4 steps=3 dtype=float64 --out runs/widths"
with redirect_stdout(StringIO()):
    status = main(["run", *flags, *settings.split()])

result = dsgd.load("runs/widths", **FILES, width=3)
print(status, *result.model()[0].weight.shape)
print(f"{result.measure('accuracy')['test_loss_mean_model']:.8f} {result.history[-1]['test_loss_mean_model']:.8f}")
