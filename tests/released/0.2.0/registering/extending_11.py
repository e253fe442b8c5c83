"""docs/extending.md: sizes.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd
import numpy as np
from dsgd.ensemble import generator


@dsgd.register("partition", "unequal")
@dataclass(frozen=True)
class Unequal:
    """Random shares whose sizes fall by a constant `ratio` from one replica to the next."""

    ratio: float = 0.8

    def shards(self, y, n, seed):
        sizes = self.ratio ** np.arange(n)
        cuts = np.cumsum(sizes / sizes.sum())[:-1] * len(y)
        parts = np.split(generator(seed, "partition").permutation(len(y)), cuts.astype(int))
        return tuple(np.sort(part) for part in parts)


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits task.partition=unequal topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
