"""Adapted from docs/guides/extending.md: an algorithm computes with vectors as with tensors."""

from dataclasses import dataclass

import torch

import dsgd
from dsgd.ensemble import norm


@dataclass(frozen=True)
class ClippedDadam:
    def init(self, p):
        return {name: torch.zeros_like(p) for name in ("m", "v")}

    def advance(self, state, step):
        state, g = step.estimate(state)
        g = (g / norm(g)).clamp(-0.1, 0.1)
        m = state.recall("m").lerp(g, 0.1)
        v = torch.maximum(state.recall("v"), 0.99 * state.recall("v") + 0.01 * g**2)
        x = step.mix(state.params)
        x -= step.at.lr * m / (v + 1e-8).sqrt()
        return state.keep(m=m, v=v).at(x.where(abs(g) > 0.01, state.params))


task = {"name": "digits", "train_size": 32, "test_size": 16}
result = dsgd.train(algorithm=ClippedDadam(), task=task, model="linear", n=4, batch_size=4, steps=3, dtype="float64")
print(f"{result.history[-1]['train_loss_mean_model']:.8f} {result.history[-1]['consensus_distance']:.8f}")
