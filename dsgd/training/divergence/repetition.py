"""Repeat a diverged run, check every gradient and update, and explain the first that is not finite.

A training step checks only the loss and keeps no earlier state. So a NaN gradient shows a step later, when gossip may
have spread it. Randomness is keyed, so the same steps can be taken again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace

import numpy as np
import torch

from dsgd.checks.fit import mixes_examples
from dsgd.data.derived.source_rows import source_rows
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, finite
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, State, When, World
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.gradients import Estimate, Gradient
from dsgd.settings.registry import name_of
from dsgd.stepping import modifiers
from dsgd.training.costs.traffic import with_ledger
from dsgd.training.divergence.batch_replay import BatchReplay
from dsgd.training.divergence.origins import Origins
from dsgd.training.gathering import local_state
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation

GROWTH = 10  # of the loss since the first step
JUMP = 2  # of the largest weight in the last step
EXPLOSION = 1e6  # of the largest weight since the first step
# Smaller values count as these: near 0, ratios are noise.
LEAST_LOSS = 1.0
LEAST_WEIGHT = 0.1


@dataclass(frozen=True)
class Finding:
    """The `nodes` that were hit first, if known, the first one's mini-batch, and what was observed."""

    sentence: str
    grew: bool = False
    nodes: tuple[int, ...] = ()
    indices: np.ndarray | None = None


@dataclass(frozen=True)
class Call:
    """A call of the gradient method on the mini-batches with this `number`. `failures` are by node."""

    nodes: list[int]
    number: int
    estimate: Estimate
    failures: dict[int, BatchReplay]


class Watched:
    """A gradient method that lists its calls."""

    def __init__(self, method: Gradient) -> None:
        self.method = method
        self.calls: list[Call] = []

    def init(self, p: Params) -> Memory:
        return self.method.init(p)

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        estimate = self.method.estimate(objective, p, noise, memory, at)
        nodes = [node for _, node in noise.rows]
        failed = finite(p) & ~(estimate.loss.isfinite() & finite(estimate.grads))
        failures = {nodes[row]: BatchReplay.of(objective, p, row) for row in failed.nonzero().flatten().tolist()}
        self.calls.append(Call(nodes, at.step, estimate, failures))
        return replace(estimate, grads=p.like(estimate.grads.matrix.clone()))  # the step may overwrite them


