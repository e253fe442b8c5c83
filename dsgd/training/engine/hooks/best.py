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
from dsgd.gossip import Communicator
from dsgd.metrics import Values
from dsgd.quantities import quantity_of
from dsgd.training.engine.gathering import gathered
from dsgd.training.settings.best import Criterion

if TYPE_CHECKING:
    from torch import Tensor

OWNER = "best"  # of the memory in a saved state
PARAMS, MARK = "params", "step and score"


class BestSoFar:
    """This worker's replicas at the best measurement so far, the earliest of equal ones; none without `criterion`."""

    def __init__(self, criterion: Criterion | None, communicator: Communicator) -> None:
        self.criterion, self.communicator = criterion, communicator
        self._kept: Memory = {}  # parameters, buffers, and step and score (rows, 2) in float64

    def consider(self, world: World, row: Values | None) -> None:
        """Keep the replicas if their measurement is the best. All workers call it; only the first has the `row`."""
        import torch

        if not self.criterion:
            return
        state, value = world.ensemble, (row or {}).get(self.criterion.column)
        own = self.criterion.better * float(value) if isinstance(value, Real) and math.isfinite(value) else -math.inf
        scores = state.params.matrix.new_full((state.params.rows,), own, dtype=torch.float64)
        score = float(gathered(self.communicator, scores).max())
        if score > (float(self._kept[MARK][0, 1]) if self._kept else -math.inf):
            self._kept = {}  # the old rows make room for the new ones
            mark: Tensor = scores.new_tensor([world.step, score]).repeat(len(scores), 1)
            tensors = {PARAMS: state.params.matrix, **state.buffers}
            self._kept = {MARK: mark} | {name: tensor.clone() for name, tensor in tensors.items()}

    def found(self, like: State) -> tuple[int, State] | None:
        """Return the best step and its replicas; None if no measurement had a finite value."""
        if not self._kept:
            return None
        buffers = {name: self._kept[name] for name in like.buffers}
        return int(self._kept[MARK][0, 0]), State(like.params.like(self._kept[PARAMS]), buffers)

    def added_to(self, state: State) -> State:
        """Return the state with the best replicas as a memory, to be saved."""
        return state.remember(OWNER, self._kept) if self._kept else state

    def taken_from(self, state: State) -> State:
        """Continue with the best replicas of a saved state, or with none, and return the state without them."""
        self._kept = state.memory.get(OWNER, {})
        return replace(state, memory={owner: memory for owner, memory in state.memory.items() if owner != OWNER})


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
