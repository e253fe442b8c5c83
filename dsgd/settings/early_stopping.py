"""A run's `early_stopping`: end it when a column reaches a target, or has not improved for some evaluations."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from numbers import Integral, Real

from dsgd.errors import bad_value
from dsgd.settings.best import Criterion, criterion_of

Plateau = tuple[float, ...]  # the best score so far, and the evaluations since; empty before the first


@dataclass(frozen=True)
class EarlyStopping:
    """End a run when a column stops improving or reaches a target, whichever comes first.

    Args:
        monitor: The column. Write max:COLUMN or min:COLUMN if the name does not tell the direction.
        patience: Stop after this many evaluations in a row without improvement. Step 0 gives the first value.
        min_delta: A value is an improvement if it beats the last improvement by more than this.
        target: Stop at the first evaluation after step 0 whose value is at least this good.
    """

    monitor: str = "validation_loss_mean_model"
    patience: int | None = None
    min_delta: float = 0.0
    target: float | None = None

    def __post_init__(self) -> None:
        if not criterion_of(self.monitor, "monitor"):
            raise bad_value("monitor", self.monitor, "the name of a column")
        if self.patience is None and self.target is None:
            raise bad_value("patience", None, "a number of evaluations, or a target")
        if self.patience is not None and not (isinstance(self.patience, Integral) and self.patience >= 1):
            raise bad_value("patience", self.patience, "a whole number of at least 1")
        if not (isinstance(self.min_delta, Real) and 0 <= self.min_delta < math.inf):
            raise bad_value("min_delta", self.min_delta, "at least 0")
        if self.target is not None and not (isinstance(self.target, Real) and math.isfinite(self.target)):
            raise bad_value("target", self.target, "a finite number")
        # A run's key spells these numbers, so 1 and numpy's 1.0 must become what a configuration gives.
        for name, kind in (("patience", int), ("min_delta", float), ("target", float)):
            if (number := getattr(self, name)) is not None:
                object.__setattr__(self, name, kind(number))

    @property
    def criterion(self) -> Criterion:
        """Return the monitored column and its direction."""
        found = criterion_of(self.monitor)
        assert found
        return found

    def check(self, row: Mapping[str, object], plateau: Plateau) -> tuple[str, Plateau]:
        """Return the reason to stop at this evaluation, empty if there is none, and the plateau after it."""
        column, better = self.criterion
        if not isinstance(value := row.get(column), Real):
            return "", plateau
        score = better * float(value)
        if math.isfinite(score):  # NaN and infinity are no improvement, and a checkpoint's JSON cannot hold them
            if row["step"] and self.target is not None and score >= better * self.target:
                return f"{column} reached the target {self.target:g}", plateau
            if not plateau or score > plateau[0] + self.min_delta:
                return "", (score, 0)
        if not plateau or self.patience is None:
            return "", plateau
        waited = plateau[1] + 1
        reason = f"{column} has not improved for {waited} evaluation{'s' * (waited > 1)}"
        return reason if waited >= self.patience else "", (plateau[0], waited)
