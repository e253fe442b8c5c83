"""Mix the moments of the replicas' optimizers within a step: once they hold its gradient, and before they are used.

With Adam that is v_i = sum_j W_ij (beta2 v_j + (1 - beta2) g_j^2). So an average over all replicas gives them one
preconditioner in this very step.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.algorithms import Algorithm, Step
from dsgd.algorithms.algorithm import advance_of
from dsgd.ensemble.params import Layout, Params, Scaled, as_rows
from dsgd.ensemble.state import Memory, State, as_memory
from dsgd.errors import KnobError, bad_value
from dsgd.gossip.channel import Channel
from dsgd.optim.moments import Replacing
from dsgd.optim.torch_optim import SOME_LR, small_layout
from dsgd.settings.optimizer_state import LOCAL, MIXINGS
from dsgd.settings.spec import RunSpec
from dsgd.stepping.modifiers.modifier import Keeps, Modifier, needs_synchrony
from topologies.schedules import mixing

if TYPE_CHECKING:
    from torch import Tensor

MOST_MATRICES = 8  # that are searched for negative weights
MOST_MESSAGES = 2  # a torch optimizer has moments for each tensor, which travel together


def with_moments(run: RunSpec, channel: Channel[Any], usual: Algorithm, borrowed: Memory | None = None) -> Algorithm:
    """Return the algorithm of a step: the `usual` one, unless the run mixes moments or a twin has `borrowed` some."""
    return MixedMoments(run, channel, usual, borrowed) if borrowed or run.optimizer_state in MIXINGS else usual


@dataclass(frozen=True)
class MixedMoments:
    """The `inner` algorithm for one step, with an optimizer whose moments go through the channel in a gossip step.

    `borrowed` is the memory of the replicas' optimizer after this step, whose second moments replace a twin's own.
    """

    run: RunSpec
    channel: Channel[Any]
    inner: Algorithm
    borrowed: Memory | None = None

    def init(self, p: Params) -> Memory:
        return self.inner.init(p)

    def advance(self, state: State, step: Step) -> State:
        optimizer = Replacing(self.run.optimizer, partial(self._replaced, step.gossips))

        def update(state: State, grads: Params) -> tuple[State, Scaled]:
            sent = len(self.channel.sent)
            change, memory = optimizer.update(grads, state.memory["optimizer"], state.params, step.at.lr)
            self.channel.marks.of_optimizer += tuple(range(sent, len(self.channel.sent)))
            return state.remember("optimizer", memory), change

        return advance_of(self.inner)(state, replace(step, update=update))

    def _replaced(self, gossips: bool, first: Memory, second: Memory) -> Memory:
        # A copy, since the replicas' next step may write over theirs.
        taken = {name: self.borrowed[name].clone() for name in second} if self.borrowed else {}
        mixing = MIXINGS.get(self.run.optimizer_state)
        if not (mixing and gossips):
            return taken
        own = {**(first if mixing.first else {}), **({} if self.borrowed else second)}
        send = self.channel.weighted_mean if mixing.by_graph else self.channel.average
        if len(own) <= MOST_MESSAGES:
            return taken | {name: send(as_rows(one)).matrix.view(one.shape) for name, one in own.items()}
        parts = send(as_rows(_side_by_side(own))).matrix.split([one[0].numel() for one in own.values()], dim=1)
        return taken | {name: part.reshape(own[name].shape).clone() for name, part in zip(own, parts, strict=True)}


def _side_by_side(moments: Memory) -> Tensor:
    import torch

    return torch.cat([as_rows(one).matrix for one in moments.values()], dim=1)


def check_moments(run: RunSpec, layout: Layout) -> None:
    """Raise KnobError if `optimizer_state` or `borrow_preconditioner` cannot act on parameters of this layout."""
    first, second = _tried(run, small_layout(layout))
    if run.borrow_preconditioner and not second:
        raise bad_value("borrow_preconditioner", True, "false with an optimizer that has no second moments")
    if not (asked := MIXINGS.get(run.optimizer_state)):
        return
    if not first and not second:
        raise bad_value("optimizer_state", run.optimizer_state, "local with an optimizer that has no moments")
    if not asked.first and not second:
        raise bad_value("optimizer_state", run.optimizer_state, "local, mix or average without second moments")
    schedule = mixing(run.topology)
    steps = range(min(schedule.period or MOST_MATRICES, MOST_MATRICES))
    if second and asked.by_graph and any(schedule(t).sparse().min() < 0 for t in steps):
        wanted = "an average over all, or a W without negative weights, which could make a second moment negative"
        raise bad_value("optimizer_state", run.optimizer_state, wanted)


def _tried(run: RunSpec, layout: Layout) -> tuple[set[str], set[str]]:
    """Return the names of the first and second moments. Raise KnobError if the optimizer keeps its own values."""
    import torch

    firsts, seconds, given = set[str](), set[str](), dict[str, "Tensor"]()
    asked = MIXINGS.get(run.optimizer_state)

    def doubled(first: Memory, second: Memory) -> Memory:
        firsts.update(first)
        seconds.update(second)
        found = {name: 2 * moment for name, moment in {**(first if asked and asked.first else {}), **second}.items()}
        given.update(found)
        return found

    p = Params(torch.linspace(1, 2, layout.d, dtype=torch.float64)[None], layout)
    memory: Memory = as_memory(run.optimizer.init(p))
    for _ in range(2):  # the first step of a torch optimizer creates its state
        _, memory = Replacing(run.optimizer, doubled).update(p * 0.5, memory, p, SOME_LR)
        if kept := next((name for name, moment in given.items() if not memory[name].equal(moment)), ""):
            wanted = "one that updates its moments in place, to mix or borrow them"
            raise KnobError("optimizer", f"got one that takes no other value for {kept.split()[-1]}; expected {wanted}")
    return firsts, seconds


SHARED_MOMENTS = Modifier(
    "optimizer_state",
    "a shared optimizer state",
    lambda run: run.optimizer_state in MIXINGS,
    # The fast paths would send the parameters before the moments, and overwrite the moments.
    keeps=(
        Keeps.GRADIENT
        | Keeps.GOSSIP
        | Keeps.STACKING
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    refusals=dict.fromkeys(
        (Keeps.ASYNCHRONY, Keeps.STALENESS), needs_synchrony("a shared one", "which sends models alone", LOCAL)
    ),
)
