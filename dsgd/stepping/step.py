"""One step: an algorithm puts in order what each replica computes alone, and what crosses replicas.

The simulator, stacked runs and torchrun each bring a learner and a mixer, and take this step. The simulator's
learner, `Simulated`, computes the gradients and updates of all its replicas at once, one per row.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.algorithms import Algorithm, AlgorithmTraits, Step
from dsgd.algorithms.algorithm import advance_of, losses_at
from dsgd.algorithms.traits import is_built_in
from dsgd.ensemble.allocator import is_large
from dsgd.ensemble.clipping import clipped
from dsgd.ensemble.contracts import materialize
from dsgd.ensemble.gauges import GAUGES, logged_in
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, Scaled, as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row
from dsgd.ensemble.state import STATISTICS, Memory, State, When, joined, mapped
from dsgd.ensemble.transfers import to_device
from dsgd.gossip.channel import Channel
from dsgd.gossip.edges import groups_of
from dsgd.gossip.mixers import Mixer, OneRun
from dsgd.gossip.peers import PeerChoice
from dsgd.gossip.shared_part import SharedPart
from dsgd.gradients import Estimate, Gradient
from dsgd.gradients.estimates import checked_estimate
from dsgd.introspection.user_frames import mark_node_of_row
from dsgd.metrics.running_loss import LOSSES, with_loss
from dsgd.optim.updates import checked_update
from dsgd.settings.spec import RunSpec

if TYPE_CHECKING:
    from torch import Tensor


class Learner(Protocol):
    """The work of each replica alone in one step: its gradient, its optimizer's update, and its loss at any point."""

    at: When
    rows: tuple[Row, ...]

    def estimate(self, state: State) -> tuple[State, Params]: ...
    def update(self, state: State, grads: Params) -> tuple[State, Scaled]: ...
    def loss(self, state: State, points: Tensor) -> Tensor: ...


def take_step(
    algorithm: Algorithm,
    state: State,
    learner: Learner,
    channel: Channel[Any],
    adapt: Callable[[State, Step], Step] | None = None,
) -> State:
    """Return the state after one step. Afterwards `channel.sent` lists what crossed replicas.

    `adapt` may replace the step's operations by faster ones with the same results.
    """

    def estimate(at: State) -> tuple[State, Params]:
        channel.mark_gradient()
        return learner.estimate(at)

    step = Step(
        estimate=estimate,
        update=learner.update,
        at=learner.at,
        rows=learner.rows,
        mix=channel.mix,
        average=channel.average,
        neighbours=channel.neighbours,
        exchange=channel.exchange,
        every=channel.every,
        groups=len(channel.groups or ()),
        loss=partial(losses_at, partial(learner.loss, state), state.params),
        candidates=channel.candidates,
        n=channel.n,
        device=state.params.matrix.device,
    )
    after = advance_of(algorithm)(state, adapt(state, step) if adapt else step)
    channel.marks.of_algorithm = len(channel.sent)
    if after.buffers and channel.mixes_buffers and channel.sent:
        mixed = {name: channel.mix_buffers(as_rows(kept)).matrix for name, kept in after.buffers.items()}
        return replace(after, buffers=mixed)
    return after


def channel_of[W](
    run: RunSpec, traits: AlgorithmTraits, mixer: Mixer[W], w: W, at: When, shared_buffers: SharedPart | None = None
) -> Channel[W]:
    """Return the channel of a run's step. The caller has read its algorithm's `traits` and `shared_buffers` once."""
    return Channel(
        mixer,
        w,
        plan=run.gossip.plan(at),
        every=run.gossip_every(at.step),
        mixes_buffers=run.running_statistics == "mix",
        all_reduces=run.all_reduce or traits.all_reduces,
        groups=groups_of(w) if traits.by_edges else None,
        shared_buffers=shared_buffers,
        pushes=traits.needs.sums == "columns",
        n=run.n,
    )


def peer_choice(
    run: RunSpec, traits: AlgorithmTraits, mixer: Mixer[Any], learner: Learner, state: State
) -> PeerChoice | None:
    """Return the peers that the learner's rows may choose, if the algorithm asks. `mixer` is that of all rows here."""
    if not traits.chooses_peers:
        return None
    assert isinstance(mixer, OneRun)
    graph = run.schedule(learner.at.step)
    nodes = [node for _, node in learner.rows]
    return PeerChoice(graph, run.round(learner.at.step, graph), nodes, mixer.communicator, state.params.matrix.device)


