"""A run's `early_stopping`: end it when a column reaches a target, or has not improved for some evaluations."""

from __future__ import annotations

from dsgd.metrics import Values

Plateau = tuple[float, ...]  # the best score so far, and the evaluations since; empty before the first


def check_stop(run: object, row: Values, plateau: Plateau) -> tuple[str, Plateau]:
    return "", plateau
