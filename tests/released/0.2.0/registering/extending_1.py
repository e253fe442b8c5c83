"""docs/extending.md: sign.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd
from dsgd.gradients import Estimate


@dsgd.register("gradient", "sign")
@dataclass(frozen=True)
class Sign:
    """The signs of the mini-batch's gradient: Bernstein et al. 2018, arXiv 1802.04434."""

    scale: float = 0.01

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads.like(grads.matrix.sign() * self.scale), memory)


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits gradient=sign gradient.scale=0.02 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
