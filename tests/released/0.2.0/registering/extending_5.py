"""docs/extending.md: lion.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd
from dsgd.ensemble import Scaled


@dsgd.register("optimizer", "lion")
@dataclass(frozen=True)
class Lion:
    """The sign of a momentum: Chen et al. 2023, arXiv 2302.06675."""

    beta1: float = 0.9
    beta2: float = 0.99
    weight_decay: float = 0.0

    def init(self, p):
        return {"momentum": p.matrix.new_zeros(p.matrix.shape)}

    def update(self, grads, memory, p, lr):
        sign = memory["momentum"].lerp(grads.matrix, 1 - self.beta1).sign()
        momentum = memory["momentum"].lerp(grads.matrix, 1 - self.beta2)
        return Scaled(p.like(sign + self.weight_decay * p.matrix), -lr), {"momentum": momentum}


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits optimizer=lion learning_rate=0.001 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
