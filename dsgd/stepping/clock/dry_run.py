"""Tell what a run sends, without training it: its algorithm takes a few steps in which nothing is computed."""

from __future__ import annotations

from bdb import BdbQuit
from copy import deepcopy
from dataclasses import dataclass, replace
from statistics import fmean
from typing import TYPE_CHECKING, Any

from dsgd.algorithms import Algorithm
from dsgd.algorithms.algorithm import initial_memory
from dsgd.algorithms.corrections import CENTRED
from dsgd.algorithms.traits import is_built_in
from dsgd.ensemble.ledger import Ledger, Message, Messages
from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.ensemble.rng import Row
from dsgd.ensemble.state import STATISTICS, State
from dsgd.errors import KnobError, UserError
from dsgd.gossip.links import Round
from dsgd.gossip.mailbox import NO_AVERAGE
from dsgd.gossip.mixers import Mixer
from dsgd.gossip.neighbourhoods import Heard, heard_by_mixing
from dsgd.gossip.shared_part import SharedPart, shared_part
from dsgd.gossip.strategies import ONCE
from dsgd.introspection.user_frames import describe_error
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers
from dsgd.stepping.clock.event_clock import FRESH, NEWEST, pair_messages
from dsgd.stepping.clock.messages import messages_of, new_ledger
from dsgd.stepping.clock.work import work_of
from dsgd.stepping.modifiers.optimizer_state import with_moments
from dsgd.stepping.step import Resting, channel_of, peer_choice, take_step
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
        work = work_of(run)
        taken: dict[object, tuple[Messages, int]] = {}
        repeated: dict[tuple[object, int], Messages] = {}
        messages, gradients = [], []
        for step in range(steps):
            every, rounds = run.gossip_every(step), run.gossip.plan(run.when(step)).rounds
            turn = step // every
            kind = (step + 1) % every == 0 and (
                every,
                turn % ledger.gossips_in_round,
                turn % CENTRED == CENTRED - 1,
            )
            if kind not in taken:
                taken[kind] = self.idle_step(step, modifiers.algorithm(run), self.state)[:2]
            once, estimates = taken[kind]
            if (kind, rounds) not in repeated:
                repeated[kind, rounds] = _repeated(once, rounds)
            messages.append(repeated[kind, rounds])
            gradients.append(estimates * work.method_gradients(step))
        return Ledger(ledger.gossips_in_round, ledger.all_reduces, messages, gradients)

    def every_step(self, steps: int) -> Ledger:
        """Return the messages of a custom algorithm's first steps, by taking each of them. It may count them itself.

        A copy of the algorithm takes them, and begins its own memory.
        """
        run = self.run
        ledger, work = new_ledger(run), work_of(run)
        try:
            algorithm = deepcopy(modifiers.algorithm(run))
            state = self.state.remember("algorithm", initial_memory(algorithm, self.state.params, run.n))
            for step in range(steps):
                once, estimates, state = self.idle_step(step, algorithm, state)
                messages = _repeated(once, run.gossip.plan(run.when(step)).rounds)
                ledger = ledger.after(messages, estimates * work.method_gradients(step))
        except UserError, BdbQuit:
            raise
        except Exception as error:
            got = (
                f"got {name_of(run.scheme)}, which fails in step {ledger.steps} of a dry run ({describe_error(error)})"
            )
            wanted = "one whose copy runs on one replica with zero gradients, as seconds and max_staleness need"
            raise KnobError("algorithm", f"{got}; expected {wanted}") from error
        return ledger

    def idle_step(self, step: int, algorithm: Algorithm, state: State) -> tuple[Messages, int, State]:
        """Take a step with one round of gossip, in which no replica learns.

        Return its messages, the number of its calls of the gradient method, and the next state.
        """
        run, at, traits = self.run, self.run.when(step), self.run.algorithm_traits
        channel = channel_of(run, traits, self.mixer, run.schedule(step), at, self.shared_buffers)
        channel.plan = ONCE
        learner = Resting(at, self.rows)
        if choice := peer_choice(run, traits, self.mixer, learner, state):
            channel.choice = replace(choice, round=Round(choice.graph, choice.graph))  # the clock knows the absent
        after = take_step(with_moments(run, channel, algorithm), state, learner, channel)
        return messages_of(channel, traits, run.n), channel.marks.estimates, after


def _repeated(once: Messages, rounds: int) -> Messages:
    return tuple(one._replace(rounds=rounds) if one.route == "gossip" else one for one in once)


def ledger_for(run: RunSpec, steps: int, parameters: Layout, statistics: Layout) -> Ledger:
    """Return the messages of a run's first steps, given the layouts of its parameters and running statistics."""
    if run.steps_by_events:
        messages, gradients = turn_of(run, parameters, statistics)
        return Ledger(steps=[messages] * steps, gradients=[gradients] * steps)
    return _synchronous_ledger(run, steps, parameters, statistics)


def turn_of(run: RunSpec, parameters: Layout, statistics: Layout) -> tuple[Messages, float]:
    """Return the ledger's entry of each step of an asynchronous run.

    That is one message with all that a turn sends, and the mean gradients of a turn.
    """
    work = work_of(run)
    if run.max_staleness is None:
        return pair_messages(run, parameters, statistics), work.mean_gradients
    ledger = _synchronous_ledger(run, run.local_steps, parameters, statistics)
    if any(one.route == "all_reduce" for step in range(ledger.steps) for one in ledger[step]):
        raise KnobError("max_staleness", NO_AVERAGE)
    sent = ledger[ledger.steps - 1]
    size = sum(one.size for one in sent)
    # A model can leave when its turn starts only if the last turn's gradient did not wait for the messages at its end.
    early = run.algorithm_traits.mixes_first and all(one.when != "before" for one in sent)
    if early and size != pair_messages(run, parameters, statistics)[0].size:
        got = f"got {name_of(run.scheme)}, which declares mixes_first, and does not send exactly its model"
        raise KnobError("algorithm", f"{got}; expected no mixes_first with max_staleness")
    route = NEWEST if any(one.route == "gossip" for one in sent) else FRESH
    estimates = fmean(work.gradients(ledger, step) / work.method_gradients(step) for step in range(ledger.steps))
    return (Message(size, route, when="beside" if early else "after"),), estimates * work.mean_gradients


def _synchronous_ledger(run: RunSpec, steps: int, parameters: Layout, statistics: Layout) -> Ledger:
    import torch

    dtype = getattr(torch, run.dtype)
    p = Params(torch.zeros(1, parameters.d, dtype=dtype), parameters)
    buffers = {STATISTICS: torch.zeros(1, statistics.d, dtype=dtype)} if statistics.d else {}
    built_in = is_built_in(type(run.scheme))
    memory = {"algorithm": modifiers.algorithm(run).init(p) if built_in else {}}
    state = State(p, buffers, memory).remember("optimizer", run.optimizer.init(p))
    shared_buffers = shared_part(statistics, run.local_parameters)
    rehearsal = Rehearsal(run, state, _Alone(), ((run.seed, 0),), shared_buffers)
    return rehearsal.ledger(steps) if built_in else rehearsal.every_step(steps)


def refuse_unplanned(run: RunSpec, steps: int, checked: bool = False) -> None:
    """Raise KnobError if only the training can tell what the run's first steps send.

    The dry run of a custom algorithm counts only if the training has `checked` it, as an asynchronous one always has.
    """
    remedy = "expected a record of them: train the run with this release, and take its result or its folder"
    if not (is_built_in(kind := type(run.scheme)) or checked or run.steps_by_events):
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
