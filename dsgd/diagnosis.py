"""Tell from a run's evaluations that it failed to learn or that its replicas flew apart, and name the likely remedy.

Nothing here is stored, so every folder is judged by the same rules. The thresholds are empirical:
`python -m benchmarks.diagnosis` counts their false alarms and misses.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dsgd.result_columns import SUBOPTIMALITY, number_in, sample_of

Rows = Sequence[Mapping[str, Any]]

ROSE, STALLED, FLEW_APART = "loss rose", "loss stalled", "replicas flew apart"
INITIAL_LOSS = "initial_loss_not_finite"  # the event
LOSSES = ("train_loss_mean_model", "test_loss_mean_model", "perplexity_mean_model", SUBOPTIMALITY)
PERSONAL_LOSS = "own_test_loss_replicas_mean"
UNCHANGED = 0.01  # a loss within this fraction of its initial value has neither risen nor fallen
PATIENCE = 100  # the steps after which an unchanged loss counts as stalled
EXCESS = 0.2  # the fraction by which one loss must exceed another to count as clearly higher
LEAST_EXCESS = 0.04  # the same excess over the initial loss; near a loss of 0, ratios are noise
RUNAWAY = 10  # the growth of the consensus distance that counts as an explosion
EXPLOSION = 10  # the same for the loss


@dataclass(frozen=True)
class Symptom:
    """A sign of failed training: a short `name` for tables, the numbers that show it, and what to try."""

    name: str
    evidence: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.name}: {self.evidence}; {self.remedy}"


def diagnose(rows: Rows, config: Mapping[str, Any]) -> list[Symptom]:
    """Return the symptoms at the last evaluation. A diverged run has none, since it ends with an error.

    Args:
        rows: The evaluations, oldest first. A check is skipped if its columns are missing.
        config: The configuration, as far as it is known. It selects the remedy, and the checks that apply.
    """
    if not rows or "diverged" in rows[-1]:
        return []
    algorithm, attack = (_part_name(config.get(key)) for key in ("algorithm", "attack"))
    # With personal parameters nobody uses the averaged model, and the replicas are meant to differ.
    personal = bool(config.get("local_parameters"))
    losses = (PERSONAL_LOSS,) if personal else LOSSES
    curves = ((name, _curve(_on_first_examples(rows, name), name)) for name in losses if name in rows[0])
    column, loss = next(((name, curve) for name, curve in curves if 0 in curve and len(curve) > 1), ("", {}))
    if not loss:
        return []

    first, last = loss[0], loss[step := max(loss)]
    rose = last - first > UNCHANGED * abs(first)
    found, remedy = [], "try a lower lr"
    if attack not in (None, "none"):
        remedy = "try an aggregation rule that withstands the attack, or a lower lr"
    if not personal and (evidence := _runaway(rows, loss)):
        if algorithm == "consensus":  # if the loss rose, the learning rate may be too high for either order
            remedy = remedy.replace("try", f"try algorithm=adapt_then_combine{' and' if rose else ', or'}")
        found.append(Symptom(FLEW_APART, evidence, remedy))

    evidence = f"{column} went from {first:.4g} to {last:.4g} in {step} step{'s' * (step != 1)}"
    if rose:
        if column == LOSSES[1] and _curve(rows, LOSSES[0]).get(step, last) < (1 - EXCESS) * first:
            remedy = "the training loss is low, so try early_stopping against overfitting"
        found.insert(0, Symptom(ROSE, evidence, remedy))
    elif step >= PATIENCE and first - last < UNCHANGED * abs(first) and _should_improve(rows, config):
        found.insert(0, Symptom(STALLED, evidence, remedy if found else remedy.replace("a lower", "another")))
    return found


def _on_first_examples(rows: Rows, column: str) -> Rows:
    """Return the rows whose column has the examples of the first row. An estimate and an exact value differ anyway."""
    sample = sample_of(rows[0], column)
    return [row for row in rows if sample_of(row, column) == sample]


def _should_improve(rows: Rows, config: Mapping[str, Any]) -> bool:
    """Return False for a run that only gossips, and after a warm start, whose model may have converged."""
    only_gossips = {*_curve(rows, "lr").values()} == {0}
    return not only_gossips and _part_name(config.get("pretraining")) in (None, "scratch")


def loss_explosion(rows: Rows, factor: float = EXPLOSION, columns: Sequence[str] = LOSSES) -> str:
    """Return the evidence that the last finite loss is far above the first; else ""."""
    for column in columns:
        losses = [*_curve(rows, column).values()]
        if losses and losses[-1] > factor * max(abs(losses[0]), 1):
            return f"{column} grew from {losses[0]:.3g} to {losses[-1]:.3g}"
    return ""


def initial_loss_warning(row: Mapping[str, Any]) -> str:
    """Return a warning if a loss of the evaluation at step 0 is not finite; else ""."""
    for column in ("train_loss_mean_model", "validation_loss_mean_model", "test_loss_mean_model"):
        if isinstance(loss := row.get(column), float) and not math.isfinite(loss):
            return f"warning: {column} is {loss} before the first step; check the data, the model and the loss"
    return ""


def _runaway(rows: Rows, loss: Mapping[int, float]) -> str:
    """Return the evidence that the replicas have flown apart while the loss has risen; else ""."""
    distance, last = _curve(rows, "consensus_distance"), max(loss)
    close = [step for step in loss if 0 < RUNAWAY * distance.get(step, 0) <= distance.get(last, 0)]
    best = min(close, key=loss.__getitem__, default=last)
    if loss[last] - loss[best] <= max(EXCESS * abs(loss[best]), LEAST_EXCESS * abs(loss[0])):
        return ""
    return f"consensus_distance grew from {distance[best]:.3g} to {distance[last]:.3g} since step {best}"


def _curve(rows: Rows, column: str) -> dict[int, float]:
    measured = (row for row in rows if column in row and "step" in row)
    return {row["step"]: value for row in measured if (value := number_in(row[column])) is not None}


def _part_name(part: object) -> object:
    return part.get("name") if isinstance(part, Mapping) else part


def diagnose_folder(rows: Rows, folder: Path | None) -> list[Symptom]:
    """Diagnose a run by the configuration in its folder. Parsing is slow, so that of a healthy run is not read."""
    found = diagnose(rows, {})
    if folder and (found or _curve(rows, PERSONAL_LOSS)):
        return diagnose(rows, _config_in(folder))
    return found


def _config_in(folder: Path) -> Mapping[str, Any]:
    from dsgd.storage.run_folder import read_config  # training needs no YAML

    with suppress(OSError, ValueError):  # the folder may be gone
        return read_config(folder)
    return {}


def count_symptoms(runs: Iterable[Sequence[Symptom]]) -> list[str]:
    """Return a sentence for each symptom and remedy, with the number of runs that have it."""
    runs = list(runs)
    counts = Counter((one.name, one.remedy) for symptoms in runs for one in symptoms)
    return [f"{name} in {count} of {len(runs)} runs; {remedy}" for (name, remedy), count in counts.items()]
