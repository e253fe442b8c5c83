"""All twins of a run in one worker: their start, their step, and what checkpoints and metrics take from them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from typing import TYPE_CHECKING

from dsgd.ensemble.objective import Batch, Network, Objective
from dsgd.ensemble.state import State, World, mapped
from dsgd.gossip import Communicator, Distributed
from dsgd.gradients import SpectralSam
from dsgd.learning_task.feed import Feed
from dsgd.metrics import Split
from dsgd.metrics.metric import RECALIBRATION
from dsgd.settings.twins import twin_names
from dsgd.stepping import modifiers
from dsgd.stepping.step import Simulated
from dsgd.training.run import Run
from dsgd.training.twins.baseline import Baseline
from dsgd.training.twins.beside import Beside
from dsgd.training.twins.fair import FairTwin
from dsgd.training.twins.single import SingleTwin, joins_batches
from topologies import MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor


class Twins:
    """The twins of a run. A worker takes their gradients on the mini-batches of its own replicas.

    `objective(feed, step)` returns the losses of a feed's replicas, with the run's gradient noise.
    """

    def __init__(
        self,
        run: Run,
        communicator: Communicator,
        network: Network,
        feed: Feed,
        objective: Callable[[Feed, int], Objective],
    ) -> None:
        self.run, self.communicator, self.network = run, communicator, network
        self.each: dict[str, FairTwin | SingleTwin | Baseline] = {}
        self._prepare = modifiers.before_step(run)
        if not run.twins:
            return
        everyone = feed if len(feed.rows) == run.n else feed.of(range(run.n))
        joins, joint = joins_batches(run, everyone), partial(_joint, everyone, objective)
        for name, kind in zip(twin_names(run.twins), run.twins, strict=True):
            if name in run.twin_methods:
                self.each[name] = FairTwin(name, kind, run, communicator, network.statistics_layout)
            elif isinstance(kind, SpectralSam):
                self.each[name] = Baseline(run, communicator, feed, name)
            else:
                self.each[name] = SingleTwin(name, kind, run, network, joins, joint)

    def start(self, replicas: State) -> dict[str, State]:
        """Return the twins' initial states, given that of the replicas."""
        with self._uncounted():
            return {name: twin.start(replicas) for name, twin in self.each.items()}

    def advance(self, before: World, learner: Simulated, w: MixingMatrix, after: State) -> dict[str, State]:
        """Return the twins' states after the step that `learner` has taken with the matrix w, to the state `after`."""
        at, points = learner.at, learner.points or [before.ensemble.params]
        noise = partial(learner.replicas.noise, at.step)
        borrowed = after.memory["optimizer"] if self.run.borrow_preconditioner else None
        beside = Beside(self.run, self.communicator, at, w, learner.objectives, points, noise, borrowed)
        with self._uncounted():
            return {
                name: twin.advance(self._prepare(before.twins[name], at.step), beside)
                for name, twin in self.each.items()
            }

    def statistics(self, states: Mapping[str, State], train: Split) -> Mapping[str, Tensor]:
        """Return each twin's running statistics (1, numbers). A fair one is recalibrated if the mean model is."""

        def of(name: str) -> Tensor:
            twin, p = self.each[name], states[name].params.row(0)
            own = twin.statistics(states[name])
            if not isinstance(twin, SingleTwin) and self.run.running_statistics == "recalibrate":
                return self.network.statistics(p, train.head(RECALIBRATION).x, shared=True, before=own)
            return own

        return _OnDemand([name for name, state in states.items() if state.buffers], of)

    def _uncounted(self) -> AbstractContextManager[None]:
        return self.communicator.aside() if isinstance(self.communicator, Distributed) else nullcontext()


def by_replica(run: Run, states: Mapping[str, State], function: Callable[[Tensor], Tensor]) -> dict[str, State]:
    """Apply a function of rows to the twins that have a row for each replica, and leave the others as they are."""
    return {name: mapped(state, function) if name in run.twin_methods else state for name, state in states.items()}


def _joint(everyone: Feed, objective: Callable[[Feed, int], Objective], step: int) -> Objective:
    """Return the loss on the examples of all replicas as one mini-batch."""
    import torch

    if not everyone.by_size:
        return objective(everyone, step).joint()
    parts = [feed.batch(step).joint() for _, feed in everyone.by_size]
    x, y = torch.cat([part.x for part in parts]), torch.cat([part.y for part in parts])
    return Batch(everyone.network, x, y, shared=True, counts=parts[0].counts)


class _OnDemand(Mapping[str, "Tensor"]):
    """Tensors by name that are computed when they are first read: most metrics need no running statistics."""

    def __init__(self, names: list[str], compute: Callable[[str], Tensor]) -> None:
        self.names, self.compute = names, cache(compute)

    def __getitem__(self, name: str) -> Tensor:
        if name not in self.names:
            raise KeyError(name)
        return self.compute(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self.names)

    def __len__(self) -> int:
        return len(self.names)