class Repetition:
    """A run with all replicas in this process, and without evaluations."""

    def __init__(self, run: Run, device: torch.device) -> None:
        self.watched = Watched(run.method)
        self.run = copy(run)
        vars(self.run).update(method=self.watched, twin_methods=run.twin_methods)
        self.simulation = Simulation(self.run, Local(run.n), device)
        self.excluded = {*modifiers.excluded(run)}
        self.honest = [node for node in range(run.n) if node not in self.excluded]
        # The largest finite value of each step.
        self.losses: list[float] = []
        self.weights: list[float] = []

    def trace(self, error: Diverged, saved: World | None, gives_up: Callable[[], bool]) -> Finding:
        """Take the steps until the error, from the start or from a `saved` state."""
        world = self.simulation.start()
        if saved:
            world = with_ledger(self.run, local_state(self.simulation, saved))
        if not error.twin:
            world = replace(world, twins={})
        if self._spoilt_nodes(world.ensemble):
            at_start = "look at the weights that the run begins with, and at the data"
            return Finding("the cause lies before the checkpoint" if saved else at_start)

        suspect = None
        while world.step <= min(error.step, self.run.steps - 1):
            if gives_up():
                return Finding(f"the search for the cause was given up at step {world.step}")
            after = self._advance(world)
            self._note_sizes(world)
            if failures := self._failures():
                return self._explain_gradient(failures)
            if after is None or self._spoilt_nodes(after.ensemble):
                return suspect or self._explain_update(world, after)
            # A NaN in a momentum or a tracker may reach the parameters only steps later.
            if not _remembers_nan(after.ensemble, self.honest):
                suspect = None
            elif not _remembers_nan(world.ensemble, self.honest):
                suspect = self._explain_update(world, after)
            if error.twin and not finite(after.twins[error.twin].params).all():
                growth = self._growth()
                return Finding(growth or "no growth preceded it, and the replicas were finite", bool(growth))
            world = after
        growth = self._growth()  # other rounding may delay an overflow
        return Finding(growth or "the cause is unknown: a repetition of these steps stayed finite", bool(growth))

    def _advance(self, world: World) -> World | None:
        """Return the state after a step; None if a loss in it is not finite."""
        self.watched.calls.clear()
        with suppress(Diverged):
            return self.simulation.advance(world)
        return None

    def _spoilt_nodes(self, state: State) -> list[int]:
        flags = finite(state.params).tolist()
        return [node for node in self.honest if not flags[node]]

    def _failures(self) -> dict[int, Call]:
        """Return the nodes whose gradient has failed at finite parameters in this step, the earliest first."""
        failures: dict[int, Call] = {}
        for call in self.watched.calls:
            for node in sorted(call.failures.keys() - self.excluded):
                failures.setdefault(node, call)
        return failures

    def _note_sizes(self, world: World) -> None:
        matrices = [world.ensemble.params.matrix[self.honest], *(twin.params.matrix for twin in world.twins.values())]
        self.weights.append(max(map(_largest, matrices)))
        losses = []
        for call in self.watched.calls:
            for node, loss in zip(call.nodes, call.estimate.loss.tolist(), strict=True):
                if node not in self.excluded and np.isfinite(loss):
                    losses.append(loss)
        if losses:
            self.losses.append(max(losses))

    def _growth(self) -> str:
        """Say how the loss or the weights have grown; empty if they have not."""
        if self.losses and (last := max(self.losses[-2:])) > GROWTH * max(abs(self.losses[0]), LEAST_LOSS):
            return f"the mini-batch loss grew from {self.losses[0]:.3g} to {last:.3g}"
        jumped = self.weights[-1] > JUMP * max(min(self.weights[-2:]), LEAST_WEIGHT)
        if jumped or self._is_huge(self.weights[-1]):
            return f"the largest weight grew from {self.weights[0]:.3g} to {self.weights[-1]:.3g}"
        return ""

    def _is_huge(self, size: float) -> bool:
        return size > EXPLOSION * max(self.weights[0], LEAST_WEIGHT)

    def _indices(self, node: int, call: Call) -> np.ndarray:
        feed = self.simulation.feed
        rows = source_rows(self.run.task.data)
        return rows if feed.takes_all else rows[feed.sampler.indices_of(node, call.number)]

    def _explain_gradient(self, failures: dict[int, Call]) -> Finding:
        node, call = next(iter(failures.items()))
        replay, indices = call.failures[node], self._indices(node, call)
        growth = self._growth()
        cause = "the loss or its gradient is not finite"
        with suppress(Exception):  # the user's code may refuse a part of the batch
            # The control: no learning rate is to blame for a batch that fails at the initial weights too.
            if growth and BatchReplay(replay.batch, self.simulation.start().ensemble.params.row(node)).fails():
                growth = ""
            if not growth and replay.fails():
                cause = replay.cause()
                if not mixes_examples(self.run):
                    cause += f"; {replay.examples(indices)}"
            elif not growth:
                method = name_of(self.run.gradient)
                cause = f"loss and gradient are finite in plain PyTorch, but not by the gradient method {method}"
        return Finding(growth or f"it came suddenly: {cause}", bool(growth), (*failures,), indices)

    def _explain_update(self, before: World, after: World | None) -> Finding:
        """Explain a step in which no gradient has failed at finite parameters."""
        calls = [*self.watched.calls]
        lr = self.run.when(before.step).lr
        stride = lr * max((_largest(call.estimate.grads.matrix) for call in calls), default=0)
        growth = ""
        if self._is_huge(max(stride, self.weights[-1])):
            growth = self._growth() or f"the learning rate times the gradient reached {stride:.3g}"
        if not calls:  # `spectral_sam` takes its gradients itself
            growth = self._growth()
            return Finding(growth or "it came suddenly, without growing weights", bool(growth))

        part = "optimizer"
        with Origins() as origins:
            nodes = self._hit_by_optimizer(before.ensemble, calls, lr)
        if not nodes:
            part = f"algorithm {name_of(self.run.scheme)}{' under attack' * bool(self.excluded)}"
            with Origins() as origins:
                self._advance(before)
            nodes = self._spoilt_nodes(after.ensemble) if after else []
            rows = origins.forward.finite_rows if origins.forward else ()
            if len(rows) == self.run.n:
                nodes = [node for node in self.honest if not rows[node]]
            elif len(nodes) > 1 and not growth:
                nodes = []  # gossip may have spread it

        cause = f"it came suddenly: loss and gradient are finite, but the update by the {part} is not"
        if origins.forward:
            cause += f", from {origins.forward}"
        batches = [self._indices(nodes[0], call) for call in calls if nodes and nodes[0] in call.nodes]
        return Finding(growth or cause, bool(growth), (*nodes,), batches[0] if batches else None)

    def _hit_by_optimizer(self, state: State, calls: list[Call], lr: float) -> list[int]:
        """Return the nodes whose finite gradient the optimizer turns into an update that is not."""
        for call in calls:
            grads = call.estimate.grads
            memory = {name: tensor[call.nodes] for name, tensor in state.memory["optimizer"].items()}
            change, _ = self.run.optimizer.update(grads, memory, grads.like(state.params.matrix[call.nodes]), lr)
            failed = finite(grads) & ~finite(grads * 0.0 + change)
            if nodes := {call.nodes[row] for row in failed.nonzero().flatten().tolist()} - self.excluded:
                return sorted(nodes)
        return []


def _largest(matrix: torch.Tensor) -> float:
    return float(matrix.abs().nan_to_num_(0, 0).max())


def _remembers_nan(state: State, nodes: list[int]) -> bool:
    tensors = [*state.memory["optimizer"].values(), *state.memory.get("algorithm", {}).values()]
    return any(tensor.isnan()[nodes].any() for tensor in tensors)
