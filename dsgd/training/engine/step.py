"""One step of D-SGD: estimate a gradient, turn it into an update, and mix with the neighbours."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Protocol, TypeVar

from dsgd.algorithms import Step
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, Scaled, norm
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row
from dsgd.ensemble.state import STATISTICS, State, When, joined, mapped
from dsgd.ensemble.transfers import to_device
from dsgd.gossip.fused import NotLinearError
from dsgd.gossip.strategies import gossiped
from dsgd.gradients import Estimate, Gradient
from dsgd.training.engine.gathering import as_rows
from dsgd.training.engine.shortcuts import fused, fuses
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.gossip.mixing import Neighbours

W = TypeVar("W")
StepTwins = Callable[[Mapping[str, State], Objective, Params, When], Mapping[str, State]]
Count = int | tuple[int, ...]  # of one run, or of each run of a batch


@dataclass(frozen=True)
class World:
    """The training state after `step` steps: all replicas, the reference models (twins), and the bytes sent so far.

    The replicas are those held by this process. A complete state (`Simulation.whole`) can be continued on any backend
    with any number of workers. `bytes_crossed` and `dropped` count the messages between workers.
    """

    step: int
    ensemble: State
    twins: Mapping[str, State] = field(default_factory=dict)
    bytes_sent: Count = 0
    bytes_crossed: int = 0
    dropped: int = 0


class Replicas(Protocol[W]):
    """The replicas of a run, or of several runs that are trained together, and what their step needs.

    W is their mixing matrix. `neighbours` are its entries if a step can be computed in one pass by them. `edge_groups`
    are functions that swap rows between the partners of each group of its edges. `check` ends a run whose loss is not
    finite. `bytes_sent` adds what a step sends, given the rounds of each gossip by row, and the number of averages over
    all replicas. Where mini-batches differ in size, `by_size` has the rows and the objective of each size.
    """

    run: Run
    rows: tuple[Row, ...]

    def mixing_matrix(self, step: int) -> W: ...
    def objective(self, step: int) -> Objective: ...
    def by_size(self, step: int) -> Sequence[tuple[list[int], Objective]]: ...
    def noise(self, step: int, replicas: Params) -> Noise: ...
    def begin(self, w: W, p: Params) -> None: ...
    def mix(self, w: W, p: Params, plus: Scaled | None = None) -> Params: ...
    def average(self, p: Params) -> Params: ...
    def neighbours(self, w: W) -> Neighbours | None: ...
    def edge_groups(self, w: W) -> Sequence[Callable[[Tensor], Tensor]]: ...
    def trace_xi(self, p: Params) -> Tensor: ...
    def check(self, loss: Tensor, step: int) -> None: ...
    def bytes_sent(self, before: Count, w: W, rounds: list[list[int]], averages: int) -> Count: ...


def advance(replicas: Replicas[W], world: World, step_twins: StepTwins | None = None) -> World:
    """Take one step of all replicas, and of the reference models, which see the points of the replicas' gradients.

    Raise Diverged, before anything is mixed, if a replica's loss is not finite and the run stops in this case.
    """
    run, at = replicas.run, replicas.run.when(world.step)
    w, plan = replicas.mixing_matrix(at.step), run.gossip.plan(at)
    objectives = replicas.by_size(at.step) or [([], replicas.objective(at.step))]
    mix_by_w = partial(replicas.mix, w)
    points, rounds, averages = list[Params](), list[list[int]](), 0
    spends = getattr(run.scheme, "spends_update", False)
    remembered = {storage_of(world.ensemble.params.matrix)}  # a gradient method may return the parameters themselves
    if getattr(run.scheme, "mixes_first", False):
        replicas.begin(w, world.ensemble.params)

    def estimate(state: State) -> tuple[State, Params]:
        points.append(state.params)
        state, found = estimated_by_size(run.gradient, objectives, replicas.noise(at.step, state.params), at, state)
        remembered.update(storage_of(tensor) for memory in state.memory.values() for tensor in memory.values())
        replicas.check(found.loss, at.step)
        return state, clipped(found.grads, run.clip_norm)

    def mix(p: Params, plus: Scaled | None = None) -> Params:
        if plus and spends and storage_of(plus.params.matrix) not in remembered:
            plus = replace(plus, spare=True)
        mixed, made = gossiped(p, plan, mix_by_w, replicas.trace_xi, plus)
        rounds.append(made)
        return mixed

    def update(state: State, grads: Params) -> tuple[State, Scaled]:
        state, change = updated(run, at, state, grads)
        remembered.update(storage_of(tensor) for memory in state.memory.values() for tensor in memory.values())
        return state, change

    def average(p: Params) -> Params:
        nonlocal averages
        averages += 1
        return replicas.average(p)

    moves = Step(estimate, update, mix, average, at, replicas.rows, run.gossip_every(at.step))
    if getattr(run.scheme, "by_edges", False):
        moves = by_edges(moves, replicas.edge_groups(w), rounds, world.ensemble.params)
    if near := replicas.neighbours(w) if fuses(run, plan) else None:
        found = estimate(world.ensemble)
        try:
            ensemble, vectors = fused(run, *found, moves, plan.share, near)
            rounds += [[1] * len(replicas.rows)] * vectors
        except NotLinearError:  # an average over all replicas, now and then
            ensemble = run.scheme.advance(world.ensemble, replace(moves, estimate=lambda _: found))
    else:
        ensemble = run.scheme.advance(world.ensemble, moves)
    if ensemble.buffers and run.running_statistics == "mix" and (rounds or averages):
        once = replace(plan, rounds=rounds[0][0], trace_xi=None) if rounds else None  # whatever else is mixed
        mixed = {
            name: (gossiped(p, once, mix_by_w, replicas.trace_xi)[0] if once else replicas.average(p)).matrix
            for name, p in zip(ensemble.buffers, map(as_rows, ensemble.buffers.values()), strict=True)
        }
        ensemble = replace(ensemble, buffers=mixed)
    twins = step_twins(world.twins, objectives[0][1], points[0], at) if step_twins else world.twins
    sent = replicas.bytes_sent(world.bytes_sent, w, rounds, averages)
    return replace(world, step=at.step + 1, ensemble=ensemble, twins=twins, bytes_sent=sent)


def by_edges(moves: Step, groups: Sequence[Callable[[Tensor], Tensor]], rounds: list[list[int]], like: Params) -> Step:
    """Return the operations with `exchange`, which adds to `rounds` what it sends in vectors as long as `like`."""

    def exchange(vectors: Sequence[Tensor]) -> list[Tensor]:
        if vectors:  # short ones, such as counts, weigh nothing
            rounds.append([round(vectors[0].shape[1] / like.layout.d)] * like.rows)
        return [swap(vector) for swap, vector in zip(groups, vectors, strict=True)]

    return replace(moves, groups=len(groups), exchange=exchange)


def storage_of(tensor: Tensor) -> int:
    """Return where a tensor's numbers lie, the same for all its views."""
    return tensor.untyped_storage().data_ptr()


