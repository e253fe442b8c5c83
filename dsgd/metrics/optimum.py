"""The errors that theory papers plot: the squared distance to the optimum, and the suboptimality."""

from __future__ import annotations

import math
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.modules.tensors import layout_of, trained
from dsgd.errors import InputError, KnobError, check_least
from dsgd.metrics.consensus import squared_distances
from dsgd.metrics.metric import Snapshot, StackSnapshot, Values, check_every
from dsgd.metrics.numerics.convex_problem import NOT_LINEAR, ConvexProblem, errors_at, linear_names
from dsgd.result_columns import OPTIMUM_COLUMNS

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data_arrays.examples import DataSet


@dataclass(frozen=True)
class Optimum:
    """Squared distance to the optimum x*, and suboptimality, for a linear model with a convex loss.

    f is the mean of the nodes' training losses, plus weight decay. With `topology.weights=shard_size` the mean
    weights the nodes by their numbers of examples. `distance_to_optimum_replicas_mean` is
    (1/n) sum |w_j - x*|^2, `distance_to_optimum_mean_model` is |mean - x*|^2, and `suboptimality_mean_model` is
    f(mean) - f(x*). Among several minimizers, x* is the nearest to the mean.

    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `weight_decay`: the factor of |w|^2 / 2 in f; by default that of the optimizer sgd
    """

    by_workers: ClassVar[bool] = True

    every: int | None = None
    weight_decay: float | None = None

    def __post_init__(self) -> None:
        check_every(self.every)
        if self.weight_decay is not None:
            check_least(self, weight_decay=0)

    def check(self, data: DataSet, module: nn.Module) -> None:
        """Raise ValueError if the parameters are not those of a linear model."""
        if not linear_names(layout_of(trained(module)), math.prod(data.train.shape)):
            raise InputError(NOT_LINEAR)

    def __call__(self, snapshot: Snapshot) -> Values:
        matrix, peers = snapshot.params.matrix.double(), snapshot.peers
        mean = peers.mean(matrix)
        squares = peers.joined(squared_distances(matrix, mean))
        if peers.rank:  # only the first worker has a history, and solves the problem
            return {}
        if snapshot.problem is None:
            raise KnobError("metrics", "got optimum for a snapshot without a run; expected it in a run's metrics")
        return self._columns(snapshot.step, [snapshot.problem], mean, squares[None])[0]

    def of_stack(self, stack: StackSnapshot) -> list[Values]:
        """Return the columns of each run."""
        params = stack.params.double()
        means = params.mean(dim=1, keepdim=True)
        return self._columns(stack.step, stack.problems, means[:, 0], squared_distances(params, means))

    def _columns(self, step: int, problems: Sequence[ConvexProblem], means: Tensor, squares: Tensor) -> list[Values]:
        """Return each run's columns, given its mean (runs, d) and its replicas' squared distances (runs, n) from it."""
        minima = [problem.minimum(self.weight_decay) for problem in problems]
        if step == 0 or self.every == 0:
            for ambiguity in filter(None, (minimum.ambiguity for minimum in minima)):
                nearest = "optimum measures the distance to the nearest minimizer"
                warnings.warn(f"metrics: {nearest}. It is not unique, because {ambiguity}", stacklevel=1)
        distances, suboptimalities = errors_at(minima, means)
        of_replicas = distances + squares.mean(dim=1)
        runs = zip(of_replicas.tolist(), distances.tolist(), suboptimalities, strict=True)
        return [dict(zip(OPTIMUM_COLUMNS, errors, strict=True)) for errors in runs]
