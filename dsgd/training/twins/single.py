"""A twin with a single optimizer: w + u(mean of the replicas' gradients at w), whatever the run's algorithm is.

It is the form of `centralized` and `average_direction_sam` with `fair_twins=false`. Its state has one row, of which
every worker holds a copy.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Network, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import STATISTICS, State, as_memory, mapped
from dsgd.gradients import Gradient, Plain, WeightDiversity
from dsgd.gradients.covariance import Isotropic, Replay, Replicas
from dsgd.learning_task.feed import Feed
from dsgd.settings.twins import Twin
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.stepping.step import estimate_gradients, updated
from dsgd.training.fast.equal_replicas import method_for_mean
from dsgd.training.run import Run
from dsgd.training.setup.initialization import start_row
from dsgd.training.setup.padding import BY_EXAMPLE
from dsgd.training.twins.beside import Beside
from dsgd.training.twins.points import Around, Offsets, gaussian_offsets

if TYPE_CHECKING:
    from torch import Tensor


def joins_batches(run: Run, feed: Feed) -> bool:
    """True if one gradient on the joint mini-batch is the mean of the replicas'. That takes up to n times less work."""
    network = feed.network
    if modifiers.breaking(run, Keeps.GRADIENT) or network.random or network.way == "plain" or feed.by_size:
        return False
    return feed.takes_all or (network.way in BY_EXAMPLE and isinstance(network.criterion, str))


class SingleTwin:
    """A twin with one optimizer. `joint(step)` returns the loss on the examples of all n replicas."""

    def __init__(
        self, name: str, kind: Twin, run: Run, network: Network, joins: bool, joint: Callable[[int], Objective]
    ) -> None:
        self.name, self.kind, self.run, self.network, self.joins, self.joint = name, kind, run, network, joins, joint

    def start(self, replicas: State) -> State:
        """Return the twin with the initial weights of the run's seed."""
        row, kept = start_row(self.network, replicas.params.matrix.dtype)
        p = replicas.params.like(row.clone())
        memory = {"gradient": {}, "optimizer": as_memory(self.run.optimizer.init(p))}
        return State(p, {STATISTICS: kept.clone()} if kept.shape[1] else {}, memory)

    def advance(self, state: State, beside: Beside) -> State:
        """Return the twin after the step that the replicas have just taken."""
        noise, rows = beside.noise(beside.points[0]), len(beside.communicator.rows)
        alone = replace(noise, rows=((self.run.seed, 0),), path=(self.name,))
        method = self._method(state, alone, beside)
        if self.joins:
            before = state
            joint = beside.objectives[0][1].joint()
            after, found = estimate_gradients(method, [([], joint)], alone, beside.at, before, self.name)
            grads = found.grads
        else:
            before = State(state.params, state.buffers, {"gradient": {}})
            before = mapped(before, lambda row: row.repeat(rows, 1))
            after, grads = beside.gradients(method, before, noise, self.name)

        def mean(own: Tensor) -> Tensor:
            if rows == self.run.n:
                return own.mean(dim=0, keepdim=True)
            return beside.average(own.expand(rows, -1))[:1].clone()

        state = replace(state, buffers={name: mean(tensor) for name, tensor in after.buffers.items()})
        if self.network.way == "plain":  # the module may have changed its own weights
            state = state.at(state.params.like(state.params.matrix + mean(after.params.matrix - before.params.matrix)))
        state, update = updated(self.run, beside.at, state, grads.like(mean(grads.matrix)))
        return state.at(state.params + update)

    def _method(self, state: State, noise: Noise, beside: Beside) -> Gradient:
        """Return the gradient method for each replica's mini-batch. All replicas get the same perturbations."""
        kind, at = self.kind, beside.at
        if not isinstance(kind, WeightDiversity):
            return method_for_mean(self.run, Plain())
        objective = beside.objectives[0][1]
        if type(kind.source) not in (Replicas, Replay, Isotropic):  # others may estimate it from all examples
            buffers = state.buffers.get(STATISTICS)
            during = Pass(noise.rows, at.step, state.params.matrix, buffers, whole=False, twin=self.name)
            objective = self.joint(at.step).in_step(during)

        def offsets(_objective: Objective, _p: Params, _noise: Noise) -> Offsets:
            return gaussian_offsets(kind, objective, state.params, noise, at)

        return Around(Plain(), offsets)

    def statistics(self, state: State) -> Tensor:
        """Return the twin's running statistics, (1, numbers)."""
        return state.buffers[STATISTICS]
