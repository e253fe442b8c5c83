"""Four ways to take an algorithm's step faster or in less memory. None changes a result beyond rounding.

- Send the parameters ahead, while the gradients are computed (`mixes_first`).
- Write the result of a mix over the gradients, which saves one ensemble of memory (`spends_update`).
- Compute all that follows the gradient in one pass over memory (`push_sum`), or for `choco` in two.
- Let the optimizer write over the gradients and its own memory (`updates_once`, and the optimizer's `in_place`).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.algorithms import AlgorithmTraits, Choco, PushSum, Step
from dsgd.ensemble.allocator import is_large
from dsgd.ensemble.contracts import materialize
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.state import Memory, State, storage_of
from dsgd.gossip.channel import Channel
from dsgd.gossip.local import Local
from dsgd.gossip.mixers import OneRun
from dsgd.gossip.mixing import may_use_spare, mixed_into, neighbours, way_of
from dsgd.optim.spare import Spare, takes_spare
from dsgd.optim.updates import checked_update
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.stepping.step import Learner, Simulated, is_own_gradient
from dsgd.training.fast.choco import is_quick_choco, quick_choco
from dsgd.training.fast.push_sum import quick_push_sum
from dsgd.training.run import Run
from topologies import MixingMatrix, Permutation, Sparse

if TYPE_CHECKING:
    import numpy as np
    from torch import Tensor


def traits_in_step(run: Run) -> AlgorithmTraits:
    """Return the algorithm's traits, without the shortcuts that a modifier of the run forbids."""
    traits = run.algorithm_traits
    if modifiers.breaking(run, Keeps.SHORTCUTS):
        traits = replace(traits, mixes_first=False)
    if modifiers.breaking(run, Keeps.IN_PLACE):
        traits = replace(traits, spends_update=False, updates_once=False)
    return traits


def one_pass_pays(run: Run, d: int) -> bool:
    """True if a run's step has a compiled loop behind the gradient, and its n rows on the CPU are worth it."""
    has_loop = is_quick_choco(run.stepping) or type(run.stepping) is PushSum
    return has_loop and way_of(run.n, run.n, d, cuda=False) == "compiled"


@dataclass(slots=True)
class Shortcuts:
    """The shortcuts of one step that the algorithm's `traits` allow.

    `adapt` speeds up the operations of any step. Where `fits_one_pass`, this object can also stand in for the run's
    algorithm. `spend` says that nobody reads the optimizer's or the algorithm's memory of the step's start again.
    """

    run: Run
    traits: AlgorithmTraits
    learner: Learner
    channel: Channel[Any]
    spend: bool

    def adapt(self, state: State, step: Step) -> Step:
        """Start to send the parameters, and return the step with an update and a mix that work in place."""
        if self.traits.mixes_first:
            self.channel.mixer.begin(state.params, self.channel.w)
        if self._in_place(state):
            step = replace(step, update=partial(self._update_in_place, step.at.lr))
        if self.traits.spends_update and isinstance(self.learner, Simulated) and may_use_spare(state.params.matrix):
            step = _overwriting(step, state, self.learner)
        return step

    @property
    def fits_one_pass(self) -> bool:
        """True if the step's gossip is a single product with a sparse W."""
        plan = self.channel.plan
        return isinstance(self.channel.w, Sparse | Permutation) and plan.rounds == 1 and not plan.trace_xi

    def init(self, p: Params) -> Memory:
        return self.run.stepping.init(p)

    def advance(self, state: State, step: Step) -> State:
        """Take the algorithm's step by a compiled loop. All replicas must be rows of one matrix on the CPU."""
        if type(self.run.stepping) is Choco:
            return quick_choco(self.run.stepping, state, step, self.channel, self.spend)
        assert type(self.run.stepping) is PushSum
        return quick_push_sum(self.run.stepping, state, step, self.channel)

    def _in_place(self, state: State) -> bool:
        return is_large(state.params.matrix) and self.traits.updates_once and takes_spare(self.run.optimizer)

    def _update_in_place(self, lr: float, state: State, grads: Params) -> tuple[State, Scaled]:
        """Update over what is spare. The sum with the update then takes the memory of the gradients."""
        grads = materialize(grads)
        spare = Spare(is_own_gradient(self.run.method, grads, state), self.spend)
        update: Any = self.run.optimizer.update
        result = update(grads, state.memory["optimizer"], state.params, lr, spare)
        change, memory = checked_update(self.run.optimizer, result, state.params)
        state = state.remember("optimizer", memory)
        if spare.grads and change.params.matrix is grads.matrix:
            return state, replace(change, spare=True)
        return state, replace(change, room=grads.matrix) if spare.grads else change


class Scattering(OneRun):
    """Mixes those who are present in a step of `consensus`, and writes the result into their rows of `everyone`.

    That saves a pass over memory. The only mix of this algorithm that adds an update gives its new parameters. If it
    has been `written`, the matrix that `mix` returned means nothing.
    """

    def __init__(self, everyone: Tensor, places: np.ndarray) -> None:
        super().__init__(Local(len(places)))
        self.everyone, self.places, self.written = everyone, places, False

    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params:
        if plus and isinstance(w, Sparse | Permutation):
            self.written = mixed_into(self.everyone, self.places, neighbours(w), p.matrix, plus)
            if self.written:
                return p.like(self.everyone[: p.rows])
        return super().mix(p, w, plus)


def _overwriting(step: Step, start: State, learner: Simulated) -> Step:
    """Let `mix` write its result over what it adds, unless a state still holds that memory."""
    held = {storage_of(start.params.matrix)}  # a gradient method may return the parameters themselves

    def note(state: State) -> None:
        held.update(storage_of(tensor) for memory in state.memory.values() for tensor in memory.values())

    def update(state: State, grads: Params) -> tuple[State, Scaled]:
        state, change = step.update(state, grads)
        note(state)
        return state, change

    def mix(p: Params, plus: Params | None = None) -> Params:
        if isinstance(plus, Scaled) and storage_of(plus.params.matrix) not in held:
            plus = Scaled(plus.params, plus.factor, spare=True)
        return step.mix(p, plus)

    learner.on_estimate = note
    return replace(step, update=update, mix=mix)
