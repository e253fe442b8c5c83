"""docs/data.md: blobs.py."""

from pathlib import Path
from dataclasses import dataclass
from functools import cache

import dsgd
import numpy as np
from dsgd.data import from_torch


@dsgd.register("task", "blobs")
@dataclass(frozen=True)
class Blobs:
    """Three Gaussian blobs on a circle."""

    noise: float = 0.5

    @cache
    def load(self):
        draw = np.random.default_rng(0)
        centres = [(np.cos(angle), np.sin(angle)) for angle in (0, 2, 4)]
        items = [(draw.normal(centres[i % 3], self.noise), i % 3) for i in range(600)]
        return from_torch(items[:400], items[400:]).load()


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=blobs task.noise=0.3 task.partition=dirichlet topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
