"""Compare D-SGD with its centralized twin seed by seed: which generalises better, and which ends flatter."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from statistics import fmean

from dsgd.diagnosis import UNCHANGED
from dsgd.statistics import FEW_SEEDS, Interval
from dsgd.study.equivalence.findings import (
    DSGD,
    LEAST_CHANGE,
    MOST,
    NOTHING,
    SOME,
    Arm,
    change_of,
    interval,
    paired_interval,
    seed_values,
    value_of,
)
from dsgd.study.equivalence.plan import CENTRALIZED
from dsgd.study.equivalence.power import Region, seeds_to_decide

ACCURACY_MARGIN = 0.01  # two models are about equally accurate within it
LOSS_MARGIN = 0.02  # the same for test losses, as a fraction of the centralized twin's
SHARPNESS_MARGIN = 1.1  # and for the ratio of their sharpness
SAME = 1e-4  # a smaller relative difference between two test losses is rounding
CLEAR_PROGRESS = 0.1  # the fraction of its initial loss that a model has lost if it has clearly trained
LEAST_PROGRESS = 0.25  # a model has failed if its loss fell by less than this fraction of such a model's fall
CENTRALIZED_FAILED, DSGD_FAILED, BOTH_FAILED = "centralized failed", "D-SGD failed", "both failed"
RATIO = f"sharpness_ratio_{DSGD}"


def compared(arm: Arm) -> Arm:
    """Return the arm with its `generalisation`, `flatness` and `seeds_needed`."""
    if not arm.seeds:
        return replace(arm, generalisation="diverged")
    if _is_centralized(arm):
        return replace(arm, generalisation="equal", flatness="equal")
    arm = replace(arm, generalisation=_generalisation(arm), flatness=_flatness(arm))
    if arm.generalisation == BOTH_FAILED:  # more seeds would not train either
        return arm
    trained = arm.seeds + len(arm.diverged)
    needed = {name: seeds_to_decide(values, regions, trained) for name, values, regions in _open_questions(arm)}
    return replace(arm, seeds_needed=needed)


def has_accuracy(arm: Arm) -> bool:
    """False for a task without classes."""
    return value_of(arm, "accuracy_difference").n > 0


def by_test_loss(arm: Arm) -> str:
    """Return "better", "worse", "equal" or "unclear", by the paired difference of the final test losses."""
    return _outcome(*_loss_gains(arm))


def failures(arm: Arm) -> dict[int, str]:
    """Return the seeds in which D-SGD, its centralized twin or both failed to train. Runs without curves have none."""
    found = {}
    for seed, values in arm.by_seed.items():
        curves = arm.course_by_seed[seed]
        initial = curves.get(f"curve_loss_{DSGD}", {}).get(0)
        own, centralized = (_least_final_loss(values, curves, model) for model in (DSGD, CENTRALIZED))
        if not initial or own is None or centralized is None:
            continue
        own_fall = (initial - own) / abs(initial)
        centralized_fall = (initial - centralized) / abs(initial)
        if max(own_fall, centralized_fall) < UNCHANGED:
            found[seed] = BOTH_FAILED
        elif own_fall > CLEAR_PROGRESS and centralized_fall < LEAST_PROGRESS * own_fall:
            found[seed] = CENTRALIZED_FAILED
        elif centralized_fall > CLEAR_PROGRESS and own_fall < LEAST_PROGRESS * centralized_fall:
            found[seed] = DSGD_FAILED
    return found


def _least_final_loss(
    values: Mapping[str, float | None], curves: Mapping[str, Mapping[int, float | None]], model: str
) -> float | None:
    """Return the lower of the final training and test loss: overfitting raises one, and noisy labels the other."""
    curve = curves.get(f"curve_loss_{model}", {})
    losses = values[f"train_loss_{model}"], curve.get(max(curve, default=0))
    return min((loss for loss in losses if loss is not None), default=None)


def is_heterogeneous(arm: Arm) -> bool:
    """True if the heterogeneity term is the longest of the three, and longer than SAM's beyond doubt."""
    pairs = zip(seed_values(arm, "heterogeneity_term"), seed_values(arm, "sam_term"), strict=True)
    # Their sum divides, since both lengths are large in a seed where the two terms cancel.
    excess = interval((own - sam) / (own + sam) for own, sam in pairs if own and sam is not None)
    own, remainder = (value_of(arm, name).estimate or 0.0 for name in ("heterogeneity_term", "remainder_term"))
    return (excess.lo or 0.0) > 0 and own > remainder


