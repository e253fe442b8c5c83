"""Tell an optimizer which of its arguments nobody reads again, so that it can write its results over them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import is_large, new_matrix

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Spare:
    """The arguments of an optimizer's `update` that it may overwrite. The parameters are never among them.

    Args:
        grads: The gradients, which may take the update, but no new memory.
        memory: The tensors of its memory, which then take their next values.
    """

    grads: bool = False
    memory: bool = False


NOTHING = Spare()


def room(matrix: Tensor, spare: bool) -> Tensor:
    """Return the matrix (rows, d) itself if it is spare, else an uninitialised one like it."""
    if spare:
        return matrix
    return new_matrix(len(matrix), matrix) if is_large(matrix) else matrix.new_empty(matrix.shape)


def takes_spare(optimizer: object) -> bool:
    """True if the last class that defines the optimizer's `init` or `update` declares `in_place`.

    It is a promise about both, so neither a subclass with another one nor a wrapper inherits it: a user's `init` may
    return one tensor twice, or the parameters.
    """
    owner = next((vars(base) for base in type(optimizer).__mro__ if vars(base).keys() & {"init", "update"}), None)
    return owner is not None and owner.get("in_place") is True
