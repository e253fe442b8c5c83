"""docs/extending.md: spread.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd


@dsgd.register("metric", "spread")
@dataclass(frozen=True)
class Spread:
    """The largest distance of a replica from the mean."""

    every: int | None = None

    def __call__(self, snapshot):
        away = snapshot.params.matrix - snapshot.params.matrix.mean(dim=0)
        return {"largest_distance": float(away.norm(dim=1).max())}


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits metrics=[consensus,spread] topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['largest_distance']:.8f}")