def _is_centralized(arm: Arm) -> bool:
    """True if theory and measurement agree that D-SGD is centralized training here. One seed can show that."""
    if arm.conclusion != NOTHING:
        return False
    limit = SAME * abs(value_of(arm, f"test_loss_{CENTRALIZED}").estimate or 0.0)
    return all(abs(difference) <= limit for difference in _known(arm, "loss_difference"))


def _generalisation(arm: Arm) -> str:
    failed = [*failures(arm).values()]
    if failed.count(BOTH_FAILED) > arm.seeds / 2:
        return BOTH_FAILED
    gains, margin = _gains(arm)
    outcome = _outcome(gains, margin)
    # A failure explains only a difference against the model that has failed.
    failure = CENTRALIZED_FAILED if sum(gains) > 0 else DSGD_FAILED
    if outcome in ("better", "worse") and failure in failed:
        return failure
    if outcome == "unclear" and failed.count(failure) > arm.seeds / 2:
        return failure
    return outcome


def _gains(arm: Arm) -> tuple[list[float], float]:
    """Return by how much D-SGD generalises better in each seed, and the margin within which that counts as equal."""
    if has_accuracy(arm):
        return _known(arm, "accuracy_difference"), ACCURACY_MARGIN
    return _loss_gains(arm)


def _loss_gains(arm: Arm) -> tuple[list[float], float]:
    margin = LOSS_MARGIN * abs(value_of(arm, f"test_loss_{CENTRALIZED}").estimate or 0.0)
    return [-difference for difference in _known(arm, "loss_difference")], margin


def _outcome(gains: Sequence[float], margin: float) -> str:
    found = paired_interval(gains)
    if found.lo is None or found.hi is None:
        return "unclear"
    # Accuracies are counts, so a few seeds often tie by chance. Their interval then has no width.
    if found.n < FEW_SEEDS and math.isclose(found.lo, found.hi, abs_tol=1e-4 * margin):
        return "unclear"
    if -margin <= found.lo and found.hi <= margin:
        return "equal"
    if found.lo > 0:
        return "better"
    return "worse" if found.hi < 0 else "unclear"


def _flatness(arm: Arm) -> str:
    ratio = value_of(arm, RATIO)
    if not ratio.n:
        return "unknown"
    if change := change_of(ratio):
        return "flatter" if change < 0 else "sharper"
    return "equal" if _is_within(ratio, 1 / SHARPNESS_MARGIN, SHARPNESS_MARGIN) else "unclear"


def _is_within(found: Interval, low: float, high: float) -> bool:
    return found.lo is not None and found.hi is not None and low <= found.lo and found.hi <= high


def _open_questions(arm: Arm) -> Iterator[tuple[str, list[float], list[Region]]]:
    """Yield what seeds can decide, with each seed's number and the regions in which an interval would decide it."""
    if arm.generalisation == "unclear":
        gains, margin = _gains(arm)
        yield "generalisation", gains, [(-math.inf, 0.0), (0.0, math.inf), (-margin, margin)]
    if arm.flatness == "unclear":
        least, margin = math.log(LEAST_CHANGE), math.log(SHARPNESS_MARGIN)
        changes = [math.log(ratio) for ratio in _known(arm, RATIO)]
        yield "flatness", changes, [(-math.inf, -least), (least, math.inf), (-margin, margin)]
    if "share" in arm.missing or is_heterogeneous(arm):
        return
    if arm.conclusion == "unclear":
        yield "SAM", _known(arm, "share"), [(SOME, math.inf), (-math.inf, MOST)]
    elif arm.conclusion == "at least in the gradient" and arm.flatness in ("flatter", "sharper"):
        most = 1 - SOME
        yield "SAM", _missed_changes(arm), [(-most, most), (most, math.inf), (-math.inf, -most)]


def _missed_changes(arm: Arm) -> list[float]:
    """Return for each seed the fraction of D-SGD's mean change in log sharpness that the SAM twin misses."""
    change = fmean(map(math.log, _known(arm, RATIO)))
    pairs = zip(seed_values(arm, RATIO), seed_values(arm, f"sharpness_ratio_{arm.twins[1]}"), strict=True)
    return [math.log(own / sam) / change for own, sam in pairs if own and sam]


def _known(arm: Arm, name: str) -> list[float]:
    return [value for value in seed_values(arm, name) if value is not None]
