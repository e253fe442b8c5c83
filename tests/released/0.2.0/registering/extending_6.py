"""docs/extending.md: inverse_root.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd


@dsgd.register("learning_rate", "inverse_root")
@dataclass(frozen=True)
class InverseRoot:
    """lr / sqrt(1 + step / scale)."""

    lr: float = 0.1
    scale: int = 100

    def at(self, step, steps):
        return self.lr / (1 + step / self.scale) ** 0.5


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits learning_rate=inverse_root learning_rate.scale=10 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
