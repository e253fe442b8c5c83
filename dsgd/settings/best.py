"""Read a run's `keep_best`: the column by which the best model is chosen, and its direction."""

from __future__ import annotations

from typing import NamedTuple

from dsgd.errors import bad_value
from dsgd.result_columns import HIGHER, LOWER, quantity_of

DIRECTIONS = {"max": HIGHER, "min": LOWER}


class Criterion(NamedTuple):
    """A `column`, and its direction: `better` is 1 if higher values are, else -1."""

    column: str
    better: int


def criterion_of(given: object, key: str = "keep_best") -> Criterion | None:
    """Return the criterion of COLUMN, max:COLUMN or min:COLUMN; None for "". Raise KnobError without a direction."""
    if not isinstance(given, str):
        raise bad_value(key, given, "the name of a column, such as validation_loss_mean_model")
    if not given:
        return None
    word, _, column = given.partition(":")
    if word in DIRECTIONS and column:
        return Criterion(column, DIRECTIONS[word])
    if better := quantity_of(given).better:
        return Criterion(given, better)
    wanted = f"max:{given} or min:{given}, since the name does not tell which values are better"
    raise bad_value(key, given, wanted)
