"""A registered algorithm, 0.6.0. The folders hold digests of this code, so do not edit it."""

from dataclasses import dataclass

import torch

import dsgd


@dsgd.register("algorithm", "sign")
@dataclass(frozen=True)
class Sign:
    """Gossip, and a step along the smoothed signs of the momentum."""

    beta: float = 0.9

    def init(self, p):
        return {"m": torch.zeros_like(p)}

    def advance(self, state, step):
        state, g = step.estimate(state)
        m = self.beta * state.recall("m") + g
        return state.keep(m=m).at(step.mix(state.params) - step.at.lr * m / (abs(m) + 0.01))
