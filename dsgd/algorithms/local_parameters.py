"""Keep some parameters local: an algorithm steps and mixes the others, as if they were the whole model.

FedPer keeps a head local (Arivazhagan et al. 2019, arXiv 1912.00818), and FedBN the layers of batch normalisation
(Li et al. 2021, arXiv 2102.07623). Both papers average on a server; here any algorithm and graph may do it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from dsgd.algorithms.algorithm import Algorithm, Step, advance_of, initial_memory, losses_at
from dsgd.ensemble.params import Params, Scaled, as_rows
from dsgd.ensemble.state import Memory, State
from dsgd.gossip.shared_part import SharedPart, shared_part

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class KeepingLocal:
    """The `inner` algorithm on the shared parameters. Those that the `patterns` name take the optimizer's step alone.

    The inner algorithm never sees a local number, so it cannot mix, track or remember one, and none is counted as sent.
    Gradient method and optimizer work on the whole model.
    """

    inner: Algorithm
    patterns: tuple[str, ...]
    n: int

    def init(self, p: Params) -> Memory:
        part = shared_part(p.layout, self.patterns)
        return initial_memory(self.inner, part.of(p.matrix) if part else p, self.n)

    def advance(self, state: State, step: Step) -> State:
        if not (part := shared_part(state.params.layout, self.patterns)):  # only buffers are local
            return advance_of(self.inner)(state, step)
        whole = _WholeModel(part, step, state.params)
        loss = partial(losses_at, whole.loss, whole.shared)
        shared_step = replace(step, estimate=whole.estimate, update=whole.update, loss=loss)
        after = advance_of(self.inner)(state.at(whole.shared), shared_step)
        return whole.finished(after)


class _WholeModel:
    """A step's `estimate` and `update` for the shared parameters, computed on the whole model.

    The local parameters stand still within the step. At its end they add the last update, along the last gradient.
    """

    def __init__(self, part: SharedPart, step: Step, params: Params) -> None:
        self.part, self.step = part, step
        # Most algorithms ask at the very parameters that they got, whose whole rows need not be joined again.
        self.params, self.shared = params, part.of(params.matrix)
        # Only their local columns are kept, so that the whole matrices make room for the next ones.
        self.grads: Tensor | None = None
        self.change: tuple[Tensor, float] | None = None

    def estimate(self, state: State) -> tuple[State, Params]:
        at = self._whole(state.params)
        after, grads = self.step.estimate(state.at(at))
        self.grads = self.part.rest_of(grads.matrix)
        if after.params is not at:  # the module has changed its own weights
            self.params, self.shared = after.params, self.part.of(after.params.matrix)
        return after.at(state.params if after.params is at else self.shared), self.part.of(grads.matrix)

    def update(self, state: State, grads: Params) -> tuple[State, Scaled]:
        local = self.part.rest_of(self.params.matrix).zero_() if self.grads is None else self.grads
        after, change = self.step.update(state.at(self._whole(state.params)), self.part.joined(grads, local))
        self.change = self.part.rest_of(change.params.matrix), change.factor
        return after.at(state.params), Scaled(self.part.of(change.params.matrix), change.factor)

    def loss(self, shared: Tensor) -> Tensor:
        """Return the losses of these shared parameters, each beside the replica's own local ones."""
        return self.step.loss(self._whole(self.shared.like(shared)))

    def finished(self, state: State) -> State:
        """Return the state with whole rows, in which the local parameters have taken their step."""
        if self.change is None and self.grads is not None:  # a user's algorithm that has no use for the optimizer
            state, _ = self.update(state, self.shared * 0.0)
        local = self.part.rest_of(self.params.matrix)
        if self.change:
            direction, factor = self.change
            change = Scaled(as_rows(direction), factor).with_one_factor()
            local.add_(change.params.matrix, alpha=change.factor)
        return state.at(self.part.joined(state.params, local))

    def _whole(self, shared: Params) -> Params:
        return self.params if shared is self.shared else self.part.joined(shared, self.part.rest_of(self.params.matrix))
