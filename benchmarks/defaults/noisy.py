"""One long run on noisy quadratics, where the fixed cost of a step decides.

Both sides have 16 nodes on a ring, 20 parameters and gradient noise 1, and compute three errors every 50 steps.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch

import dsgd

from .contest import Contest, cpu_seconds
from .numpy_scripts import ring

N, DIMENSION, STEPS, MEASURE_EVERY = 16, 20, 5000, 50
LR, NOISE = 0.01, 1.0

Errors = tuple[float, float, float]


class Quadratics:
    """Node i has the loss |A_i x - b_i|^2 / 2."""

    def __init__(self) -> None:
        self.rng = np.random.default_rng(0)
        self.a = self.rng.normal(size=(N, DIMENSION, DIMENSION)) / DIMENSION**0.5
        self.optimum = self.rng.normal(size=DIMENSION) / DIMENSION**0.5
        self.b = self.a @ self.optimum
        self.hessian = (self.a.mT @ self.a).mean(axis=0)

    def gradients(self, x: np.ndarray) -> np.ndarray:
        residuals = np.einsum("nmd,nd->nm", self.a, x) - self.b
        noise = self.rng.normal(scale=NOISE / DIMENSION**0.5, size=x.shape)
        return np.einsum("nmd,nm->nd", self.a, residuals) + noise

    def errors(self, x: np.ndarray) -> Errors:
        error = x.mean(axis=0) - self.optimum
        return ((x - self.optimum) ** 2).sum() / N, error @ error, error @ self.hessian @ error / 2


def numpy_dsgd() -> list[Errors]:
    problem, mixing_matrix = Quadratics(), ring(N)
    x = np.zeros((N, DIMENSION))
    curve = []
    for step in range(1, STEPS + 1):
        x = mixing_matrix @ x - LR * problem.gradients(x)
        if step % MEASURE_EVERY == 0:
            curve.append(problem.errors(x))
    return curve


def numpy_dadam() -> list[Errors]:
    problem, mixing_matrix = Quadratics(), ring(N)
    x, m, v, v_hat = np.zeros((4, N, DIMENSION))
    curve = []
    for step in range(1, STEPS + 1):
        g = problem.gradients(x)
        m = 0.9 * m + 0.1 * g
        v = 0.99 * v + 0.01 * g**2
        v_hat = 0.9 * v_hat + 0.1 * np.maximum(v_hat, v)
        x = mixing_matrix @ x - LR * m / np.sqrt(v_hat + 1e-8)
        if step % MEASURE_EVERY == 0:
            curve.append(problem.errors(x))
    return curve


@dataclass(frozen=True)
class Dadam:
    """Decentralized Adam, the custom algorithm of docs/guides/extending.md."""

    row_wise = lr_by_row = True

    def init(self, p: Any) -> dict[str, Any]:
        return {name: torch.zeros_like(p) for name in ("m", "v", "v_hat")}

    def advance(self, state: Any, step: Any) -> Any:
        state, g = step.estimate(state)
        m = 0.9 * state.recall("m") + 0.1 * g
        v = 0.99 * state.recall("v") + 0.01 * g**2
        v_hat = 0.9 * state.recall("v_hat") + 0.1 * torch.maximum(state.recall("v_hat"), v)
        x = step.mix(state.params) - step.at.lr * m / (v_hat + 1e-8).sqrt()
        return state.keep(m=m, v=v, v_hat=v_hat).at(x)


def built_in() -> Contest:
    return _contest("consensus", numpy_dsgd)


def custom() -> Contest:
    return _contest(Dadam(), numpy_dadam)


def _contest(algorithm: Any, script: Callable[[], object]) -> Contest:
    task = {"name": "least_squares", "dimension": DIMENSION}
    train = partial(dsgd.train, task=task, n=N, algorithm=algorithm, gradient_noise=NOISE, lr=LR, steps=STEPS)
    return Contest(partial(cpu_seconds, train), partial(cpu_seconds, script), warm_up=partial(train, steps=1))
