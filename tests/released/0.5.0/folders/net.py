"""The model of docs/guides/models.md, for --model."""

from torch import nn


class Net(nn.Sequential):
    def __init__(self, num_classes, width=4):
        super().__init__(nn.Linear(6, width), nn.Tanh(), nn.Linear(width, num_classes))
