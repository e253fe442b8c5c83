"""The rule of the light evaluation: it passes about as many examples as training has passed since the previous one.

A forward pass costs a third of a training pass. The rule reads only sizes, so results repeat.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

from dsgd.errors import bad_value
from dsgd.result_columns import splits_of

LEAST_EXAMPLES = 768  # of an allowance; they give a sample of 256 test examples
HELD_OUT_SHARE = 2 / 3  # for the test and validation sets; the rest is for training examples
CHEAP = 10**9  # multiplications of a full evaluation, which then takes hundredths of a second


@dataclass(frozen=True)
class Allowance:
    """The sizes that limit a run's light evaluations.

    Args:
        examples_per_step: The training examples of all replicas in one step.
        measure_every: The run's steps between two evaluations.
        multiplications: Those of one example's pass through one model.
        exact: The columns that decide something, and are therefore never estimates.
    """

    examples_per_step: int
    measure_every: int
    multiplications: int
    exact: tuple[str, ...] = ()

    def examples(self, every: int | None, in_full: int) -> float:
        """Return the examples that a metric may pass through models, given those of its full evaluation."""
        if in_full * self.multiplications <= CHEAP:
            return math.inf
        return max(LEAST_EXAMPLES, (every or self.measure_every) * self.examples_per_step)


def check_exact(columns: Iterable[str]) -> None:
    for column in columns:
        if not splits_of(column):
            raise bad_value("exact", column, "full names of this metric's columns, such as test_loss_mean_model")


def needs_whole(split: str, columns: Iterable[str]) -> bool:
    """Return True if these columns are exact only if the averaged model and the twins take all of a split."""
    return any(split in splits_of(column) for column in columns)


def needs_each_replica(split: str, columns: Iterable[str]) -> bool:
    """Return True if these columns are exact only if each replica takes all of a split."""
    return needs_whole(split, (column for column in columns if "replica" in column and "own_" not in column))


def steps_for_whole_test(test_size: int, examples_per_step: int) -> int:
    """Return the interval whose allowance passes the test set through the averaged model, and once more in shares."""
    return math.ceil(2 * test_size / HELD_OUT_SHARE / examples_per_step)
