"""Take a step of SGD with a linear algorithm in one pass over memory, where that pays."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dsgd.algorithms import Step
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.state import Memory, State
from dsgd.gossip.fused import Linear, NotLinearError, computed

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.gossip.mixing import Neighbours
    from dsgd.gossip.strategies import Plan
    from dsgd.training.run import Run

OWNERS = ("optimizer", "algorithm")  # whose memories a step changes behind the gradient


def fuses(run: Run, plan: Plan) -> bool:
    """True if the step behind the gradient is linear in all vectors, and mixes once."""
    linear = getattr(run.scheme, "linear", False) and getattr(run.optimizer, "linear", False)
    alike = getattr(run.optimizer, "decay", "all") == "all"  # the loop has one factor for a whole vector
    return linear and alike and plan.rounds == 1 and plan.trace_xi is None


def fused(run: Run, state: State, grads: Params, step: Step, share: float, w: Neighbours) -> tuple[State, int]:
    """Return the state after the step, for gradients at its parameters, and the number of vectors that were mixed.

    The algorithm runs on `Linear` sums instead of tensors, and all results are computed together. Gossip mixes a
    `share` by W.

    Raises:
        NotLinearError: The algorithm averages over all replicas in this step.
    """
    vectors = 0
    inputs: list[Tensor] = []

    def named(tensor: Tensor) -> Any:  # a sum that stands for a tensor
        inputs.append(tensor)
        return Linear((grads.rows, grads.layout.d), {len(inputs) - 1: 1.0}, {})

    def params(tensor: Tensor) -> Params:
        return state.params.like(named(tensor))

    def mix(p: Params, plus: Scaled | None = None) -> Params:
        nonlocal vectors
        vectors += 1
        summed: Any = p.matrix
        mixed = p.like(summed.gossiped(share))
        return mixed if plus is None else mixed + plus

    def average(p: Params) -> Params:
        raise NotLinearError

    def update(at: State, g: Params) -> tuple[State, Scaled]:
        change, memory = run.optimizer.update(g, at.memory["optimizer"], at.params, step.at.lr)
        return at.remember("optimizer", memory), change

    memories: dict[str, Memory] = {
        owner: {name: named(tensor) for name, tensor in state.memory.get(owner, {}).items()} for owner in OWNERS
    }
    sums, found = State(params(state.params.matrix), {}, memories), params(grads.matrix)
    after = run.scheme.advance(
        sums, replace(step, estimate=lambda at: (at, found), update=update, mix=mix, average=average)
    )
    places = [(owner, name) for owner in OWNERS for name in after.memory[owner]]
    results: list[Any] = [after.params.matrix, *(after.memory[owner][name] for owner, name in places)]
    new, *rest = computed(results, inputs, w)
    for owner in OWNERS:
        if kept := {name: tensor for (whose, name), tensor in zip(places, rest, strict=True) if whose == owner}:
            state = state.remember(owner, kept)
    return state.at(state.params.like(new)), vectors
