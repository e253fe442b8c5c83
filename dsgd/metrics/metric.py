"""The interface of a metric, and the snapshot of a run that it measures."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from dsgd.data_arrays.examples import InputTraits
from dsgd.data_arrays.representatives import in_blocks, representatives
from dsgd.declarations import declared
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC
from dsgd.ensemble.kernels.check import EXAMPLES, works_in_float64
from dsgd.ensemble.kernels.module_copies import is_standard
from dsgd.ensemble.objective import Network
from dsgd.ensemble.params import Params
from dsgd.errors import bad_value
from dsgd.metrics.allowance import Allowance
from dsgd.metrics.numerics.convex_problem import ConvexProblem
from dsgd.metrics.peers import ALONE, Peers, collective_property
from dsgd.metrics.step_rule import StepRule

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data_arrays.examples import DataSet, Labels

RECALIBRATION = 10_000  # training examples at most, in one pass
NUMBERS_READ = 2**25  # of inputs, in one part of an evaluation: 222 images of 224 x 224 pixels

Value = float | list[float | None] | str | None
Values = dict[str, Value]


@dataclass(frozen=True)
class Split:
    """Examples on the device: inputs x (N, ...) and labels y (N,).

    Inputs in a file, or of a data set with `lazy=True`, are no tensor until they are indexed, as in `x[:100]`. Nor are
    the training labels of a large text or token file.
    """

    x: Tensor
    y: Tensor

    def head(self, count: int) -> Split:
        """Return `count` examples that stand for all: a fixed random sample, or the first ones of shuffled data."""
        if count >= len(self.y):
            return self._like(self.x[:], self.y[:])  # which reads examples that are in a file
        chosen = self._choose(self._labels, count)
        return self._like(self.x[chosen], self.y[chosen])

    def sample(self, count: int) -> Split:
        """Return the examples of `head` for an evaluation in parts: inputs that are too large stay unread."""
        return self.some(slice(None) if count >= len(self.y) else self._choose(self._labels, count))

    def some(self, chosen: Any) -> Split:
        """Return the examples at a slice or at indices; inputs that are too large to be loaded stay unread."""
        subset = declared(InputTraits, self.x).subset
        unread: Any = subset(chosen) if subset else None
        return self._like(unread if declared(InputTraits, unread).large else self.x[chosen], self.y[chosen])

    def at_once(self, most: int) -> int:
        """Return the examples of one part of an evaluation: `most`, or fewer if the inputs are large."""
        return max(1, min(most, NUMBERS_READ // max(1, math.prod(self.x.shape[1:]))))

    def head_of(self, shard: Tensor, count: int) -> Tensor:
        """Return the indices of such examples among those in `shard`."""
        if count >= len(shard):
            return shard
        return shard[self._choose(self._labels[shard.cpu().numpy()], count)]

    def _choose(self, y: Labels, count: int) -> slice | Labels:
        return representatives(y, count, self._in_blocks)

    def _like(self, x: Tensor, y: Tensor) -> Split:
        return Split(x, y)

    @cached_property
    def _labels(self) -> Labels:
        if len(self.y.shape) > 1:  # only classes decide a choice, and other labels may be in a file
            return np.empty((len(self.y), 0), np.int64)
        found: Labels = self.y.cpu().numpy()
        return found

    @cached_property
    def _in_blocks(self) -> bool:
        return in_blocks(self._labels)


@dataclass(frozen=True)
class Snapshot:
    """All n replicas and the twins after `step` steps, for metrics.

    Attackers are left out, as are replicas in quarantine and those that are gone for good; n counts the others.

    Args:
        step: The number of steps taken.
        params: The replicas' parameters (n, d).
        network: The model as a function of one row of parameters.
        train: The training examples.
        test: The test examples.
        smooth: True if the training loss is C^4 in the parameters.
        seed: The run's seed, for metrics that draw random numbers.
        twins: The parameters (1, d) of each twin by name.
        shards: The indices of each replica's own training examples; None if all draw from the whole training set.
        gauges: Numbers (n, 1) by name that the gradient method reports about every replica's last step.
        statistics: The running statistics (n, numbers) of batch normalisation, if any.
        twin_statistics: Those of each twin, (1, numbers).
        recalibrate: Compute the mean model's running statistics from training examples.
        rule: The properties of the next step that determine its linear stability, such as learning rate and momentum;
            None if the stability has no closed form.
        scales: What the optimizer divides its steps by, a positive number for each parameter (d,). The key "" has the
            mean over the replicas, and each twin's name has the numbers of that twin. Empty for an optimizer that does
            not scale each parameter by itself.
        test_shards: The indices of each replica's own test examples; None if they have none.
        peers: The other workers, for a metric with `by_workers`, whose snapshot has one worker's replicas.
        replicas: The number of each row's replica, if they are not 0 to n - 1.
        losses: Each replica's sum of mini-batch losses and their number (n, 2), since a metric last read them.
        by_epochs: True during the training of a run with `evaluation="light"`.
        last: False if more steps follow.
        local_parameters: The patterns for the names of the parameters that stay with their replica.
        validation: The validation examples, if the data have some.
        validation_shards: The indices of each replica's own ones; None if they have none.
        first_statistics: Give the mean model the first replica's running statistics, in place of their mean.
        problem: The function that the run minimizes, for the metric `optimum`.
        allowance: The limit of a light evaluation; None for a full one.
    """

    step: int
    params: Params
    network: Network
    train: Split
    test: Split
    smooth: bool = True
    seed: int = 0
    twins: Mapping[str, Params] = field(default_factory=dict)
    shards: tuple[Tensor, ...] | None = None
    gauges: Mapping[str, Tensor] = field(default_factory=dict)
    statistics: Tensor | None = None
    twin_statistics: Mapping[str, Tensor] = field(default_factory=dict)
    recalibrate: bool = False
    rule: StepRule | None = None
    scales: Mapping[str, Tensor] = field(default_factory=dict)
    test_shards: tuple[Tensor, ...] | None = None
    peers: Peers = ALONE
    replicas: tuple[int, ...] = ()
    losses: Tensor | None = None
    by_epochs: bool = False
    last: bool = True
    local_parameters: tuple[str, ...] = ()
    validation: Split | None = None
    validation_shards: tuple[Tensor, ...] | None = None
    first_statistics: bool = field(default=False, kw_only=True)
    problem: ConvexProblem | None = field(default=None, kw_only=True, repr=False)
    allowance: Allowance | None = field(default=None, kw_only=True, repr=False)

    @property
    def all_shards(self) -> tuple[Tensor, ...] | None:
        """Return the `shards` of all n replicas, also in a snapshot of one worker's replicas."""
        return self.peers.shards if self.peers.communicator else self.shards

    @collective_property
    def mean_statistics(self) -> Tensor | None:
        """Return the mean model's running statistics (1, numbers). Workers must first read them together."""
        if self.statistics is None:
            return None
        if self.first_statistics:
            return self.peers.first(self.statistics)
        return self.peers.mean(self.statistics).to(self.statistics.dtype)

    def judged(self) -> Judged:
        """Return the models for an evaluation: the replicas, their mean and the twins.

        The averaged model has the mean of the replicas' running statistics, or with `first_statistics` those of the
        first replica. With `recalibrate`, its running statistics are computed from 10,000 training examples instead.
        Each twin has its own running statistics. The averaged model takes its Python attributes from the first replica.
        """
        import torch

        params, network = self.params, self.network
        mean = params.like(self.peers.mean(params.matrix, wide=False))
        if self.statistics is None and not network.remembers:
            # An ensemble that was saved without its running statistics takes those of the examples.
            return Judged(network if network.statistics_layout.d else network.judging, params, mean, self.twins)

        def beside(p: Params, statistics: Tensor | None, owners: Sequence[int | str]) -> Params:
            parts = [p.matrix, *([] if statistics is None else [statistics])]
            if network.real and network.remembers:
                parts.append(p.matrix.new_tensor([[network.real.number_of(owner)] for owner in owners]))
            return Params(torch.cat(parts, dim=1), network.judging.layout)

        own = self.mean_statistics
        if self.recalibrate and own is not None:
            own = network.statistics(mean, self.train.head(RECALIBRATION).x, shared=True, before=own)
        twins = {name: beside(twin, self.twin_statistics.get(name), [name]) for name, twin in self.twins.items()}
        replicas = self.replicas or range(params.rows)
        return Judged(
            network.judging, beside(params, self.statistics, replicas), beside(mean, own, replicas[:1]), twins
        )

    def for_float64(self, network: Network) -> Network:
        """Return the run's network, or its form for evaluation, for a measurement on float64 rows and inputs.

        Module and loss then compute in float64 even where they ask for float32. If they cannot, which the run's first
        such measurement tries, they compute as in training, with a warning. Workers must first call it together.
        """
        if isinstance(self.network.criterion, str) and is_standard(self.network.module):
            return network
        if self._takes_float64:
            return network.widening
        warnings.warn(
            "model: the module or its loss cannot run entirely in float64, so metrics compute in the precision of "
            "training; small differences of gradients may be lost in rounding",
            stacklevel=1,
        )
        return network if self.params.matrix.itemsize == 8 else replace(network, way="plain", narrows=True)

    @collective_property
    def _takes_float64(self) -> bool:
        """False if the module or its loss fails in float64 in any worker."""
        own, matrix = self.network, self.params.matrix
        if own.free.take_float64 is None and (here := self.peers.here(len(matrix))):
            count = own.verdict.examples if own.verdict else EXAMPLES
            own.free.take_float64 = works_in_float64(own, matrix[here[0]], self.train.x[:count], self.train.y[:count])
        return not self.peers.total(matrix.new_full((1,), own.free.take_float64 is False))

    @collective_property
    def differentiable(self) -> Network:
        """Return the network for derivatives in float64 around the mean model.

        dsgd's own modules are as in training. Any other is in evaluation mode, with the mean model's buffers.
        """
        network = self.network
        if network.way in DETERMINISTIC:
            return self.for_float64(network)
        if network.way in ("in_turn", "vmapped") and type(network.module).__module__.startswith("dsgd."):
            return self.for_float64(replace(network, derives=True))
        judged = self.judged()
        return self.for_float64(judged.network).around(network.layout, judged.mean.matrix[0].double())


