"""Train similar runs together as one batch. `stacking.py` decides which.

A step of a small run spends more time on function calls than on arithmetic; a batch pays for the calls once. The rows
of all runs form one matrix, and W is block-diagonal. Each run keeps its own random numbers, mini-batches and metrics,
and has the same results as alone. Runs with equal data and seed share the work for these.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from math import lcm
from operator import add, itemgetter
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from dsgd.checks.fit import sampler_of
from dsgd.ensemble.gauges import GAUGES, check_stackable
from dsgd.ensemble.kernels.shared_inputs import InputGroups
from dsgd.ensemble.kernels.simplified_batch_norm import joint
from dsgd.ensemble.ledger import Ledger, stacked
from dsgd.ensemble.objective import Batch, Network, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import Row, StackedRows
from dsgd.ensemble.row_copies import rows_of
from dsgd.ensemble.state import When, World, joined, mapped
from dsgd.ensemble.transfers import to_device
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.gossip.channel import Channel
from dsgd.gossip.links import Round
from dsgd.gossip.mixers import ManyRuns, Matrices
from dsgd.learning_task.feed import Feeds
from dsgd.metrics import Split
from dsgd.metrics.numerics.convex_problem import ConvexProblem
from dsgd.stepping.clock.messages import ledger_after, messages_of
from dsgd.training.loop import Keeper, Observer, Result, Stopped, simulate_all
from dsgd.training.loss_growth import LossGrowth
from dsgd.training.replicas import check_replicas, noise_deviation, with_gradient_noise
from dsgd.training.run import Run
from dsgd.training.setup.padding import is_uneven, reads_only_mean
from dsgd.training.simulation import MOST_MATRICES, Simulation, Stepper
from dsgd.training.stacking import data_and_seed_of, mini_batch_key
from dsgd.training.stacking import packs as packs

if TYPE_CHECKING:
    import torch
    from torch import Tensor


class BatchedRuns:
    """Runs with equal shapes, prepared on a device. `lost` are the errors of those that diverged."""

    def __init__(self, runs: Sequence[Run], device: torch.device) -> None:
        self.simulations = _simulations(runs, device)
        self.run, self.n = runs[0], runs[0].n
        self.network = joint([simulation.feed.network for simulation in self.simulations], self.n)
        rows = (row for simulation in self.simulations for row in simulation.replicas.rows)
        self.rows = StackedRows.of(rows, self.simulations[0].data.train.y)
        self.lost: dict[int, Diverged] = {}
        self._traffic: Ledger | None = None  # the latest, for the folder of a run that diverges
        self._growth = LossGrowth()
        self.explosions: dict[int, str] = {}  # for the lost runs, the evidence that their loss had exploded
        self._batches = _MiniBatches(self.simulations, self.network)
        self._rates = _Rates(self.simulations)
        self._deviations = _by_row([noise_deviation(run, self.network) for run in runs], self.simulations[0])
        self._period = _common_period([run.schedule.period for run in runs])
        self._matrices: dict[int, Matrices] = {}
        self._stepper = Stepper(runs, range(self.n), ManyRuns(self.n), self.simulations[0].network)
        self._last: tuple[Channel[Matrices], list[int]] | None = None

    def start(self) -> World:
        """Return the initial state of all runs."""
        starts = [simulation.start().ensemble for simulation in self.simulations]
        return World(0, joined(starts), bytes_sent=(0,) * len(starts))

    @property
    def active(self) -> list[int]:
        """Return the places of the runs that have not diverged."""
        return [place for place in range(len(self.simulations)) if place not in self.lost]

    def own(self, world: World, place: int) -> World:
        """Return one run's own training state."""
        assert isinstance(world.bytes_sent, tuple)
        if self._stepper.participation:  # its next step must not overwrite rows that are handed out
            self._stepper.participation.share()
        rows = slice(place * self.n, (place + 1) * self.n)
        ensemble, traffic = mapped(world.ensemble, itemgetter(rows)), world.traffic and world.traffic.of(place)
        return World(world.step, ensemble, bytes_sent=world.bytes_sent[place], traffic=traffic)

    def stack(self, worlds: Sequence[World]) -> World:
        """Return the state of all runs from their own states after one and the same step. It reverses `own`."""
        ledgers = [world.traffic for world in worlds if world.traffic]
        self._traffic = stacked(ledgers) if len(ledgers) == len(worlds) else None
        sent = tuple(cast("int", world.bytes_sent) for world in worlds)
        ensemble = joined([world.ensemble for world in worlds])
        return World(worlds[0].step, ensemble, bytes_sent=sent, traffic=self._traffic)

    def lose(self, place: int, error: Diverged) -> None:
        """End one run, and continue the others."""
        error.traffic = self._traffic and self._traffic.of(place)
        if place not in self.lost:
            self.lost[place] = error
            self.explosions[place] = self._growth.explosion(self.simulations[place].run, place * self.n)

    def advance(self, world: World, spend: bool = False) -> World:
        """Take one step of all runs. With `spend`, it may overwrite the memory of their optimizer in `world`."""
        at, matrices = self._rates.when(world.step), self.mixing_matrix(world.step)
        ensemble, channel, rounds, _ = self._stepper.advance(world.ensemble, self, at, matrices, spend)
        check_stackable(ensemble.memory.get(GAUGES, {}))
        assert isinstance(world.bytes_sent, tuple)
        sent = tuple(map(add, world.bytes_sent, self._bytes_sent(channel, rounds)))
        gradients = channel.marks.estimates * self.simulations[0].work.method_gradients(at.step)
        self._traffic = ledger_after(self.run, world, messages_of(channel, self._stepper.declared, self.n), gradients)
        return World(at.step + 1, ensemble, bytes_sent=sent, traffic=self._traffic)

    def noise(
        self, step: int, replicas: Params, places: np.ndarray | None = None, present: np.ndarray | None = None
    ) -> Noise:
        """Return a step's random numbers for all rows, or for `places`. No stacked run asks for a covariance."""
        return Noise(step, self._rows_at(places))

    def check(self, loss: Tensor, step: int) -> None:
        """End each run whose loss is not finite. On a GPU that is checked at measurements only."""
        if not loss.is_cuda:
            finite = np.isfinite(loss.detach().numpy()).reshape(-1, self.n)
            failed = set(np.flatnonzero(~finite.all(axis=1)).tolist())
            for place in failed - self.lost.keys():
                try:
                    check_replicas(self.simulations[place].run, range(self.n), finite[place].tolist(), step)
                except Diverged as error:
                    self.lose(place, error.with_traceback(None))  # its frames hold the step's tensors
        self._growth.note(loss)

    def mixing_matrix(self, step: int) -> Matrices:
        """Return each run's W_t; the same list again when the schedules repeat."""
        if self._period is None:
            return [simulation.mixing_matrix(step) for simulation in self.simulations]
        phase = step % self._period
        if phase not in self._matrices:
            self._matrices[phase] = [simulation.mixing_matrix(step) for simulation in self.simulations]
        return self._matrices[phase]

    def _bytes_sent(self, channel: Channel[Matrices], rounds: Sequence[Round]) -> list[int]:
        """Return each run's bytes of a step. Most steps send what the last one did, and there may be many runs."""
        if rounds:
            return [channel.bytes_sent(one.attempted, place * self.n, one.count) for place, one in enumerate(rounds)]
        if self._last is None or self._last[0].w is not channel.w or self._last[0].sent != channel.sent:
            self._last = channel, [channel.bytes_sent(w, place * self.n) for place, w in enumerate(channel.w)]
        return self._last[1]

    def objective(self, step: int, places: np.ndarray | None = None) -> Objective:
        """Return the losses of all runs' replicas, row by row, or of those at `places`."""
        batch = self._batches.at(step, places)
        if not self.run.gradient_noise:
            return batch
        deviations = self._deviations if places is None else rows_of(self._deviations, places)
        return with_gradient_noise(batch, self._rows_at(places), step, deviations)

    def _rows_at(self, places: np.ndarray | None) -> tuple[Row, ...]:
        if places is None:
            return self.rows
        return StackedRows.of((self.rows[place] for place in places), self._deviations)

    def objectives(self, step: int, places: np.ndarray | None = None) -> list[tuple[list[int], Objective]]:
        """Return one objective for all rows, or for `places`: a stack pads uneven mini-batches."""
        return [([], self.objective(step, places))]


