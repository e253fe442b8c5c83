"""Let equal replicas share one copy of their weights, where only the mean of their gradients counts.

A fused block is then one model on the examples of all its replicas. Each keeps its own batch statistics and masks.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from dsgd.ensemble.objective import Batch, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.gradients import Estimate, Gradient, Plain
from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers


@dataclass(frozen=True)
class PooledGradient:
    """The plain gradient, except that equal rows may each get the mean of theirs."""

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        if isinstance(objective, Batch) and objective.network.fusion.pools and _are_equal(p):
            objective = replace(objective, network=replace(objective.network, pooled=True))
        return Estimate(*objective.loss_and_grad(p), memory)


def _are_equal(p: Params) -> bool:
    first, *others = p.matrix.detach().numpy()  # NumPy compares several times as fast as torch
    return all((row == first).all() for row in others)


def method_for_mean(run: RunSpec, method: Gradient) -> Gradient:
    """Return the method for a caller that averages the gradients. A modifier, such as clipping, may need each one."""
    if type(method) is Plain and not modifiers.active(run):
        return PooledGradient()
    return method