class Batches(Protocol):
    """The replicas of one run, or of several that are trained together, with their mini-batches.

    `objectives` are the rows and the losses for each size of mini-batches; if all have one size, its rows may be left
    out. `check` ends a run whose loss is not finite.
    """

    rows: tuple[Row, ...]

    @property
    def run(self) -> RunSpec: ...
    def objectives(self, step: int) -> Sequence[tuple[list[int], Objective]]: ...
    def noise(self, step: int, replicas: Params) -> Noise: ...
    def check(self, loss: Tensor, step: int) -> None: ...


class Simulated:
    """One step of the run's gradient method and optimizer. `points` are those where it has taken gradients.

    If the rows go at their own pace, `counts` has for each objective the gradients that they have taken before.
    """

    def __init__(self, replicas: Batches, method: Gradient, at: When, counts: Sequence[int] = ()) -> None:
        self.replicas, self.at, self.rows, self.counts = replicas, at, replicas.rows, counts
        self.method, self.objectives = method, replicas.objectives(at.step)
        self.points: list[Params] = []
        self.on_estimate: Callable[[State], None] | None = None  # is shown the state after each gradient
        self._losses: Memory = {}

    def estimate(self, state: State) -> tuple[State, Params]:
        """Return the gradients. Raise Diverged, before they are used, if a loss is not finite and the run stops so."""
        run, noise = self.replicas.run, self.replicas.noise(self.at.step, state.params)
        self.points.append(state.params)
        state, found = estimate_gradients(self.method, self.objectives, noise, self.at, state, counts=self.counts)
        self.replicas.check(found.loss, self.at.step)
        if run.loss_readers:
            state = self._with_loss(state, found.loss)
        if self.on_estimate:
            self.on_estimate(state)
        spare = (
            bool(run.clip_norm) and is_large(found.grads.matrix) and is_own_gradient(self.method, found.grads, state)
        )
        return state, clipped(found.grads, run.clip_norm, spare)

    def _with_loss(self, state: State, loss: Tensor) -> State:
        """Add the loss at the step's first point to the running sums, which start anew after a measurement."""
        if not self._losses:
            run = self.replicas.run
            # Rows at their own pace may come twice in a step, whose sums have been started for them.
            read = not self.counts and any(run.is_due(metric, self.at.step) for metric in run.loss_readers)
            self._losses = with_loss({} if read else state.memory.get(LOSSES, {}), loss)
        return state.remember(LOSSES, self._losses)

    def update(self, state: State, grads: Params) -> tuple[State, Scaled]:
        """Return what the optimizer adds to the parameters."""
        return updated(self.replicas.run, self.at, state, grads)

    def loss(self, state: State, points: Tensor) -> Tensor:
        """Return the losses (rows,) at the `points` (rows, d)."""
        steps = self.counts or [self.at.step] * len(self.objectives)
        return mini_batch_losses(self.objectives, steps, self.rows, state, points)


def mini_batch_losses(
    objectives: Sequence[tuple[list[int], Objective]],
    steps: Sequence[int],
    rows: Sequence[Row],
    state: State,
    points: Tensor,
    twin: str = "",
) -> Tensor:
    """Return each row's loss (rows,) at the `points` (rows, d), by a training pass that changes no buffer.

    `steps` has the step's number for each objective; `estimate_gradients` explains the other arguments.
    """
    import torch

    losses = points.new_empty(len(rows))
    statistics = state.buffers.get(STATISTICS)
    for (places, objective), step in zip(objectives, steps, strict=True):
        index = to_device(places, points.device) if len(objectives) > 1 else slice(None)
        own = [rows[place] for place in places] if len(objectives) > 1 else rows
        matrix = points[index].contiguous()
        during = Pass(own, step, matrix, None if statistics is None else statistics[index], whole=False, twin=twin)
        with torch.no_grad():
            losses[index] = objective.in_step(during).loss(state.params.like(matrix)).to(losses.dtype)
    return losses