class _MiniBatches:
    """The mini-batches of all rows. Of runs that have equal ones, only the first draws, gathers and augments them."""

    def __init__(self, simulations: Sequence[Simulation], network: Network) -> None:
        self.network, self.n = network, simulations[0].run.n
        keys = [mini_batch_key(simulation.run) for simulation in simulations]
        distinct = [*dict.fromkeys(keys)]
        self.sources = [simulations[keys.index(key)].replicas for key in distinct]
        first = self.sources[0]
        self.feeds = Feeds([replicas.step_feed for replicas in self.sources])
        self.one_by_one = bool(first.feed.augment or first.feed.takes_all or first.joint_feeds)
        self.device = first.feed.y.device
        first_rows = np.array([distinct.index(key) * self.n for key in keys])
        self.source_rows = np.add.outer(first_rows, np.arange(self.n)).ravel()  # each row's among those of the sources
        self.all_source_rows = to_device(self.source_rows, self.device) if len(distinct) < len(keys) else None
        self.grouped: Network | None = None  # whose kernels need no copy of the inputs for each run
        if self.all_source_rows is not None and reads_only_mean(first.run.method):
            groups = InputGroups.of(network, self.source_rows, first.step_feed.size)
            self.grouped = replace(network, input_groups=groups) if groups else None

    def at(self, step: int, places: np.ndarray | None) -> Batch:
        """Return a step's mini-batches of all rows, or of those at `places`."""
        if self.one_by_one:
            batch = self._side_by_side([replicas.batch_on(replicas.step_feed, step) for replicas in self.sources])
        else:
            batch = self.feeds.batch(self.network, step)
        source_rows = self.all_source_rows if places is None else to_device(self.source_rows[places], self.device)
        if source_rows is None or batch.shared:
            return batch
        y = batch.y.index_select(0, source_rows)
        scale = None if batch.scale is None else batch.scale.index_select(0, source_rows)
        if self.grouped and places is None:
            return Batch(self.grouped, batch.x, y, scale=scale)
        return Batch(self.network, batch.x.index_select(0, source_rows), y, scale=scale)

    def _side_by_side(self, batches: Sequence[Batch]) -> Batch:
        import torch

        first = batches[0]
        if first.shared and all(each.x is first.x for each in batches):
            return first

        def rows(part: Tensor) -> Tensor:
            return part.expand(self.n, *part.shape) if first.shared else part

        x, y = (torch.cat([rows(getattr(each, part)) for each in batches]) for part in ("x", "y"))
        scales = [each.scale for each in batches if each.scale is not None]
        return Batch(self.network, x, y, scale=torch.cat(scales) if scales else None)


