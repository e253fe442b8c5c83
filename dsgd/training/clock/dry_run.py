"""Tell what a run sends, without training it: its algorithm takes a few steps in which nothing is computed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dsgd.algorithms.corrections import CENTRED
from dsgd.algorithms.traits import is_built_in
from dsgd.ensemble.ledger import Ledger, Messages
from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.ensemble.rng import Row
from dsgd.ensemble.state import STATISTICS, State
from dsgd.errors import KnobError
from dsgd.gossip.mixers import Mixer
from dsgd.gossip.neighbourhoods import Heard, heard_by_mixing
from dsgd.gossip.shared_part import SharedPart, shared_part
from dsgd.gossip.strategies import ONCE
from dsgd.training import modifiers
from dsgd.training.clock.event_clock import pair_messages
from dsgd.training.clock.messages import messages_of, new_ledger
from dsgd.training.modifiers.optimizer_state import with_moments
from dsgd.training.settings.registry import name_of
from dsgd.training.spec import RunSpec
from dsgd.training.stepping.step import Resting, channel_of, take_step
from topologies import MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Rehearsal:
    """A run's algorithm with a `state` from which it steps, the `mixer` for its `rows`, and its `shared_buffers`."""

    run: RunSpec
    state: State
    mixer: Mixer[Any]
    rows: tuple[Row, ...]
    shared_buffers: SharedPart | None

    def ledger(self, steps: int) -> Ledger:
        """Return the messages of the first steps. Gossip `until` counts with its most rounds.

        What dsgd's algorithms send depends on a step only through `kind`, so one step of each kind is taken.
        """
        run, ledger = self.run, new_ledger(self.run)
        taken: dict[object, Messages] = {}
        repeated: dict[tuple[object, int], Messages] = {}

        def messages(step: int) -> Messages:
            every, rounds = run.gossip_every(step), run.gossip.plan(run.when(step)).rounds
            turn = step // every
            kind = (step + 1) % every == 0 and (
                every,
                turn % ledger.gossips_in_round,
                turn % CENTRED == CENTRED - 1,
            )
            if kind not in taken:
                taken[kind] = self._idle_step(step)
            if (kind, rounds) not in repeated:
                once = taken[kind]
                repeated[kind, rounds] = tuple(m._replace(rounds=rounds) if m.route == "gossip" else m for m in once)
            return repeated[kind, rounds]

        return Ledger(ledger.gossips_in_round, ledger.all_reduces, map(messages, range(steps)))

    def _idle_step(self, step: int) -> Messages:
        """Return the messages of a step with one round of gossip, in which no replica has learnt anything."""
        run, at, traits = self.run, self.run.when(step), self.run.algorithm_traits
        channel = channel_of(run, traits, self.mixer, run.schedule(step), at, self.shared_buffers)
        channel.plan = ONCE
        take_step(with_moments(run, channel, modifiers.algorithm(run)), self.state, Resting(at, self.rows), channel)
        return messages_of(channel, traits, run.n)


def ledger_for(run: RunSpec, steps: int, parameters: Layout, statistics: Layout) -> Ledger:
    """Return the messages of a run's first steps, given the layouts of its parameters and running statistics."""
    import torch

    if run.steps_by_events:
        return Ledger(steps=[pair_messages(run, parameters, statistics)] * steps)
    dtype = getattr(torch, run.dtype)
    p = Params(torch.zeros(1, parameters.d, dtype=dtype), parameters)
    buffers = {STATISTICS: torch.zeros(1, statistics.d, dtype=dtype)} if statistics.d else {}
    state = State(p, buffers, {"optimizer": run.optimizer.init(p), "algorithm": modifiers.algorithm(run).init(p)})
    shared_buffers = shared_part(statistics, run.local_parameters)
    return Rehearsal(run, state, _Alone(), ((run.seed, 0),), shared_buffers).ledger(steps)


def refuse_unplanned(run: RunSpec, steps: int) -> None:
    """Raise KnobError if only the training can tell what the run's first steps send."""
    remedy = "expected a record of them: train the run with this release, and take its result or its folder"
    if not is_built_in(kind := type(run.scheme)):
        name = name_of(kind)
        raise KnobError("algorithm", f"got {name}, your own, whose messages may depend on the training; {remedy}")
    modifiers.require(run, modifiers.Keeps.PLANNING, "simulated seconds that are computed without training")
    if any(run.gossip.plan(run.when(step)).trace_xi for step in range(steps)):
        raise KnobError("gossip", f"got until, whose rounds depend on the training; {remedy}")


class _Alone:
    """A mixer for one row, which hears itself from every neighbour."""

    def begin(self, p: Params, w: MixingMatrix) -> None:
        """Send nothing."""

    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params:
        return self.average(p) if plus is None else p + plus

    def average(self, p: Params) -> Params:
        return p.like(p.matrix.clone())

    def trace_xi(self, p: Params) -> Tensor:
        return p.matrix.new_zeros(1)

    def mean_of_finite(self, values: Tensor) -> Tensor:
        return values

    def neighbours(self, p: Params, w: MixingMatrix) -> Heard:
        return heard_by_mixing(self.mix, p, w, [0])
