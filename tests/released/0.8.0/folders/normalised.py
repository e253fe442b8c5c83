"""A model with batch normalisation, 0.2.0."""

from torch import nn

import dsgd
from dsgd.models import from_torch


@dsgd.register("model", "normalised")
@from_torch
def normalised(shape, classes, width: int = 1):
    """One normalised convolution."""
    return nn.Sequential(
        nn.Conv2d(shape[0], width, 3), nn.BatchNorm2d(width), nn.ReLU(), nn.Flatten(), nn.Linear(width * 36, classes)
    )
