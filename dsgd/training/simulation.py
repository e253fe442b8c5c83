"""Advance the training state of a run, step by step.

One step reads from top to bottom: `Simulation.advance`, `Stepper.advance`, `Stepper.take`, and then `take_step`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

import topologies
from dsgd.algorithms import Algorithm, Centralized
from dsgd.algorithms.algorithm import initial_memory
from dsgd.checks.fit import check, check_without_advice
from dsgd.checks.module_check import check_keeps_state
from dsgd.data import DataSet
from dsgd.data.sampling import Sampler
from dsgd.data_arrays.representatives import order_of
from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.ensemble.kernels.audit import Audit
from dsgd.ensemble.kernels.linear_layers import only_layer
from dsgd.ensemble.objective import Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.state import STATISTICS, State, When
from dsgd.ensemble.state import World as World
from dsgd.ensemble.threads import thread_count
from dsgd.errors import Diverged
from dsgd.gossip import Communicator, Local, Quarantine
from dsgd.gossip.channel import Channel
from dsgd.gossip.links import Round
from dsgd.gossip.mixers import ManyRuns, Mixer, OneRun
from dsgd.gossip.shared_part import shared_part
from dsgd.learning_task.feed import Feed, augmenting, reading_ahead
from dsgd.metrics import Split
from dsgd.metrics.head_curvature import Head
from dsgd.metrics.numerics.convex_problem import ConvexProblem
from dsgd.settings.spec import is_baseline
from dsgd.stepping import modifiers
from dsgd.stepping.clock.messages import ledger_after, messages_of
from dsgd.stepping.clock.work import work_of
from dsgd.stepping.modifiers import Keeps
from dsgd.stepping.modifiers.optimizer_state import with_moments
from dsgd.stepping.modifiers.quarantine import isolate_diverged
from dsgd.stepping.step import Learner, Simulated, channel_of, peer_choice, take_step
from dsgd.training.asynchrony.replay import Replay
from dsgd.training.fast.equal_replicas import method_for_mean
from dsgd.training.fast.shortcuts import Shortcuts, one_pass_pays, traits_in_step
from dsgd.training.partial_participation import Host, PartialParticipation
from dsgd.training.replicas import DeviceData, Replicas
from dsgd.training.run import Run
from dsgd.training.setup.effort import gradient_multiplications
from dsgd.training.setup.initialization import start_network, starts
from dsgd.training.setup.padding import PaddingRule, reads_only_mean
from dsgd.training.setup.run_problem import problem_of
from dsgd.training.setup.torch_settings import torch_settings
from dsgd.training.twins.baseline import BaselineRun
from dsgd.training.twins.together import Twins

if TYPE_CHECKING:
    import torch

MOST_MATRICES = 1024  # matrices cached for a periodic schedule


class Simulation:
    """Starts and advances a run's training state on a device, for the replicas that `communicator` holds.

    `splits` are the run's training and test examples, if they are on the device already. `network` is its network, if
    that has been started. `pads` replaces the decision of the `PaddingRule`.
    """

    def __init__(
        self,
        run: Run,
        communicator: Communicator,
        device: torch.device,
        splits: tuple[Split, Split] | None = None,
        network: Network | None = None,
        pads: bool | None = None,
    ) -> None:
        data, sampler = check(run) if isinstance(communicator, Local) else check_without_advice(run)
        self.run = run
        self.communicator = communicator
        if run.not_finite == "quarantine":
            self.communicator = Quarantine(communicator)

        self.network = network or _new_network(run, data, device)
        _check_python_state(run, self.network, communicator)
        self.data = DeviceData(run, data, sampler.shards, device, splits)
        self.feed = self._new_feed(data, sampler, device)
        self.audit = Audit(self.feed.network)
        if pads is None:
            pads = PaddingRule(run, data, self.feed.network).pads(sampler)

        self.replicas = Replicas(run, self.communicator, self.feed, pads)
        self.twins = Twins(run, communicator, self.network, self.feed, self.replicas.objective_on)
        in_one_matrix = isinstance(self.communicator, Local) and not self.data.train.y.is_cuda
        self.stepper = Stepper([run], communicator.rows, OneRun(self.communicator), self.network, in_one_matrix)
        self.engine = _special_engine(self.replicas)
        self.work = work_of(run)
        self._matrices: dict[int, topologies.MixingMatrix] = {}
        # Of the initial model, by the examples that it was measured on. Stacked runs with one start share the dict.
        self.initial_heads: dict[int, Head | None] = {}

    @cached_property
    def problem(self) -> ConvexProblem:
        """Return the function that the run minimizes. Stacked runs with equal shards share it, and so its minimum."""
        shards = self.feed.sampler.shards
        on_device = None if shards is None else self.data.on_device(shards)
        return problem_of(self.run, self.network, self.data.train, on_device)

    def _new_feed(self, data: DataSet, sampler: Sampler, device: torch.device) -> Feed:
        """Return the source of this worker's mini-batches, with their augmentation."""
        run, train = self.run, self.data.train
        augment = augmenting(run.augment, data, run.seed, order_of(run.task.data).train_shuffled)
        augment = modifiers.batches(run, data.classes, augment)
        nodes = tuple(range(sampler.n)) if is_baseline(run) else self.communicator.rows
        arithmetic = replace(run.arithmetic, graphs=device.type == "cuda")
        network = self.network.by(arithmetic)
        as_stored = data.train.in_memory and not augment
        if sampler.takes_whole_shards and as_stored and _ignores_order(run, network):
            sampler = replace(sampler, in_order=True)
        return Feed(network, train.x, train.y, sampler, nodes, augment)

    @contextmanager
    def training(self) -> Iterator[None]:
        """Apply the run's torch settings in the block, and read lazy data ahead.

        Of stacked runs one stands for all: they have the same settings, and no lazy data.
        """
        run, data = self.run, self.data
        common_steps = 0 if run.steps_by_events and run.network else run.steps  # for which a loader can read ahead
        reading = reading_ahead(self.feed, (data.train, data.test, data.validation), common_steps)
        with torch_settings(run, data.train.y.is_cuda), reading:
            yield

    def start(self) -> World:
        """Return the initial training state."""
        run = self.run
        matrix, buffers = starts(run, self.network, self.communicator.rows, self.data.dtype)
        p = Params(matrix, self.network.layout)
        ensemble = State(p, {STATISTICS: buffers} if buffers.shape[1] else {})
        ensemble = ensemble.remember("gradient", modifiers.gradient(run, run.gradient).init(p))
        ensemble = ensemble.remember("optimizer", run.optimizer.init(p))
        if memory := initial_memory(run.stepping, p, run.n):
            ensemble = ensemble.remember("algorithm", memory)
        if isinstance(self.engine, BaselineRun):
            ensemble = self.engine.baseline.start(ensemble)
        return World(0, ensemble, self.twins.start(ensemble))

    def advance(self, world: World, spend: bool = False) -> World:
        """Take one step of the replicas, and of the twins, which see the points of the replicas' gradients.

        `world` stays as it is. With `spend`, the step may overwrite the optimizer's state. A step of only some replicas
        may then overwrite all of a state that the previous step has made, unless that was measured or `share`d.
        """
        with self._precision():
            if self.engine:
                return self.engine.advance(world, spend)
            w = self.mixing_matrix(world.step)
            state = world.ensemble
            if isinstance(self.communicator, Quarantine):
                state = isolate_diverged(self.communicator, state, self.stepper.traits.sums_to_zero)
            taken = self.stepper.advance(state, self.replicas, self.run.when(world.step), [w], spend)
            gossip = taken.rounds[0] if taken.rounds else Round(w, w)  # what link failures have left of W
            twins = world.twins
            if twins and taken.learner:
                twins = self.twins.advance(world, taken.learner, gossip.w, taken.state)
        return self._world_after(world, taken, gossip, twins)

    def _precision(self) -> AbstractContextManager[object]:
        if self.run.precision == "tf32":
            return tensor_float(cuda=self.data.train.y.is_cuda)
        return nullcontext()

    def _world_after(self, world: World, taken: Taken, gossip: Round, twins: Mapping[str, State]) -> World:
        """Return the training state after a step, with the step's messages counted."""
        assert isinstance(world.bytes_sent, int)
        sent = world.bytes_sent + taken.channel.bytes_sent(gossip.attempted, members=gossip.count)
        messages = messages_of(taken.channel, self.stepper.declared, self.run.n)
        gradients = taken.channel.marks.estimates * self.work.method_gradients(world.step)
        traffic = ledger_after(self.run, world, messages, gradients)
        return World(world.step + 1, taken.state, twins, sent, world.bytes_crossed, world.dropped, traffic)

    def mixing_matrix(self, step: int) -> topologies.MixingMatrix:
        """Return W_t. Those of a periodic schedule are computed once, and do not change with their files."""
        period = self.run.schedule.period
        if period is None or period > MOST_MATRICES:
            return self.run.schedule(step)
        if step % period not in self._matrices:
            self._matrices[step % period] = self.run.schedule(step)
        return self._matrices[step % period]

    def share(self) -> None:
        """Note that the latest state is handed out, so that the next step leaves its parameters as they are."""
        if owner := self.engine or self.stepper.participation:
            owner.share()

    @property
    def holds_all(self) -> bool:
        """True if all n replicas are in this process."""
        return len(self.communicator.rows) == self.run.n

    @property
    def execution(self) -> str:
        """Say which path the training steps take with the caller's threads."""
        network = self.feed.network
        threads = 1 if self.data.train.y.is_cuda else thread_count()
        sentence = network.fusion.sentence(network.way, len(self.feed.rows), threads)
        if not self.run.compile:
            return sentence
        if network.arithmetic.compiled and network.way == "in_turn":
            return f"{sentence}; compiled"
        return f"{sentence}; not compiled, since no gain is expected"

    @property
    def multiplications(self) -> int:
        """Estimate the multiplications for a step's gradients, on all its examples or positions."""
        positions = 1 if len(self.network.call.layout.label_shape) > 1 else self.network.cost_of(self.data.train.y)
        per_example = gradient_multiplications(self.network.module, self.data.shape)
        return per_example * self.feed.sampler.batch_size * positions * len(self.feed.rows)

    # To the training loop, a simulation is a stack of one run.
    active = (0,)

    @property
    def simulations(self) -> tuple[Simulation]:
        """Return this batch of one run. An attribute would keep module and examples in memory until a collection."""
        return (self,)

    def own(self, world: World, place: int) -> World:
        """Return the training state: this is a batch of one run."""
        return world

    def stack(self, worlds: Sequence[World]) -> World:
        """Return the training state of this batch of one run."""
        return worlds[0]

    def lose(self, place: int, error: Diverged) -> None:
        """End the run."""
        try:
            raise error
        finally:
            del error  # a cycle through this frame would keep the run in memory


