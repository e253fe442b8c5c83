"""Adapted from docs/guides/debugging.md: Diverged has the node and its mini-batch, and the folder keeps the history."""

import torch
from torch import nn

import dsgd


class Net(nn.Linear):
    def forward(self, x):
        return super().forward(torch.log1p(x))


x, y = torch.arange(160).reshape(40, 4) % 7 / 8, torch.arange(40) % 2
x[37, 0] = -5
try:
    dsgd.train(model=Net(4, 2), task=((x, y), (x[:8], y[:8])), n=2, batch_size=4, steps=20, metrics=["consensus"], out="nan")
except dsgd.Diverged as error:
    print(error.step, error.node, *map(int, error.indices), len(error.history))
print([row["step"] for row in dsgd.load("nan").history])
