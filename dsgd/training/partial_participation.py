"""Take a step with only the replicas that are present.

Their rows are copied out of the training state, take an ordinary step among themselves, and are put back. So no part
of a run sees an absent replica: it computes nothing, and keeps all that it has.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from dsgd.algorithms import Consensus
from dsgd.algorithms.traits import is_built_in
from dsgd.ensemble.allocator import blocks_of
from dsgd.ensemble.gauges import GAUGES
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row
from dsgd.ensemble.row_copies import put_rows, rows_of, with_rows
from dsgd.ensemble.state import Memory, State, When, as_memory, mapped, storage_of, when_of_rows
from dsgd.ensemble.transfers import to_device
from dsgd.errors import KnobError
from dsgd.gossip import Local
from dsgd.gossip.channel import Channel
from dsgd.gossip.links import Round
from dsgd.gossip.links.among import Among, restricted
from dsgd.gossip.links.links import can_fail, gone_in, present_in
from dsgd.gossip.mean_of import MeanOf
from dsgd.gossip.mixers import Mixer, OneRun
from dsgd.metrics.running_loss import LOSSES
from dsgd.optim.spare import takes_spare
from dsgd.stepping.modifiers.optimizer_reset import optimizer_start
from dsgd.stepping.step import Learner, Resting, Simulated
from dsgd.training.fast.shortcuts import Scattering
from dsgd.training.run import Run
from topologies import MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor

ABSENCE = "links", "absent nodes", "links without absence"


class Host(Protocol):
    """The replicas of one run or of stacked runs, which can serve some of their rows alone."""

    run: Run
    rows: tuple[Row, ...]

    def objectives(self, step: int, places: np.ndarray | None = None) -> Sequence[tuple[list[int], Objective]]: ...
    def noise(
        self, step: int, replicas: Params, places: np.ndarray | None = None, present: np.ndarray | None = None
    ) -> Noise: ...
    def check(self, loss: Tensor, step: int) -> None: ...


class PartialParticipation:
    """Finds who is present in each step of runs whose links can fail, and takes the steps in which some are absent.

    The rows held here are the `replicas` of each of the `runs` in turn.
    """

    def __init__(self, runs: Sequence[Run], replicas: Sequence[int]) -> None:
        self.runs, self.run, self.replicas, self.traits = runs, runs[0], list(replicas), runs[0].algorithm_traits
        self._firsts = [_FirstSteps(run) for run in runs]
        self._unshared: weakref.ref[Tensor] | None = None  # the parameters of a state that nobody else has seen

    @classmethod
    def of(cls, runs: Sequence[Run], replicas: Sequence[int]) -> PartialParticipation | None:
        """Return the participation of these runs; None if their links are reliable."""
        return cls(runs, replicas) if can_fail(runs[0].links) else None

    def share(self) -> None:
        """Note that the latest state is handed out, so that the next step leaves its parameters as they are."""
        self._unshared = None

    def rounds(self, step: int, matrices: Sequence[MixingMatrix]) -> list[Round]:
        """Return for each run who is present in a step, and what the links leave of its W."""
        return [run.round(step, w) for run, w in zip(self.runs, matrices, strict=True)]

    def has_absent(self, rounds: Sequence[Round], state: State, step: int) -> bool:
        """True if a step must go through `advance`: somebody is absent, or takes its first step after the others."""
        has_state = step > optimizer_start(self.run, step) and bool(state.memory["optimizer"])
        late = has_state and any(one.new_in(step).any() for one in self._firsts)
        return late or any(one.present is not None for one in rounds)

    def advance(
        self,
        state: State,
        host: Host,
        at: When,
        rounds: Sequence[Round],
        mixer: Mixer[Any],
        spend: bool,
        take_rows: Callable[[State, Learner, Mixer[Any], Any, bool, bool], tuple[State, Channel[Any]]],
    ) -> tuple[State, Channel[Any]]:
        """Return the state after the step of those present, and its channel, whose `sent` covers all rows.

        `mixer` is that of all rows, and `take_rows` is `Stepper.take`.
        """
        if self.traits.sums_to_zero:
            state = without_departed(state, self.runs, at.step, self.traits.sums_to_zero)
        everyone = np.ones(self.run.n, dtype=bool)
        present = np.concatenate([(everyone if one.present is None else one.present)[self.replicas] for one in rounds])
        newcomers = np.concatenate([firsts.new_in(at.step)[self.replicas] for firsts in self._firsts])
        anybody = any(one.count for one in rounds)
        noise = partial(host.noise, at.step, present=rounds[0].present)
        attendance = Attendance(host, at, present, anybody, newcomers, self.traits.common, noise)
        # Writing those present into the old state saves a copy of all that are absent.
        mine = self._unshared is not None and self._unshared() is state.params.matrix
        unshared = spend and mine and not is_seen(self.run, at.step)
        mixer, w = self._mixing(mixer, rounds, attendance, state.params.matrix if unshared else None)
        channels: list[Channel[Any]] = []

        def take(own: State, learner: Learner, plainly: bool) -> State:
            # The rows are copies, so the step may overwrite the optimizer's memory in them.
            after, channel = take_rows(own, learner, mixer, w, True, plainly)
            channels.append(channel)
            attendance.written = isinstance(mixer, Scattering) and mixer.written
            return after

        state, channel = attendance.step(state, take, spend, unshared), channels[0]
        self._unshared = weakref.ref(state.params.matrix) if unshared or present.any() else None
        nearest = np.searchsorted(attendance.places, np.arange(len(present))).clip(max=len(attendance.places) - 1)
        channel.sent = [one._replace(rounds=[one.rounds[row] for row in nearest.tolist()]) for one in channel.sent]
        return state, channel

    def _mixing(
        self, mixer: Mixer[Any], rounds: Sequence[Round], attendance: Attendance, spare: Tensor | None
    ) -> tuple[Mixer[Any], Any]:
        """Return the mixer of the rows that take the step, and its matrix.

        `spare` are the parameters of all rows, if they may be overwritten.
        """
        rows, first = (attendance.present, attendance.places), rounds[0]
        shares = np.repeat([one.count / self.run.n for one in rounds], len(self.replicas))
        if not isinstance(mixer, OneRun):
            return Among(mixer, *rows, shares), [one.w for one in rounds]
        present = np.ones(self.run.n, dtype=bool) if first.present is None else first.present
        # Those present are an ensemble of their own, unless they name their peers among all nodes.
        if isinstance(mixer.communicator, Local) and first.count and not self.traits.chooses_peers:
            scatters = type(self.run.stepping) is Consensus
            own = OneRun(Local(first.count), attendance.places)
            if spare is not None and scatters:
                own = Scattering(spare, attendance.places)
            return own, restricted(first.w, present)
        # A user's algorithm may decide by a mean what it sends next, so a worker without anybody must learn it too.
        mean = MeanOf(self.run.n, present, for_all=not is_built_in(type(self.run.scheme)))
        return Among(mixer, *rows, shares, mean), first.w


class _FirstSteps:
    """The step in which each node of a run is first present with its optimizer, as far as it has been asked for."""

    def __init__(self, run: Run) -> None:
        self.run, self.first, self.known = run, np.full(run.n, np.inf), 0
        self.start = 0

    def new_in(self, step: int) -> np.ndarray:
        """Return which nodes (n,) were present in no step of their optimizer before this one."""
        if (start := optimizer_start(self.run, step)) != self.start:
            self.start = self.known = start
            self.first[:] = np.inf
        while self.known < step and (waiting := np.isinf(self.first)).any():
            present = present_in(self.run.links, self.run.moment(self.known))
            self.first[waiting if present is None else waiting & present] = self.known
            self.known += 1
        return self.first >= step


@dataclass
class Attendance:
    """The rows held here that take part in a step.

    Where none does, the first row takes the step in vain, since other workers count on this one's calls.

    Args:
        host: All rows held here.
        at: The step's number and learning rate.
        present: A truth value for each of them.
        anybody: True if a replica is present in any worker.
        newcomers: A truth value for each row: it has not taken a step before this one.
        common: The algorithm's memories that go on in absent rows too.
        noise_of: Returns the random numbers of the step, given the parameters and the places of the rows that take it.
        written: Set in a step that has itself written their new parameters into the state of all rows.
        goes_on: True if other rows have begun this step, so that their losses and gauges stay.
        cause: For a refusal, the setting that leaves rows out, its value, and what would not.
    """

    host: Host
    at: When
    present: np.ndarray
    anybody: bool
    newcomers: np.ndarray
    common: Sequence[str] = ()
    noise_of: Callable[[Params, np.ndarray], Noise] | None = None
    written: bool = False
    goes_on: bool = False
    cause: tuple[str, str, str] = ABSENCE

    def __post_init__(self) -> None:
        self.places = np.flatnonzero(self.present) if self.present.any() else np.zeros(1, dtype=np.int64)
        self.run, self.rows = self.host.run, tuple(self.host.rows[place] for place in self.places)
        self.at = when_of_rows(self.at, self.places)

    def objectives(self, step: int) -> Sequence[tuple[list[int], Objective]]:
        return self.host.objectives(step, self.places)

    def noise(self, step: int, replicas: Params) -> Noise:
        return self.noise_of(replicas, self.places) if self.noise_of else Noise(step, self.rows)

    def check(self, loss: Tensor, step: int) -> None:
        if self.present.any() and not loss.is_cuda:
            self.host.check(put_rows(loss.new_zeros(len(self.present)), self.places, loss), step + self.goes_on)

    def learner(self) -> Learner:
        return Simulated(self, self.run.method, self.at) if self.anybody else Resting(self.at, self.rows)

    def step(self, state: State, take: Callable[[State, Learner, bool], State], spend: bool, unshared: bool) -> State:
        """Return the state after the step of those present.

        Args:
            state: That of all rows held here.
            take: Takes the step from the state of some rows with a learner; with true, by no shortcut for the update.
            spend: True if the optimizer's memory in `state` may be overwritten.
            unshared: True if all of `state` may.
        """
        if not self.goes_on and any(self.run.is_due(metric, self.at.step) for metric in self.run.loss_readers):
            # The running sums start anew, also those of the absent.
            state = replace(state, memory={owner: own for owner, own in state.memory.items() if owner != LOSSES})
        learner, fresh = self.learner(), self._fresh_memory(state)
        if fresh is not None:
            learner = _Welcoming(learner, self.newcomers[self.places], fresh, self.cause)
        # The number of rows changes from step to step, and the allocator would have to ask the system each time.
        with blocks_of(state.params.matrix):
            own = mapped(state, partial(rows_of, places=self.places))
            after = take(own, learner, fresh is not None)
            del own
            return self._merged(state, after, spend and self._has_spare_moments(state), unshared)

    def _has_spare_moments(self, state: State) -> bool:
        """True if the optimizer's memory may be overwritten. A user's optimizer in a group may keep a tensor twice."""
        moments = state.memory["optimizer"].values()
        return takes_spare(self.run.optimizer) and len(set(map(storage_of, moments))) == len(moments)

    def _fresh_memory(self, state: State) -> Memory | None:
        """Return the optimizer's memory of one row before its first step, if a newcomer needs it.

        An optimizer of torch creates its state in its first step. Until then an absent row has zeros there.
        """
        memory = state.memory["optimizer"]
        if not (memory and self.anybody and self.newcomers[self.places].any()):
            return None
        fresh = as_memory(self.run.optimizer.init(state.params.row(0)))
        return None if fresh.keys() == memory.keys() else fresh

    def _merged(self, before: State, after: State, spend: bool, unshared: bool) -> State:
        """Return the rows of `after` among the other rows of `before`."""
        memories = {}
        for owner, memory in after.memory.items():
            old, merged = before.memory.get(owner, {}), dict[str, "Tensor"]()
            for name, new in memory.items():
                if owner == "algorithm" and name in self.common:
                    merged[name] = new[:1].expand(len(self.present), *new.shape[1:]).clone()
                elif owner == GAUGES:  # they tell of the last step, in which the absent did nothing
                    so_far = old[name] if self.goes_on and name in old else self._blank(new, float("nan"))
                    merged[name] = self._among(new, so_far, True)
                elif name in old and old[name].shape[1:] == new.shape[1:]:
                    merged[name] = self._among(new, old[name].to(new), unshared or (spend and owner == "optimizer"))
                else:
                    self._check_may_begin(owner, name)
                    merged[name] = self._among(new, self._blank(new, 0), True)
            memories[owner] = merged
        matrix = before.params.matrix
        params = before.params.like(matrix if self.written else self._among(after.params.matrix, matrix, unshared))
        buffers = {name: self._among(new, before.buffers[name], unshared) for name, new in after.buffers.items()}
        return State(params, buffers, memories)

    def _check_may_begin(self, owner: str, name: str) -> None:
        """Refuse a memory that a user's part makes in a step: nobody knows what it would be in an absent replica."""
        part = {"algorithm": self.run.scheme, "gradient": self.run.method}.get(owner)
        if part is not None and not any(is_built_in(kind) for kind in type(part).__mro__):
            knob, value, remedy = self.cause
            got = f"{value} with {type(part).__name__}, which begins its memory {name!r} in step {self.at.step}"
            raise KnobError(knob, f"got {got}; expected all of its memory from init, or {remedy}")

    def _among(self, new: Tensor, old: Tensor, overwrite: bool) -> Tensor:
        """Return `old` (all rows, ...) with the rows of those present replaced by `new`."""
        if not self.present.any():
            return old
        return put_rows(old, self.places, new) if overwrite else with_rows(old, self.places, new)

    def _blank(self, like: Tensor, fill: float) -> Tensor:
        return like.new_full((len(self.present), *like.shape[1:]), fill if like.is_floating_point() else 0)