def _new_network(run: Run, data: DataSet, device: torch.device) -> Network:
    """Build the model of a replica on the device, with its initial weights."""
    import torch

    with torch_settings(run, device.type == "cuda"):
        return start_network(run, data, getattr(torch, run.dtype), device)


def _ignores_order(run: Run, network: Network) -> bool:
    """True for a linear model, if the order within a mini-batch changes only the rounding of the run's steps."""
    is_linear = isinstance(network.criterion, str) and only_layer(network) is not None
    return is_linear and reads_only_mean(run.method) and not run.twins


def _check_python_state(run: Run, network: Network, communicator: Communicator) -> None:
    """Refuse a module with state in Python attributes if the run would lose that state, and else note the module."""
    if not isinstance(communicator, Local):
        check_keeps_state(network, "another worker")
    if run.keep_best:
        check_keeps_state(network, "keep_best")
    run.checks.trained = network if network.remembers else None


def _special_engine(replicas: Replicas) -> Replay | BaselineRun | None:
    """Return the engine of a run that has no synchronous step of replicas: an asynchronous run, or the SAM baseline."""
    if replicas.run.steps_by_events:
        return Replay(replicas)
    if is_baseline(replicas.run):
        return BaselineRun(replicas)
    return None


class Taken(NamedTuple):
    """The outcome of a step."""

    state: State
    channel: Channel[Any]  # lists the messages of all rows
    rounds: Sequence[Round]  # who was present in each run, and on which graph; empty if nothing can fail
    learner: Simulated | None  # None unless all rows have taken the step together


