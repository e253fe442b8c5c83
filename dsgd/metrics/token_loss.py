"""The test loss and perplexity of a language model, from one pass over a limited number of tokens."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, ClassVar

from dsgd.declarations import FIRST_VALUE
from dsgd.errors import InputError
from dsgd.metrics.accuracy import evaluate, loss_and_perplexity
from dsgd.metrics.allowance import check_exact, needs_each_replica, needs_whole
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.result_columns import SAMPLE

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet

LIGHT_TOKENS = 2**17


def light_windows(context: int) -> int:
    """Return the most windows of a split that a light evaluation reads."""
    return max(1, LIGHT_TOKENS // context)


@dataclass(frozen=True)
class TokenLoss:
    """Test loss and perplexity of a language model. Runs on a text file have it in place of accuracy.

    The columns are `test_loss_WHOSE` and `perplexity_WHOSE`, where WHOSE is mean_model or replicas_mean, and
    `test_loss_replicas_worst` and `replica_test_losses`. Columns of a twin start with its name. A validation set adds
    `validation_loss_mean_model`. Before the end, a light evaluation leaves out the replicas, and reads at most 131,072
    tokens of a split; `SPLIT_examples` then counts their windows.

    The test loss is the run's loss. The perplexity is exp of the plain cross-entropy per token. If a model returns its
    own loss without the logits of all positions, it is exp of that loss.

    - `every`: steps between evaluations (0: only at the end; None: the run's `measure_every`)
    - `replicas`: False to leave out the replicas
    - `exact`: the columns that a light evaluation must not estimate, such as `test_loss_mean_model`
    """

    by_workers: ClassVar[bool] = True

    every: int | None = None
    replicas: bool = True
    exact: tuple[str, ...] = field(default=(), kw_only=True, metadata={FIRST_VALUE: ()})

    def __post_init__(self) -> None:
        check_every(self.every)
        check_exact(self.exact)

    def check(self, data: DataSet, module: nn.Module) -> None:
        """Raise InputError unless the task has a class at each position."""
        if data.targets != "positions":
            raise InputError("got a task without a label for each token; expected the metric accuracy or perplexity")

    def __call__(self, snapshot: Snapshot) -> Values:
        judged, peers = snapshot.judged(), snapshot.peers
        values: Values = {}
        test = _evaluated_windows(snapshot, "test", snapshot.test)
        if len(test.y) < len(snapshot.test.y):
            values[SAMPLE.format("test")] = len(test.y)
        models = {"{}_mean_model": judged.mean}
        for name, twin in judged.twins.items():
            # On GPUs the workers' copies of a twin may drift apart. They share the examples, so all take the first's.
            models[f"{name}_{{}}"] = twin.like(peers.common(twin.matrix))

        for column, params in models.items():
            values |= _columns(column, *loss_and_perplexity(judged.network, params, test, peers))
        if snapshot.validation is not None:
            validation = _evaluated_windows(snapshot, "validation", snapshot.validation)
            if len(validation.y) < len(snapshot.validation.y):
                values[SAMPLE.format("validation")] = len(validation.y)
            values["validation_loss_mean_model"] = float(evaluate(judged.network, judged.mean, validation, peers)[0])
        limit = None if snapshot.last else snapshot.allowance
        if self.replicas and (limit is None or needs_each_replica("test", limit.exact)):
            losses, perplexities = map(peers.joined, loss_and_perplexity(judged.network, judged.replicas, test))
            values |= _columns("{}_replicas_mean", losses, perplexities)
            values |= {"test_loss_replicas_worst": float(losses.max()), "replica_test_losses": losses.tolist()}
        return values


def _evaluated_windows(snapshot: Snapshot, name: str, split: Split) -> Split:
    if snapshot.last or snapshot.allowance is None or needs_whole(name, snapshot.allowance.exact):
        return split
    return split.sample(light_windows(math.prod(split.y.shape[1:])))


def _columns(column: str, losses: Tensor, perplexities: Tensor) -> Values:
    """Return the mean loss and the mean perplexity of some models, given those (models,) of each."""
    return {column.format("test_loss"): float(losses.mean()), column.format("perplexity"): float(perplexities.mean())}
