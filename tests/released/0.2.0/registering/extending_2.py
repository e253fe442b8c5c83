"""docs/extending.md: net.py."""

from pathlib import Path
import dsgd
from dsgd.models import from_torch
from torch import nn


@dsgd.register("model", "net")
@from_torch
def net(shape, classes, width: int = 32, dropout: float = 0.1):
    """Two convolutions with batch normalisation, and global average pooling."""
    first, second = nn.Conv2d(shape[0], width, 3, padding=1), nn.Conv2d(width, width, 3, stride=2)
    body = nn.Sequential(first, nn.BatchNorm2d(width), nn.ReLU(), second, nn.ReLU(), nn.Dropout(dropout))
    return nn.Sequential(body, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(width, classes))


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits model=net model.width=8 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