class Stepper:
    """Takes the synchronous steps of the rows held here: the `replicas` of each of the `runs` in turn.

    Args:
        runs: One run, or those that are stacked.
        replicas: The numbers of each run's replicas that are held here.
        mixer: Mixes all these rows.
        network: The model of a replica.
        in_one_matrix: True if the rows are all replicas of one run, on the CPU.
    """

    def __init__(
        self,
        runs: Sequence[Run],
        replicas: Sequence[int],
        mixer: Mixer[Any],
        network: Network,
        in_one_matrix: bool = False,
    ) -> None:
        run = runs[0]
        self.run = run
        self.mixer = mixer
        self.shared_buffers = shared_part(network.statistics_layout, run.local_parameters)
        self._modify_mixer = modifiers.mixer(runs)
        self._modify_state = modifiers.before_step(run)
        self.participation = PartialParticipation.of(runs, replicas)
        self.declared = run.algorithm_traits

        # The rest chooses fast paths.
        self.method = run.method
        if type(run.scheme) is Centralized and len(runs) == 1:
            self.method = method_for_mean(run, run.method)
        self.traits = traits_in_step(run)
        if network.way == "plain":  # a pass may write to the parameters, so they cannot be sent before it
            self.traits = replace(self.traits, mixes_first=False)
        # The compiled loop multiplies by W itself and works in place, so it would bypass a modifier.
        may_compile = in_one_matrix and not modifiers.breaking(run, Keeps.SHORTCUTS | Keeps.IN_PLACE)
        self.one_pass = may_compile and one_pass_pays(run, network.layout.d)

    def advance(
        self, state: State, host: Host, at: When, matrices: Sequence[topologies.MixingMatrix], spend: bool
    ) -> Taken:
        """Take a step on the mini-batches of `host`, given each run's W_t as its schedule has it."""
        state = self._modify_state(state, at.step)
        mixer = self._modify_mixer(self.mixer, at.step)
        rounds: list[Round] = []
        if participation := self.participation:
            rounds = participation.rounds(at.step, matrices)
            if participation.has_absent(rounds, state, at.step):
                state, channel = participation.advance(state, host, at, rounds, mixer, spend, self.take)
                return Taken(state, channel, rounds, None)
            participation.share()
            matrices = [gossip.w for gossip in rounds]
        learner = Simulated(host, self.method, at)
        w = matrices if isinstance(self.mixer, ManyRuns) else matrices[0]
        state, channel = self.take(state, learner, mixer, w, spend)
        return Taken(state, channel, rounds, learner)

    def take(
        self, state: State, learner: Learner, mixer: Mixer[Any], w: Any, spend: bool, own_update: bool = False
    ) -> tuple[State, Channel[Any]]:
        """Return the rows of `state` after the algorithm's step, and the channel that has carried their messages.

        With `own_update` no shortcut replaces the learner's `update`.
        """
        traits = replace(self.traits, updates_once=False) if own_update else self.traits
        channel = channel_of(self.run, traits, mixer, w, learner.at, self.shared_buffers)
        channel.choice = peer_choice(self.run, traits, self.mixer, learner, state)
        shortcuts = Shortcuts(self.run, traits, learner, channel, spend)
        may_take_one_pass = self.one_pass and not own_update and isinstance(mixer, OneRun)
        algorithm: Algorithm
        if may_take_one_pass and shortcuts.fits_one_pass:
            algorithm = shortcuts  # a compiled loop stands in for the run's algorithm
        else:
            algorithm = with_moments(self.run, channel, self.run.stepping)
        return take_step(algorithm, state, learner, channel, shortcuts.adapt), channel
