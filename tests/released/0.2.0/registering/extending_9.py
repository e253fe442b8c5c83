"""docs/extending.md: alternating.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd
import numpy as np
from topologies import Permutation


@dsgd.register("schedule", "alternating")
@dataclass(frozen=True)
class Alternating:
    """Each replica averages with the next one in even steps, and with the previous one in odd steps."""

    n: int
    period = 2

    def __call__(self, step):
        return Permutation(np.roll(np.arange(self.n), 1 if step % 2 else -1))


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits topology.schedule=alternating topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