@dataclass(frozen=True)
class Judged:
    """The models of a snapshot for evaluation.

    Each row holds a model's parameters, followed by its running statistics if it has any.
    """

    network: Network
    replicas: Params
    mean: Params
    twins: Mapping[str, Params]


class Metric(Protocol):
    """A metric: a frozen dataclass that maps a snapshot to named values.

    `every` is the number of steps between two measurements: None is the run's `measure_every`, 0 the end of the run
    only. `MetricTraits` lists what a metric may declare besides.
    """

    @property
    def every(self) -> int | None: ...
    def __call__(self, snapshot: Snapshot) -> dict[str, Any]:
        """Return the values by column name: numbers, lists of numbers, strings or None."""


@dataclass(frozen=True)
class StackSnapshot:
    """The runs that train together, for a metric's method `of_stack`.

    Attributes:
        step: The number of steps taken.
        params: The parameters (runs, n, d).
        problems: The function that each run minimizes.
    """

    step: int
    params: Tensor
    problems: Sequence[ConvexProblem]


@dataclass(frozen=True)
class MetricTraits:
    """The optional attributes of a metric, with their defaults.

    With the class attribute `by_workers = True`, every worker calls the metric on its own replicas, and
    `snapshot.peers` joins their numbers. Else the first worker gets all replicas. Unlike the attributes below it is not
    inherited, since a subclass may read all replicas. It may be a property, if some settings need all replicas.

    Args:
        check: A method `(data, module)` that raises ValueError if the metric does not fit them, before the run starts.
        apart: The names of the metric's fields whose values appear in its column names. Two metrics of the same class
            in a run must differ in at least one of these fields.
        reads_gauges: The metric needs `Snapshot.gauges`.
        reads_scales: The metric needs `Snapshot.scales`.
        reads_rule: The metric needs `Snapshot.rule`.
        try_out: A method `(snapshot)` that does the metric's kind of work once, on two replicas and two examples,
            before the first step. It returns columns, or `{}`. If it raises, the run does not start.
        reads_losses: The metric needs `Snapshot.losses`. Each of its measurements starts the sums anew.

    Internal:
        of_stack: A method `(stack)` that returns the metric's columns for each run of a `StackSnapshot`, as plain
            numbers and lists. It replaces the call of the metric if all replicas are in one process, and the runs have
            neither twins nor a setting that changes the plain step. A subclass does not inherit it.
    """

    check: Callable[[DataSet, nn.Module], None] | None = None
    apart: tuple[str, ...] = ()
    reads_gauges: bool = False
    reads_scales: bool = False
    reads_rule: bool = False
    try_out: Callable[[Snapshot], Values] | None = None
    reads_losses: bool = False
    of_stack: Callable[[StackSnapshot], list[Values]] | None = None


def listed_steps(metric: object) -> tuple[int, ...]:
    """Return the steps of a metric's `only_at`; none if it is measured at intervals and at the end."""
    return getattr(metric, "only_at", ())  # each step asks for this, so it is not read with all of `MetricTraits`


def check_every(every: int | None, only_at: Sequence[int] = ()) -> None:
    if min(only_at, default=0) < 0:
        raise bad_value("only_at", list(only_at), "steps of at least 0")
    if every is not None and every < 0:
        raise bad_value("every", every, "at least 0 steps (0: at the end only)")
