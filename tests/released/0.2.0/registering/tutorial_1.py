"""docs/tutorial.md: net.py."""

from pathlib import Path
import dsgd
from dsgd.models import from_torch
from torch import nn


@dsgd.register("model", "net")
@from_torch
def net(shape, classes, width: int = 8):
    """Two convolutions, and a linear layer over what is left of the image."""
    first, second = nn.Conv2d(shape[0], width, 3, padding=1), nn.Conv2d(width, width, 3, stride=2)
    return nn.Sequential(first, nn.Tanh(), second, nn.Tanh(), nn.Flatten(), nn.Linear(9 * width, classes))


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits model=net topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
