"""The fields of a run, and the values that follow from them. Code below `Run` reads this type."""
# ruff: noqa: RUF009  # `setting` returns a field

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import InitVar, dataclass, field, fields
from fractions import Fraction
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np

from dsgd.algorithms import ALGORITHMS, AdPsgd, Algorithm, AlgorithmTraits, Centralized
from dsgd.algorithms.push_sum import on_links
from dsgd.algorithms.traits import traits_of
from dsgd.data import Augmentation
from dsgd.declarations import declared
from dsgd.ensemble.kernels.arithmetic import Arithmetic
from dsgd.ensemble.kernels.check import Checks
from dsgd.ensemble.kernels.criteria import LossTraits
from dsgd.ensemble.state import When
from dsgd.errors import InputError
from dsgd.gossip.aggregation import Aggregation, WeightedMean, is_robust
from dsgd.gossip.attacks.attack import Attack, AttackTraits, NoAttack, attackers_of
from dsgd.gossip.links import Links, Moment, Reliable, Round
from dsgd.gossip.strategies import Gossip, Once
from dsgd.gradients import Gradient, SpectralSam
from dsgd.gradients.gradient import GradientTraits
from dsgd.gradients.plain import Plain
from dsgd.gradients.spectral_sam import Bands
from dsgd.introspection.calls import once_per_call
from dsgd.learning_task.losses import Loss, OfTask
from dsgd.learning_task.pretraining import Pretraining, Scratch
from dsgd.learning_task.task import Task, divides_data
from dsgd.metrics import Accuracy, Consensus, Metric
from dsgd.metrics.metric import MetricTraits, listed_steps
from dsgd.models import Mlp, Model
from dsgd.models.model import ModelTraits
from dsgd.models.own import own_model
from dsgd.optim.learning_rates import (
    Constant,
    LearningRate,
    LearningRateTraits,
    fitted,
    span_of,
)
from dsgd.optim.lr_scaling import LrScaling, ScaledSchedule
from dsgd.optim.optimizers import Optimizer, OptimizerTraits, Sgd
from dsgd.result_columns import UNITS
from dsgd.settings import parts, run_fields
from dsgd.settings.choices import FULL, setting
from dsgd.settings.description import describe_settings, files_in
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.length import (
    BUDGETS,
    COPIED,
    Epoch,
    counted_in,
    epoch_of,
    interval_ends,
    rounding_unit,
    tokens_per_step,
)
from dsgd.settings.named_network import network_files, read_network
from dsgd.settings.named_topology import read_topology
from dsgd.settings.node_names import clients_of
from dsgd.settings.optimizer_state import LOCAL, MIXINGS, RESET
from dsgd.settings.rounds import Rounds, has_pauses, held_after, rounds_of, with_round_ends
from dsgd.settings.run_arguments import RunArguments
from dsgd.settings.run_fields import as_schedule, read_links, read_patterns, read_scaling, read_stopping
from dsgd.settings.twins import ALL_TWINS, Twin
from dsgd.settings.user_objects import loss_of
from topologies import MixingMatrix, NetworkProfile, Schedule, Static, Topology
from topologies.arguments import about
from topologies.formats.named_edges import has_names
from topologies.node_names import names_of