def estimated(method: Gradient, objective: Objective, noise: Noise, at: When, state: State) -> tuple[State, Estimate]:
    """Estimate the gradient; return it with the state and its updated memories.

    The module's buffers, such as running statistics, change once a step: on the mini-batch at the parameters, wherever
    the method evaluates gradients.
    """
    during = Pass(noise.rows, at.step, state.params.matrix, state.buffers.get(STATISTICS))
    objective = objective.in_step(during)
    found = method.estimate(objective, state.params, noise, state.memory["gradient"], at)
    if state.buffers:
        if not during.moved:
            objective.logits(state.params)
        state = replace(state, buffers={STATISTICS: during.moved[0]})
    state = state.remember("gradient", found.memory)
    return (state.remember("gauges", found.gauges) if found.gauges else state), found


def estimated_by_size(
    method: Gradient, objectives: Sequence[tuple[list[int], Objective]], noise: Noise, at: When, state: State
) -> tuple[State, Estimate]:
    """Estimate the gradients of the rows with each size of mini-batches, one size after another."""
    if len(objectives) == 1:
        return estimated(method, objectives[0][1], noise, at, state)
    import torch

    states, estimates, device = [], [], state.params.matrix.device
    for places, objective in objectives:
        own = replace(noise, rows=tuple(noise.rows[place] for place in places))
        after, found = estimated(method, objective, own, at, mapped(state, itemgetter(to_device(places, device))))
        states.append(after)
        estimates.append(found)
    in_order = itemgetter(to_device([place for places, _ in objectives for place in places], device).argsort())
    state = mapped(joined(states), in_order).at(state.params)
    loss = in_order(torch.cat([found.loss for found in estimates]))
    grads = in_order(torch.cat([found.grads.matrix for found in estimates]))
    return state, Estimate(loss, state.params.like(grads), state.memory["gradient"])


def clipped(grads: Params, longest: float) -> Params:
    """Scale each replica's gradient down to a length of `longest`, as torch's `clip_grad_norm_`; 0 sets no limit."""
    return grads * (longest / (norm(grads) + 1e-6)).clamp(max=1) if longest else grads


def updated(run: Run, at: When, state: State, grads: Params) -> tuple[State, Scaled]:
    """Return what the optimizer adds to the parameters, -lr g for plain SGD, and the state with its new memory."""
    change, memory = run.optimizer.update(grads, state.memory["optimizer"], state.params, at.lr)
    return state.remember("optimizer", memory), change
