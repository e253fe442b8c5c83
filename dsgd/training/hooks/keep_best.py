"""Keep the replicas of the measurement at which a column was best.

Each worker keeps its own rows, beside the training state, so that no step sees them. They join the state as one more
memory wherever it is saved or handed over. So checkpoints, restarts and other numbers of workers need nothing more.
"""

from __future__ import annotations

import math
from dataclasses import replace
from numbers import Real
from typing import TYPE_CHECKING

from dsgd.ensemble.state import Memory, State, World
from dsgd.errors import bad_value
from dsgd.metrics import Values
from dsgd.result_columns import quantity_of
from dsgd.settings.best import Criterion, criterion_of
from dsgd.storage.snapshots import own_leaves
from dsgd.training.gathering import gathered
from dsgd.training.hooks.hook import Hook
from dsgd.training.results.result import Result

if TYPE_CHECKING:
    from torch import Tensor

OWNER = "best"  # of the memory in a saved state
PARAMS, MARK = "params", "step and score"


class KeepBest(Hook):
    """Keeps this worker's replicas of the best evaluation so far, the earliest of equal ones, for `keep_best`."""

    def prepare(self) -> None:
        self.criterion = criterion_of(self.run.keep_best)
        self._kept: Memory = {}  # parameters, buffers, and step and score (rows, 2) in float64

    def check_columns(self, row: Values) -> None:
        if self.criterion:
            check_column(self.criterion, row)

    def recorded(self, world: World, row: Values | None) -> None:
        """Keep the replicas if their evaluation is the best."""
        import torch

        if not self.criterion:
            return
        state, value = world.ensemble, (row or {}).get(self.criterion.column)
        own = self.criterion.better * float(value) if isinstance(value, Real) and math.isfinite(value) else -math.inf
        scores = state.params.matrix.new_full((state.params.rows,), own, dtype=torch.float64)
        score = float(gathered(self.simulation.communicator, scores).max())
        if score > (float(self._kept[MARK][0, 1]) if self._kept else -math.inf):
            self._kept = {}  # the old rows make room for the new ones
            mark: Tensor = scores.new_tensor([world.step, score]).repeat(len(scores), 1)
            tensors = {PARAMS: state.params.matrix, **state.buffers}
            self._kept = {MARK: mark} | {name: tensor.clone() for name, tensor in tensors.items()}

    def saved(self, world: World) -> World:
        """Return the state with the best replicas as a memory."""
        if not self._kept:
            return world
        return replace(world, ensemble=world.ensemble.remember(OWNER, self._kept))

    def resumed(self, world: World) -> World:
        """Continue with the best replicas of a saved state, or with none, and return the state without them."""
        memory = dict(world.ensemble.memory)
        self._kept = memory.pop(OWNER, {})
        return replace(world, ensemble=replace(world.ensemble, memory=memory))

    def finished(self, world: World, result: Result) -> Result:
        """Add the best step and its replicas, unless no evaluation had a finite value."""
        if not self._kept:
            return result
        buffers = {name: self._kept[name] for name in world.ensemble.buffers}
        best = State(world.ensemble.params.like(self._kept[PARAMS]), buffers)
        params = own_leaves(self.parameters_of(best) or {})
        return replace(result, best_step=int(self._kept[MARK][0, 0]), best_params=params)


def check_column(criterion: Criterion, row: Values, key: str = "keep_best") -> None:
    """Raise KnobError unless the first measurement has the column as a number, or as one that is not known yet."""
    column = criterion.column
    # An accuracy that is None has no labels, and stays so.
    unknown = [name for name, value in row.items() if value is None and quantity_of(name).unit != "share"]
    numbers = [name for name, value in row.items() if isinstance(value, Real) or name in unknown]
    if column in numbers:
        return
    remedies = {
        "validation": "a validation set, by dsgd.data.with_validation(data, 500) or the task validated",
        "own": "own_tests=true",
    }
    words = column.split("_")
    lacks = [remedy for word, remedy in remedies.items() if word in words and not any(word in name for name in row)]
    remedy = f"; it needs {' and '.join(lacks)}" if lacks else ""
    raise bad_value(key, column, f"a number that is measured from step 0 on: {', '.join(numbers) or 'none is'}{remedy}")
