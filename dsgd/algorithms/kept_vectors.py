"""Give a custom algorithm its state back as its `init` has returned it: vectors as vectors, and tensors as tensors.

Checkpoints, workers and stacked runs know only tensors. So outside `advance` a vector is a matrix with a marked name.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from dsgd.ensemble.params import Params
from dsgd.ensemble.state import Memory, State, as_memory

MARK = " (vector)"


def marked(memory: Mapping[str, Any], vectors: Collection[str]) -> Memory:
    """Return an algorithm's memory as tensors, with the mark on the names of these vectors."""
    return {name + MARK if name in vectors else name: tensor for name, tensor in as_memory(memory).items()}


class KeptVectors:
    """Converts the states of one step between the two forms. `names` are those of the vectors."""

    def __init__(self, state: State) -> None:
        self.names = [name.removesuffix(MARK) for name in state.memory.get("algorithm", ()) if str(name).endswith(MARK)]

    def wrap(self, state: State) -> State:
        """Return a state as the algorithm sees it."""
        memory: dict[str, Any] = dict(state.memory["algorithm"])
        for name in self.names:
            if name + MARK in memory:
                memory[name] = state.params.like(memory.pop(name + MARK))
        return State(state.params, state.buffers, {**state.memory, "algorithm": memory})

    def unwrap(self, state: State) -> State:
        """Return a state as dsgd holds it."""
        memory = marked(state.memory["algorithm"], self.names)
        return State(state.params, state.buffers, {**state.memory, "algorithm": memory})

    def around(self, operation: Callable[..., tuple[State, Params]]) -> Callable[..., Any]:
        """Return a step's operation for states as the algorithm sees them."""

        def converted(state: State, *arguments: Any, **keywords: Any) -> tuple[State, Params]:
            after, vector = operation(self.unwrap(state), *arguments, **keywords)
            return self.wrap(after), vector

        return converted
