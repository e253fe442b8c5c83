"""Check what an optimizer returns, and give it the form that a step works with."""

from __future__ import annotations

from collections.abc import Mapping

from dsgd.ensemble.contracts import bad_return, is_vector_like
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.state import Memory, as_memory


def checked_update(optimizer: object, result: object, p: Params, method: str = "update") -> tuple[Scaled, Memory]:
    """Return the update and the memory in the `result` of an optimizer's method. Raise KnobError if it has others."""
    match result:
        case (Params() as change, dict() | Mapping() | None as memory) if is_vector_like(change, p):
            return change if isinstance(change, Scaled) else Scaled(change, 1.0), as_memory(memory)
    wanted = f"a vector {p.shape} and a dict, as in `return -lr * grads, memory`"
    raise bad_return("optimizer", optimizer, method, result, wanted)
