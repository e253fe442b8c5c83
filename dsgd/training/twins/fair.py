"""A fair twin: the same run, with an exact average after each update.

The SAM twin, `rotated`, is the fair twin that takes its gradients at the points of `points.py`.

Its state has a row for each replica, which the worker of that replica holds: optimizer, algorithm and gradient method
remember by replica, as in the run. Between steps every row of the parameters is the twin itself.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.algorithms import AdaptThenCombine, CombineThenAdapt, Consensus
from dsgd.algorithms.algorithm import initial_memory
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Layout, Params, Scaled, as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import STATISTICS, State
from dsgd.gossip import Communicator
from dsgd.gossip.mixers import OneRun
from dsgd.gossip.shared_part import shared_part
from dsgd.gossip.strategies import Plan
from dsgd.gradients import Plain, WeightDiversity
from dsgd.optim.optimizers import Sgd
from dsgd.settings.twins import Antithetic, OwnSpread, Rotated, Twin
from dsgd.stepping.modifiers.optimizer_state import with_moments
from dsgd.stepping.step import channel_of, mini_batch_losses, take_step, updated
from dsgd.training.fast.equal_replicas import method_for_mean
from dsgd.training.run import Run
from dsgd.training.twins.beside import Beside
from dsgd.training.twins.points import Around, Offsets, gaussian_offsets, rotated_deviations
from topologies import Mean

if TYPE_CHECKING:
    from torch import Tensor

# Owners in a twin's memory, beside those of the replicas
TWIN = "twin"  # the mean of the rows' buffers; for `own_spread` also their deviations from the twin
ROTATED = "rotated"  # the memory of the gradient method at the rotated points of `own_spread`


class FairTwin:
    """A twin that takes the run's own step."""

    def __init__(self, name: str, kind: Twin, run: Run, communicator: Communicator, buffers: Layout) -> None:
        self.name, self.kind, self.run, self.communicator = name, kind, run, communicator
        self.method, self.traits = run.twin_methods[name], run.algorithm_traits
        self.mixer, self.spreads = OneRun(communicator), isinstance(kind, OwnSpread)
        self.shared_buffers = shared_part(buffers, run.local_parameters)
        # On equal rows all three orders are the mean of w + u(g(w)). Workers take it in one all-reduce, not two.
        is_order = type(run.stepping) in (Consensus, AdaptThenCombine, CombineThenAdapt)
        self.averages_once = is_order and not self.spreads and len(communicator.rows) < run.n
        self.algorithm = AdaptThenCombine() if self.averages_once else run.stepping
        if is_order and type(kind) is Plain and type(run.optimizer) is Sgd:  # whose update is linear in the gradients
            self.method = method_for_mean(run, self.method)

    def start(self, replicas: State) -> State:
        """Return the twin at the mean of the replicas' initial state."""
        run, own = self.run, replicas.params
        buffers = {name: tensor.clone() for name, tensor in replicas.buffers.items()}
        state = self._averaged(State(own, buffers))
        if run.starts != "own":  # a mean of equal numbers may round
            state = state.at(own.like(own.matrix.clone()))
        p = own if self.spreads else state.params
        state = state.remember("gradient", self.method.init(p)).remember("optimizer", run.optimizer.init(p))
        state = state.remember(ROTATED, self.method.init(p)) if self.spreads else state
        return state.remember("algorithm", memory) if (memory := initial_memory(run.stepping, p, run.n)) else state

    def advance(self, state: State, beside: Beside) -> State:
        """Return the twin after the step that the replicas have just taken."""
        channel = channel_of(self.run, self.traits, self.mixer, beside.w, beside.at, self.shared_buffers)
        # Moments keep the run's graph, so that the twin differs from the run by the spread of the parameters alone.
        algorithm = with_moments(self.run, replace(channel, sent=[]), self.algorithm, beside.borrowed)
        if self.spreads:
            state = state.at(state.params + state.params.like(state.memory[TWIN]["deviations"]))
        elif not self.traits.by_edges:  # messages along edges have no exact counterpart, so they keep the graph
            channel = replace(channel, w=Mean(self.run.n), plan=Plan())
        return self._averaged(take_step(algorithm, state, _Learner(self, beside), channel), self.averages_once)

    def _averaged(self, state: State, equal: bool = False) -> State:
        """Return the state with the mean of all replicas' parameters in every row; they may be `equal` already."""
        mean = state.params if equal else self.mixer.average(state.params)
        # Each row keeps its own buffers, as a replica does. Metrics read their mean.
        kept = {name: self.mixer.average(as_rows(tensor)).matrix for name, tensor in state.buffers.items()}
        if self.spreads:
            kept["deviations"] = state.params.matrix - mean.matrix
        return state.at(mean).remember(TWIN, kept)

    def statistics(self, state: State) -> Tensor:
        """Return the twin's running statistics, (1, numbers)."""
        return state.memory[TWIN][STATISTICS][:1]


