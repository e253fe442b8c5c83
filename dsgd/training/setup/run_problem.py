"""Read from a run's settings which function it minimizes, for the metric `optimum`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dsgd.checks.row_weights import counts_by_shard_size
from dsgd.data_arrays.examples import InputTraits
from dsgd.declarations import declared
from dsgd.metrics.numerics.convex_problem import ConvexProblem
from dsgd.optim.optimizers import AdamW, Lamb, Sgd
from dsgd.optim.torch_optim import sgd_options
from dsgd.stepping import modifiers

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.objective import Network
    from dsgd.metrics import Split
    from dsgd.training.run import Run


def problem_of(run: Run, network: Network, train: Split, shards: Sequence[Tensor] | None) -> ConvexProblem:
    """Return the problem of a run, given the shards of all nodes. It is checked and solved only when it is measured."""
    if shards is not None:
        attackers = {*modifiers.excluded(run)}
        shards = [shard for node, shard in enumerate(shards) if node not in attackers]
    decays_bias = run.optimizer_traits.decay == "all"
    return ConvexProblem(
        network, train.x, train.y, shards, _weight_decay(run), decays_bias, _obstacle(run), counts_by_shard_size(run)
    )


def _weight_decay(run: Run) -> float | None:
    """Return the factor of |w|^2 / 2 that the optimizer adds to the loss. Decoupled weight decay adds no such term."""
    optimizer = run.optimizer
    if type(optimizer) is Sgd:
        return optimizer.weight_decay
    if isinstance(optimizer, AdamW | Lamb) and not optimizer.weight_decay:
        return 0.0
    options = sgd_options(optimizer)
    return None if options is None else options.get("weight_decay", 0.0)


def _obstacle(run: Run) -> str:
    """Name the setting by which the nodes do not minimize the mean loss of fixed examples; else return ""."""
    inputs = declared(InputTraits, run.task.data.load().train.x)
    if run.augment:
        return "data augmentation"
    if inputs.drawn or inputs.softens or inputs.weights is not None:
        return "data that are drawn anew in each step (lazy=False in from_torch keeps one draw)"
    return "local_parameters" if run.local_parameters else ""