@dataclass(frozen=True, init=False, eq=False, repr=False)
class RunSpec(RunArguments):
    """The fields of `Run`, which documents, reads and checks them. `Setting` explains their metadata."""

    # No setting. It stands first, so that `dataclasses.replace` passes it between the changes and the copied fields.
    _defaulted: InitVar[tuple[str, ...]] = field(default=(), kw_only=True)
    task: Task = setting(Task, read=run_fields.read_task, accepts="Task | Data")
    model: Model = setting(Mlp, convert=own_model, accepts="Model | nn.Module | Callable[..., nn.Module]")
    topology: Schedule = setting(
        lambda: Static(Topology("ring", 16)),
        read=read_topology,
        convert=as_schedule,
        mixing=True,
        accepts="Schedule | Topology | nx.Graph[Any] | Array",
    )
    algorithm: str | Algorithm = setting("consensus", read=run_fields.read_algorithm, mixing=True)
    local_steps: int = setting(1, read=run_fields.read_count, least=1, mixing=True, accepts="int | None")
    gossip: Gossip = setting(Once, mixing=True)
    gradient: Gradient = setting(Plain, mixing=True)
    optimizer: Optimizer = setting(Sgd, convert=run_fields.as_optimizer, accepts="Optimizer | Callable[..., Any]")
    learning_rate: LearningRate = setting(
        Constant, read=run_fields.read_learning_rate, accepts="LearningRate | Callable[[Any], Any] | float"
    )
    twins: tuple[Twin, ...] = setting((), read=partial(parts.part_list, ALL_TWINS), convert=run_fields.as_tuple)
    batch_size: int | str = setting(
        32, read=partial(parts.plain, int | Literal["full"]), accepts="int | Literal['full']"
    )
    gradient_noise: float = setting(0.0, least=0)
    steps: int = setting(1000, read=run_fields.read_count, least=1, role="length", accepts="int | None")
    seed: int = setting(0, least=0, mixing=True)
    dtype: str = setting("float32", choices=("float32", "float64"))
    not_finite: str = setting("stop", choices=("stop", "quarantine"), mixing=True)
    measure_every: int = setting(50, read=run_fields.read_count, least=1, role="evaluation", accepts="int | None")
    snapshot_every: int = setting(0, least=0, role="evaluation")
    metrics: tuple[Metric, ...] = setting(
        (Consensus(), Accuracy()),
        convert=run_fields.as_metrics,
        role="evaluation",
        accepts="Metric | Callable[[Any], Any]",
    )
    running_statistics: str = setting("mix", choices=("mix", "local", "recalibrate", "first"))
    starts: str = setting("same", choices=("same", "own", "mean"))
    pretraining: Pretraining = setting(Scratch)
    loss: Loss = setting(OfTask, convert=loss_of, accepts="Loss | Callable[..., Any]")
    augment: tuple[Augmentation, ...] = setting(
        (), convert=run_fields.as_augmentations, accepts="Augmentation | Callable[[Any], Any]"
    )
    clip_norm: float = setting(0.0, least=0)
    micro_batch_size: int = setting(0, least=0)
    precision: str = setting("full", choices=("full", "tf32", "bf16"))
    compile: bool = setting(False, boolean=True, role="execution")
    all_reduce: bool = setting(False, boolean=True, mixing=True)
    plain: bool = setting(False, boolean=True, role="execution")
    fair_twins: bool = setting(True)
    deterministic: bool = setting(False, boolean=True)
    epochs: float | None = setting(None, role="length")
    optimizer_state: str = setting("local", choices=(LOCAL, *MIXINGS, RESET))
    borrow_preconditioner: bool = setting(False, boolean=True)
    local_parameters: tuple[str, ...] = setting((), read=read_patterns, convert=read_patterns)
    own_tests: bool = setting(False, boolean=True)
    keep_best: str = setting("")
    links: Links = setting(
        Reliable,
        read=read_links,
        convert=read_links,
        role="messages",
        mixing=True,
        accepts="Links | Sequence[Links]",
    )
    network: NetworkProfile | None = setting(None, read=read_network, role="execution")
    attack: Attack = setting(
        NoAttack,
        read=run_fields.read_attack,
        role="messages",
        mixing=True,
        accepts="Attack | None",
    )
    aggregation: Aggregation = setting(
        WeightedMean,
        read=run_fields.read_aggregation,
        role="messages",
        mixing=True,
        accepts="Aggregation | None",
    )
    seconds: float | None = setting(None, role="length")
    early_stopping: EarlyStopping | None = setting(
        None,
        read=read_stopping,
        convert=read_stopping,
        accepts="EarlyStopping | Mapping[str, Any] | None",
    )
    fusion: str = setting("auto", choices=("auto", "always", "never"), role="execution")
    lr_scaling: LrScaling | None = setting(
        None,
        read=read_scaling,
        convert=read_scaling,
        accepts="LrScaling | Mapping[str, Any] | str | None",
    )
    max_staleness: int | None = setting(None, mixing=True)
    rounds: int | None = setting(None, role="length")
    local_epochs: float | None = setting(None)
    evaluation: str = setting("light", choices=("light", "full"), role="evaluation")
    tokens: float | None = setting(None, role="length")
    whole_rounds: bool = setting(True, boolean=True, role="evaluation")

    if TYPE_CHECKING:  # `Run` computes these with code of higher layers

        @cached_property
        def method(self) -> Gradient: ...
        @cached_property
        def gradient_counts(self) -> Callable[[int], np.ndarray]: ...
        @cached_property
        def twin_methods(self) -> dict[str, Gradient]: ...
        @cached_property
        def baseline_bands(self) -> Bands | None: ...

    def settings(self) -> dict[str, Any]:
        """Return the fields by name, with None for those that follow from a budget. This loads no data."""
        counted = [name for name in counted_in(self) if name in vars(self)[COPIED]]
        return {f.name: None if f.name in counted else getattr(self, f.name) for f in fields(self)}

    def files(self) -> tuple[Path, ...]:
        """Return the files that also decide the result: graphs, mixing matrices, snapshots, and weights.

        Weights that are given by their name on Hugging Face are downloaded, and come last.
        """
        return (*user_files(self), *files_in(self.model, downloaded=True))

    def inputs(self) -> tuple[Path, ...]:
        """Return the files that the run's folder copies: the user's among those, and the network's tables."""
        return (*user_files(self), *(() if self.network_decides else network_files(self.network)))

    def describe(self) -> dict[str, Any]:
        """Return the full configuration as plain dicts, lists, strings and numbers, as `dsgd run` reads it."""
        return describe_settings(self.settings())

    @cached_property
    def checks(self) -> Checks:
        """Return what is known of the run's module from plain PyTorch."""
        return Checks()

    @property
    def _budgets(self) -> dict[str, float | None]:
        return {name: getattr(self, name) for name in BUDGETS}

    @cached_property
    def epoch(self) -> Epoch:
        """Return the length of an epoch. This loads the data."""
        return epoch_of(self.task, self._holders, self._sampled_batch_size, self.seed)

    @cached_property
    def _tokens_per_step(self) -> int:
        return tokens_per_step(self.task, self.topology.n, self._sampled_batch_size, self.seed)

    @cached_property
    def _budget_steps(self) -> int:
        """Return the steps before a budget in epochs or tokens is rounded up to whole communication rounds."""
        if self.epochs is not None:
            return self.epoch.steps_for(self.epochs)
        if self.tokens is not None:
            return math.ceil(int(self.tokens) * steps_per(self, "tokens"))
        return self.steps

    @cached_property
    def _rounding_unit(self) -> int:
        return rounding_unit(self, self.steps)

    @property
    def _sampled_batch_size(self) -> int | None:
        return None if self.batch_size == FULL else int(self.batch_size)

    def is_due(self, metric: Metric, step: int) -> bool:
        """True if the metric is measured after `step` steps."""
        if steps := listed_steps(metric):
            return step in steps
        return step == self.steps or interval_ends(self, metric.every, step)

    @cached_property
    def loss_readers(self) -> tuple[Metric, ...]:
        """Return the metrics for which the steps add up their losses."""
        return tuple(metric for metric in self.metrics if declared(MetricTraits, metric).reads_losses)

    @property
    def n(self) -> int:
        """Return the number of replicas: one per node of the graph, or 1 with `gradient="spectral_sam"`."""
        return 1 if is_baseline(self) else self.topology.n

    @cached_property
    def attackers(self) -> tuple[int, ...]:
        """Return the indices of the Byzantine nodes."""
        attack = self.attack
        names = (names_of(self.topology), clients_of(self)) if has_names(attack.attackers) else ()
        with about("attack"):
            return attackers_of(attack, self.n, self.seed, *names)

    @property
    def forgers(self) -> tuple[int, ...]:
        """Return the attackers that take no data from the honest nodes, since they forge all that they send."""
        traits = declared(AttackTraits, self.attack)
        return self.attackers if traits.forge and not traits.own_shards else ()

    @property
    def _holders(self) -> int:
        """Return the number of nodes that hold the training set, without those that train on copies."""
        if self.forgers and divides_data(self.task, self.topology.n):
            return self.topology.n - len(self.forgers)
        return self.topology.n

    @cached_property
    def screened(self) -> bool:
        """Return True if an attack or a rule acts on each message, so that gossip is no product with W."""
        return bool(self.attackers) or is_robust(self.aggregation)

    @property
    def least_batch_size(self) -> int:
        """Return the smallest number of examples that a mini-batch can have."""
        gradient, model = declared(GradientTraits, self.gradient), declared(ModelTraits, self.model)
        return max(gradient.least_batch_size, model.least_batch_size)

    @property
    def smooth(self) -> bool:
        """Return True if the training loss is C^4 in the parameters."""
        return self.model.smooth and declared(LossTraits, self.loss).smooth

    @property
    def arithmetic(self) -> Arithmetic:
        """Return the way in which the steps are computed."""
        return Arithmetic(self.precision, self.micro_batch_size, self.compile)

    @cached_property
    def scheme(self) -> Algorithm:
        """Return the algorithm as a part; `algorithm` is its name, unless it has parameters of its own."""
        if declared(GradientTraits, self.gradient).centralized:
            return Centralized()
        given = ALGORITHMS[self.algorithm]() if isinstance(self.algorithm, str) else self.algorithm
        return on_links(given, self.links)

    @property
    def steps_by_events(self) -> bool:
        """True if the replicas do not wait for each other, and a step is n events of the clock."""
        return isinstance(self.scheme, AdPsgd) or self.max_staleness is not None

    @property
    def network_decides(self) -> bool:
        """True if another network would train other numbers."""
        return self.steps_by_events or self.seconds is not None

    @property
    def algorithm_traits(self) -> AlgorithmTraits:
        """Return what the algorithm declares."""
        return traits_of(self.scheme)

    @property
    def optimizer_traits(self) -> OptimizerTraits:
        """Return what the optimizer declares."""
        return declared(OptimizerTraits, self.optimizer)

    @property
    def schedule(self) -> Schedule:
        """Return the schedule of mixing matrices, with the identity in steps without gossip."""
        return self._rounds.schedule

    @cached_property
    def _rounds(self) -> Rounds:
        topology = Static(Topology("complete", 1)) if is_baseline(self) else self.topology
        local_steps = self.local_steps
        if not (self.algorithm_traits.uses_graph or declared(GradientTraits, self.gradient).centralized):
            local_steps = 1  # it averages in every step, and a round only measures its length and schedules
        stale = self.max_staleness is not None
        return rounds_of(topology, local_steps, self.algorithm_traits, self.all_reduce, stale)

    def gossip_every(self, step: int) -> int:
        """Return the number of steps from one gossip to the next, which may change during the run."""
        return self._rounds.every(step)

    def moment(self, step: int) -> Moment:
        """Return a step as the links see it."""
        return Moment(self.n, self.seed, step, self._rounds.next_gossip(step))

    def round(self, step: int, w: MixingMatrix | None = None) -> Round:
        """Compute a step's link failures and churn, without training.

        Args:
            step: The step, counted from 0.
            w: The mixing matrix before any failure, by default the run's matrix of this step.

        Returns:
            An object with the effective mixing matrix `w`, the matrix of `attempted` messages, and the nodes that are
            `present` (None for all).
        """
        return self._rounds.round(self.links, w or self.schedule(step), self.moment(step))

    @cached_property
    def rates(self) -> LearningRate:
        """Return the learning rate schedule in steps, after `lr_scaling`. Raise ValueError if it does not fit."""
        if self._lr_factor == 1:
            return self._unscaled_rates
        return ScaledSchedule(self._unscaled_rates, self._lr_factor)

    @cached_property
    def _lr_factor(self) -> float:
        """Return the factor by which `lr_scaling` multiplies every learning rate; 1 without that setting."""
        scaling: LrScaling | None = self.lr_scaling
        if scaling is None:
            return 1.0
        # Not `self.n`: the one replica of `spectral_sam` takes the mini-batches of all nodes.
        return scaling.factor(int(self.batch_size), self.topology.n)

    @cached_property
    def _unscaled_rates(self) -> LearningRate:
        """Return the learning rate schedule in steps, before `lr_scaling`."""
        schedule = with_round_ends(self.learning_rate, self.local_steps, self.steps)
        if self._budget_steps < self.steps:
            schedule = held_after(schedule, self._budget_steps, self.epoch.steps_for)
        in_epochs = declared(LearningRateTraits, schedule).in_epochs
        return fitted(schedule, self.steps, self.epoch.steps_for if in_epochs else None)

    def when(self, step: int) -> When:
        """Return the step number and the learning rate of a step."""
        return When(step, self.rates.at(step, self.steps), *self._lr_span)

    @cached_property
    def _lr_span(self) -> tuple[float, float]:
        largest, last = span_of(self._unscaled_rates, self.steps)
        return self._lr_factor * largest, self._lr_factor * last


