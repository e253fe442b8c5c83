"""Let an optimizer step with other moments than its own: those that replicas have mixed, or that a twin borrows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.state import Memory, as_memory
from dsgd.errors import KnobError
from dsgd.optim.updates import checked_update

# `replace(first, second)` gets an optimizer's moments (rows, ...) by their names in its memory, once they hold the
# step's gradient. `second` are those that it divides by. It returns other values for some of them, and changes none.
Replace = Callable[[Memory, Memory], Memory]


@dataclass(frozen=True)
class Replacing:
    """An optimizer whose moments pass through `replace` between taking in the gradient and computing the update.

    `prefix` stands before the names of its memory, as that of a parameter group does.
    """

    optimizer: Any
    replace: Replace
    prefix: str = ""

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        """Return the update and the next memory. Raise KnobError if the optimizer has a state that it cannot share."""
        kind = type(self.optimizer)
        # A subclass with another `update` would be trained by the rule of its base.
        owner = next((base for base in kind.__mro__ if vars(base).keys() & {"update", "update_with"}), kind)
        if "update_with" in vars(owner):
            result = self.optimizer.update_with(grads, memory, p, lr, self._named)
            return checked_update(self.optimizer, result, p, "update_with")
        change, after = checked_update(self.optimizer, self.optimizer.update(grads, memory, p, lr), p)
        if after:
            wanted = "one of dsgd or torch, or one with the method update_with, to mix or borrow its state"
            raise KnobError("optimizer", f"got {kind.__name__}, which names no moments; expected {wanted}")
        return change, after

    def _named(self, first: Memory, second: Memory) -> Memory:
        named = ({self.prefix + name: moment for name, moment in as_memory(some).items()} for some in (first, second))
        return {name.removeprefix(self.prefix): moment for name, moment in self.replace(*named).items()}