def estimate_gradients(
    method: Gradient,
    objectives: Sequence[tuple[list[int], Objective]],
    noise: Noise,
    at: When,
    state: State,
    twin: str = "",
    counts: Sequence[int] = (),
) -> tuple[State, Estimate]:
    """Call the gradient method, and return the state with its new memory and buffers, and the estimate.

    Args:
        method: The gradient method.
        objectives: The row indices and the loss of each group of rows that share a forward pass.
        noise: The random numbers of the rows.
        at: The step's number and learning rate.
        state: The state of the rows.
        twin: The name of the twin, if these are a twin's rows.
        counts: For each objective, the number that replaces the step's.
    """
    if len(objectives) > 1:
        return _estimate_by_group(method, objectives, noise, at, state, twin, counts)
    if counts:
        noise, at = replace(noise, step=counts[0]), replace(at, step=counts[0])
    during = Pass(noise.rows, at.step, state.params.matrix, state.buffers.get(STATISTICS), twin=twin)
    objective = objectives[0][1].in_step(during)
    try:
        found = method.estimate(objective, state.params, noise, state.memory["gradient"], at)
    except Exception as error:
        if not twin:
            mark_node_of_row(error, noise.rows)
        raise
    found = checked_estimate(method, found, state.params)

    # Buffers, such as running statistics, and weights that the module rewrites change once per step: in a forward pass
    # at the parameters, wherever the method has taken its gradients.
    if state.buffers or during.rewritten.possible:
        if not during.moved:
            objective.logits(state.params)
        params = state.params if during.rewritten.matrix is None else state.params.like(during.rewritten.matrix)
        state = replace(state, params=params, buffers={STATISTICS: during.moved[0]} if state.buffers else {})
    state = state.remember("gradient", found.memory)
    if found.gauges:
        state = state.remember(GAUGES, {**found.gauges, **logged_in(state.memory.get(GAUGES, {}))})
    return state, found


def _estimate_by_group(
    method: Gradient,
    objectives: Sequence[tuple[list[int], Objective]],
    noise: Noise,
    at: When,
    state: State,
    twin: str,
    counts: Sequence[int],
) -> tuple[State, Estimate]:
    """Estimate the gradients of one group of rows after another, and put the rows back in order."""
    import torch

    def rows_at(places: list[int], tensor: torch.Tensor) -> torch.Tensor:
        return tensor[to_device(places, tensor.device)]  # a torch optimizer's counters are on the host

    states, estimates = [], []
    rewritten = False
    for k, (places, objective) in enumerate(objectives):
        own = replace(noise, rows=tuple(noise.rows[place] for place in places))
        before = mapped(state, partial(rows_at, places))
        after, found = estimate_gradients(method, [([], objective)], own, at, before, twin, counts[k : k + 1])
        rewritten |= after.params is not before.params
        states.append(after)
        estimates.append(found)
    grouped = [place for places, _ in objectives for place in places]
    in_order = partial(rows_at, sorted(range(len(grouped)), key=grouped.__getitem__))
    # Unless a pass wrote to them, the parameters stay the very object that gossip may have begun to send.
    ordered = mapped(joined(states), in_order)
    state = ordered if rewritten else ordered.at(state.params)
    loss = in_order(torch.cat([found.loss for found in estimates]))
    grads = in_order(torch.cat([found.grads.matrix for found in estimates]))
    return state, Estimate(loss, state.params.like(grads), state.memory["gradient"])


def is_own_gradient(method: Gradient, grads: Params, state: State) -> bool:
    """True if gradients may be overwritten. A user's method may keep its result where the state does not show it."""
    return is_built_in(type(method)) and grads.matrix.is_contiguous() and not state.holds(grads.matrix)


def updated(run: RunSpec, at: When, state: State, grads: Params) -> tuple[State, Scaled]:
    """Return what the optimizer adds to the parameters, -lr g for plain SGD, and the state with its new memory."""
    result = run.optimizer.update(materialize(grads), state.memory["optimizer"], state.params, at.lr)
    change, memory = checked_update(run.optimizer, result, state.params)
    return state.remember("optimizer", memory), change


@dataclass
class Resting:
    """The learner of a step in which nobody is present. The algorithm still sees the step go by."""

    at: When
    rows: tuple[Row, ...]

    def estimate(self, state: State) -> tuple[State, Params]:
        return state, state.params * 0.0

    def update(self, state: State, grads: Params) -> tuple[State, Scaled]:
        return state, Scaled(grads, -self.at.lr)

    def loss(self, state: State, points: Tensor) -> Tensor:
        return points.new_ones(len(points))
