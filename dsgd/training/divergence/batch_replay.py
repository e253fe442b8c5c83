"""Pass one replica's mini-batch through the module in plain PyTorch, and say what is not finite first."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

import numpy as np

from dsgd.checks.failing_examples import failing_alone
from dsgd.ensemble.kernels.criteria import AdaptedLoss
from dsgd.ensemble.objective import Batch, Objective, Tilted
from dsgd.ensemble.params import Params
from dsgd.learning_task.batch_loss import BatchLoss
from dsgd.training.divergence.origins import Origins

MOST_EXAMPLES = 5  # that a message lists


@dataclass(frozen=True)
class BatchReplay:
    """A replica's mini-batch, and the parameters (1, d) at which its gradient was taken."""

    batch: Batch
    params: Params

    @classmethod
    def of(cls, objective: Objective, params: Params, row: int) -> BatchReplay:
        """Return one row of a step, with its buffers and random numbers."""
        batch = objective.inner if isinstance(objective, Tilted) else objective
        assert isinstance(batch, Batch)
        during = batch.network.during
        if during:
            buffers = None if during.buffers is None else during.buffers[[row]]
            during = replace(during, rows=[during.rows[row]], buffers=buffers, whole=False)
        network = replace(batch.network, way="plain", during=during, criterion=_without_vmap(batch.network.criterion))
        x, y = (batch.x, batch.y) if batch.shared else (batch.x[row], batch.y[row])
        return cls(Batch(network, x, y, shared=True), params.like(params.matrix[[row]]))

    def fails(self) -> bool:
        """True if the loss or its gradient is not finite."""
        loss, grads = self.batch.loss_and_grad(self.params)
        return not (loss.isfinite().all() and grads.matrix.isfinite().all())

    def cause(self) -> str:
        """Say what is not finite first in a batch that fails, and which operation makes it."""
        with Origins() as origins:
            loss, _ = self.batch.loss_and_grad(self.params)
        origin = origins.forward
        if not self.batch.x.isfinite().all():
            return "the input is not finite"
        if not self.batch.y.isfinite().all():
            return "the label is not finite"
        if loss.isfinite().all():
            stage, origin = "the loss is finite, but its gradient is not", origins.backward
        elif self.batch.logits(self.params).isfinite().all():
            stage = "the model's output is finite, but the loss is not"
        else:
            stage = "the input is finite, but the model's output is not"
        return f"{stage}, from {origin}" if origin else stage

    def examples(self, indices: np.ndarray) -> str:
        """Say which examples fail on their own. `indices` (B,) are their numbers in the user's data."""
        places = np.unique(indices, return_index=True)[1]
        failing = list(islice(failing_alone(places, self._fails_on), MOST_EXAMPLES + 1))
        if not failing:
            return "no example was found that causes it alone"
        if len(failing) == 1:
            return f"training example {indices[failing[0]]} causes it"
        listed = ", ".join(map(str, indices[failing[:MOST_EXAMPLES]]))
        if failing == places[: MOST_EXAMPLES + 1].tolist():  # also if the model needs examples that differ
            return "no single example stands out"
        return f"training examples {listed}{' and more' * (len(failing) > MOST_EXAMPLES)} cause it"

    def _fails_on(self, places: np.ndarray) -> bool:
        """True if the examples at these places of the mini-batch fail without the others."""
        chosen = np.resize(places, max(2, len(places))).tolist()  # batch normalization needs two
        batch = replace(self.batch, x=self.batch.x[chosen], y=self.batch.y[chosen])
        return BatchReplay(batch, self.params).fails()


def _without_vmap(loss: Any) -> Any:
    """Return a loss that gets ordinary tensors, whose values `Origins` can read."""
    if isinstance(loss, AdaptedLoss):
        return replace(loss, loss=_without_vmap(loss.loss))
    return replace(loss, vectorized=False) if isinstance(loss, BatchLoss) else loss
