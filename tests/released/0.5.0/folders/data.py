"""The data of docs/guides/models.md, for --data. Whole numbers give the same bits on every processor."""

import torch
from torch.utils.data import TensorDataset


def load(size=48):
    x = (torch.arange(size * 6).reshape(size, 6) ** 2 % 31 - 15) / 8
    y = torch.arange(size) % 3
    return TensorDataset(x[:32], y[:32]), TensorDataset(x[32:], y[32:])