@once_per_call
def user_files(run: RunSpec) -> tuple[Path, ...]:
    """Return `run.files()` without those that would have to be downloaded."""
    files = files_in(tuple(value for name, value in run.settings().items() if name != "network"))
    return (*files, *(network_files(run.network) if run.network_decides else ()))


def progress_columns(run: RunSpec, step: int) -> dict[str, float]:
    """Return the columns that tell how far a run has come: the step, and the unit of its length."""
    units = [unit for unit, budget in UNITS.items() if getattr(run, budget) is not None]
    return {"step": step} | {unit: float(step / steps_per(run, unit)) for unit in units}


def steps_per(run: RunSpec, unit: str) -> Fraction | int:
    """Return the steps for one of the `UNITS`. Raise InputError if the rounds differ in length."""
    if unit == "tokens":
        return Fraction(1, run._tokens_per_step)
    if unit == "epoch":
        return run.epoch.steps
    if run.gossip_every(0) != run.gossip_every(run.steps - 1):
        raise InputError("got 'round' for a run whose rounds differ in length; expected step")
    return run.gossip_every(0) if has_pauses(run.topology) else run.local_steps


def clips_mean(run: RunSpec) -> bool:
    """Return True for centralized training that clips the mean gradient."""
    return isinstance(run.algorithm, Centralized) and run.algorithm.clip_mean > 0


def is_baseline(run: RunSpec) -> bool:
    """Return True if the run trains the centralized baseline `spectral_sam` in place of the graph's replicas."""
    return isinstance(run.gradient, SpectralSam)
