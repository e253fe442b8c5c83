"""A model that returns probabilities, which 0.4.0 took for logits. It has buffers, for a warm start."""

from torch import nn


class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.BatchNorm1d(2), nn.Linear(2, 3), nn.Softmax(dim=1))