class _Learner:
    """The gradients and updates of a fair twin in one step."""

    def __init__(self, twin: FairTwin, beside: Beside) -> None:
        self.twin, self.beside, self.at = twin, beside, beside.at
        self.rows = tuple((twin.run.seed, replica) for replica in twin.communicator.rows)
        self.taken = 0

    def estimate(self, state: State) -> tuple[State, Params]:
        beside, name, kind, method = self.beside, self.twin.name, self.twin.kind, self.twin.method
        # An algorithm may take several gradients in a step. Each of the twin's has the spread of its counterpart.
        replicas = beside.points[min(self.taken, len(beside.points) - 1)]
        self.taken += 1
        if isinstance(kind, Antithetic):
            # Both signs start from the same state, and only the buffers and memory of w + Q delta are kept.
            rotated = self._rotated(replicas)
            mirrored = self._at(state, state.params - rotated, f"{name} mirrored")[1]
            state, grads = self._at(state, state.params + rotated, name)
            return state, (grads + mirrored) * 0.5
        if isinstance(kind, Rotated):
            return self._at(state, state.params + self._rotated(replicas), name)
        if isinstance(kind, OwnSpread):
            return self._with_own_spread(state)
        if type(kind) is WeightDiversity:
            cloud = beside.noise(replicas).cloud

            def offsets(objective: Objective, p: Params, noise: Noise) -> Offsets:
                return gaussian_offsets(kind, objective, p, replace(noise, cloud=cloud, path=(name,)), self.at)

            return beside.gradients(Around(method, offsets), state, beside.noise(state.params), name)
        # The run's own method sees the twin's spread, which is none. Another one may ask for that of the replicas.
        return beside.gradients(method, state, beside.noise(state.params if type(kind) is Plain else replicas), name)

    def _rotated(self, replicas: Params) -> Params:
        """Return Q delta, for the deviations delta of `replicas`."""
        key = self.twin.name, "rotation", self.at.step, self.taken
        return rotated_deviations(self.twin.run, self.twin.communicator, replicas, *key)

    def _at(self, state: State, points: Params, owner: str) -> tuple[State, Params]:
        """Return the gradients at points around the parameters of `state`."""
        twin, beside = self.twin, self.beside
        after, grads = beside.gradients(twin.method, state.at(points), beside.noise(points), owner)
        rewritten = after.params is not points  # by a module that changes its own weights
        return after.at(state.params + (after.params - points) if rewritten else state.params), grads

    def _with_own_spread(self, state: State) -> tuple[State, Params]:
        """Return the gradients of the twin's own replicas, with their mean replaced by that at the rotated points."""
        twin, beside, own = self.twin, self.beside, state.params
        centre = state.at(twin.mixer.average(own)).remember("gradient", state.memory[ROTATED])
        around, at_rotated = self._at(centre, centre.params + self._rotated(own), f"{twin.name} {ROTATED}")
        state, grads = beside.gradients(twin.method, state, beside.noise(own), twin.name)
        return state.remember(ROTATED, around.memory["gradient"]), grads + twin.mixer.average(at_rotated - grads)

    def update(self, state: State, grads: Params) -> tuple[State, Scaled]:
        return updated(self.twin.run, self.at, state, grads)

    def loss(self, state: State, points: Tensor) -> Tensor:
        objectives = self.beside.objectives
        return mini_batch_losses(objectives, [self.at.step] * len(objectives), self.rows, state, points, self.twin.name)