class _Rates:
    """The learning rates of all rows: floats if the runs have one schedule, and else vectors (rows, 1).

    A vector, unlike a tensor, is not changed by a user's `lr *= 0.5`, and is never broadcast along another axis.
    """

    def __init__(self, simulations: Sequence[Simulation]) -> None:
        self.first = simulations[0]
        self.names = [repr(simulation.run.learning_rate) for simulation in simulations]
        self.runs = {name: simulation.run for name, simulation in zip(self.names, simulations, strict=True)}
        starts = {name: run.when(0) for name, run in self.runs.items()}
        self.largest = self._vector({name: at.lr_max for name, at in starts.items()})
        self.last = self._vector({name: at.lr_last for name, at in starts.items()})
        self._latest: tuple[dict[str, float], Params] | None = None

    def when(self, step: int) -> When:
        if len(self.runs) == 1:
            return self.first.run.when(step)
        rates = {name: run.when(step).lr for name, run in self.runs.items()}
        if self._latest is None or self._latest[0] != rates:
            self._latest = rates, self._vector(rates)
        vectors: list[Any] = [self._latest[1], self.largest, self.last]
        return When(step, *vectors)

    def _vector(self, rates: dict[str, float]) -> Params:
        # With the model's layout, a product with any matrix (rows, d) is a vector like the parameters.
        return Params(_by_row([rates[name] for name in self.names], self.first), self.first.network.layout)


def _by_row(numbers: Sequence[float], like: Simulation) -> Tensor:
    """Return a column (rows, 1) from one number for each run."""
    return to_device(np.repeat(numbers, like.run.n)[:, None], like.data.train.y.device, like.data.dtype)


def simulate_batch(
    batch: BatchedRuns,
    observers: Sequence[Iterable[Observer]],
    worlds: Sequence[World] = (),
    keepers: Sequence[Keeper | None] = (),
) -> list[Result | Diverged | Stopped]:
    """Train all runs and measure each as if it were alone; a run that diverges or is stopped ends with its error."""
    batch.lost |= {place: Diverged("it only fills rows") for place, keeper in enumerate(keepers) if keeper is None}
    results = simulate_all(batch, observers, worlds, [keeper or next(filter(None, keepers)) for keeper in keepers])
    return [results.get(place) or batch.lost[place] for place in range(len(batch.simulations))]


def _common_period(periods: Sequence[int | None]) -> int | None:
    """Return the period of all schedules together; None if there is none or it is long."""
    known = [period for period in periods if period is not None]
    common = lcm(*known)
    return common if len(known) == len(periods) and common <= MOST_MATRICES else None


def _simulations(runs: Sequence[Run], device: torch.device) -> list[Simulation]:
    """Prepare the runs. Those with the same data share it on the device, and with one seed the checked module."""
    splits: dict[str, tuple[Split, Split]] = {}
    firsts: dict[tuple[str, int], Simulation] = {}
    problems: dict[object, ConvexProblem] = {}
    simulations = []
    pads = any(is_uneven(sampler_of(run, run.task.data.load())) for run in runs)  # `packs` has asked the rule
    for run in runs:
        data, seed = data_and_seed_of(run)
        network = firsts[data, seed].network if (data, seed) in firsts else None
        simulation = Simulation(run, Local(run.n), device, splits.get(data), network, pads)
        splits[data] = simulation.data.train, simulation.data.test
        simulation.initial_heads = firsts.setdefault((data, seed), simulation).initial_heads
        problem_key = mini_batch_key(run), simulation.problem.by_shard_size
        simulation.problem = problems.setdefault(problem_key, simulation.problem)
        simulations.append(simulation)
    return simulations