class _Welcoming:
    """A learner that updates the `newcomers` among its rows from the optimizer's `fresh` memory, and the rest apart."""

    def __init__(self, inner: Learner, newcomers: np.ndarray, fresh: Memory, cause: tuple[str, str, str]) -> None:
        self.inner, self.at, self.rows, self.estimate = inner, inner.at, inner.rows, inner.estimate
        self.loss = inner.loss
        self.newcomers, self.fresh, self.cause = newcomers, fresh, cause

    def update(self, state: State, grads: Params) -> tuple[State, Scaled]:
        import torch

        device, memories, changes = grads.matrix.device, list[Memory](), list["Tensor"]()
        groups = [(np.flatnonzero(self.newcomers == new), new) for new in (True, False) if new in self.newcomers]
        for places, new in groups:
            index = to_device(places, device)
            memory = {k: rows_of(v, places) for k, v in state.memory["optimizer"].items() if not new or k in self.fresh}
            some = State(state.params.like(state.params.matrix[index]), {}, {"optimizer": memory})
            some, change = self.inner.update(some, grads.like(grads.matrix[index]))
            memories.append(some.memory["optimizer"])
            changes.append(change.matrix)
        if memories[0].keys() != memories[-1].keys():
            knob, value, remedy = self.cause
            got = f"{value} with an optimizer whose state has other entries after its first step than later"
            raise KnobError(knob, f"got {got}; expected another optimizer, or {remedy}")
        order = np.argsort(np.concatenate([places for places, _ in groups]))
        # A torch optimizer's counters are on the host, at the latest after its second step.
        joined = {
            k: rows_of(torch.cat([own[k].to(v.device) for own in memories]), order) for k, v in memories[-1].items()
        }
        self.newcomers = np.zeros_like(self.newcomers)  # an algorithm may update twice
        return state.remember("optimizer", joined), Scaled(grads.like(rows_of(torch.cat(changes), order)), 1.0)


def is_seen(run: Run, step: int) -> bool:
    """True if metrics or observers have seen the state after so many steps, and may have kept it."""
    every = run.snapshot_every
    return bool(every and step % every == 0) or any(run.is_due(metric, step) for metric in run.metrics)


def without_departed(state: State, runs: Sequence[Run], step: int, names: Sequence[str]) -> State:
    """Start the corrections `names` anew where a node leaves for good: they sum to 0 over all, and its share goes too.

    The rows of `state` are those of the `runs`, in equal blocks.
    """
    leaving = [step > 0 and _gone(run, step) > _gone(run, step - 1) for run in runs]
    if not any(leaving):
        return state
    rows = to_device(np.flatnonzero(np.repeat(leaving, state.params.rows // len(runs))), state.params.matrix.device)
    memory = state.memory["algorithm"]
    return state.remember("algorithm", {**memory, **{name: memory[name].index_fill(0, rows, 0) for name in names}})


def _gone(run: Run, step: int) -> int:
    gone = gone_in(run.links, run.moment(step))
    return 0 if gone is None else int(gone.sum())
