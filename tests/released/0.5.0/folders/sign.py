"""The plug-in of docs/extending.md, 0.2.0."""

from dataclasses import dataclass

import dsgd
from dsgd.gradients import Estimate


@dsgd.register("gradient", "sign")
@dataclass(frozen=True)
class Sign:
    """The signs of the mini-batch's gradient (Bernstein et al. 2018, arXiv 1802.04434)."""

    scale: float = 0.01

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads.like(grads.matrix.sign() * self.scale), memory)
