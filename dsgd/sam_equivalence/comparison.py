"""Judge D-SGD against centralized training: its test result, its sharpness, and what more seeds could decide."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from statistics import fmean

from dsgd.sam_equivalence.final_models import UNSEEN, is_untrained, reference_of, untrained_seeds
from dsgd.sam_equivalence.findings import (
    DSGD,
    FAIR_TWIN,
    LEAST_CHANGE,
    NOTHING,
    SAME_RATE,
    Arm,
    change_of,
    excludes,
    interval,
    paired_interval,
    seed_values,
    value_of,
)
from dsgd.sam_equivalence.power import MOST_SEEDS, Region, chance_to_decide, seeds_to_decide
from dsgd.statistics import FEW_SEEDS, Interval

ACCURACY_MARGIN = 0.01  # two models are about equally accurate within it
LOSS_MARGIN = 0.02  # the same for test losses, as a fraction of the centralized model's
SHARPNESS_MARGIN = 1.1  # and for the ratio of their sharpness
BETTER = {"accuracy": 1, "loss": -1}  # the sign of a difference that favours D-SGD
SAME = 1e-4  # a smaller relative difference between two test losses is rounding
FAR_BEHIND = 0.1  # in accuracy, behind a rival at another learning rate
CENTRALIZED_FAILED, DSGD_FAILED, BOTH_FAILED = "centralized failed", "D-SGD failed", "both failed"
FAILURES = (CENTRALIZED_FAILED, DSGD_FAILED, BOTH_FAILED)
RATIO = f"compared_ratio_{DSGD}"
TWIN_RATIO = f"sharpness_ratio_vs_{FAIR_TWIN}"  # the difference that the theorem is about
SHARE = "compared_sharpness_share"
MATCHES, OVERSHOOTS, FALLS_SHORT, DIFFERS = "matches", "overshoots", "falls short", "differs"
TWIN_FAILED, NO_DIFFERENCE = "failed", "no difference"
MISSES = (OVERSHOOTS, FALLS_SHORT, DIFFERS, TWIN_FAILED)
MATCHING = 2.0  # the SAM twin matches D-SGD's change in log sharpness if the interval lies within this factor of it
CLEARLY_OFF = 1.25  # unless the whole interval is off by more than this factor,
FAR_OFF = 1.5  # or it excludes D-SGD's change, and the estimate is off by more than this one
MOST_APART = 0.25  # of the seeds, in which a twin that matches may fail while D-SGD trains, or the reverse
Question = tuple[str, list[float], list[Region]]  # its name, each seed's number, and where an interval would decide it


def _open_share(arm: Arm) -> Iterator[Question]:
    if arm.conclusion == "unclear" and arm.flatness != "unknown" and change_of(value_of(arm, TWIN_RATIO)):
        matching = 1 - MATCHING, 1 - 1 / MATCHING
        yield "SAM", missed_changes(arm), [matching, (-math.inf, 0.0), (0.0, math.inf)]


def _conclusion(arm: Arm) -> str:
    """Compare the SAM twin's change of sharpness with D-SGD's."""
    if arm.conclusion == NOTHING:
        return NOTHING
    own, twin = (_lost_seeds(arm, model) for model in (DSGD, arm.twins[1]))
    both = len({*arm.failed.get(DSGD, ())} & {*arm.failed.get(arm.twins[1], ())})
    apart = max(own, twin) - both  # the seeds in which only one of them has trained
    seeds = arm.seeds + len(arm.diverged)
    if apart > seeds / 2:
        return TWIN_FAILED
    share, ratio = value_of(arm, SHARE), value_of(arm, TWIN_RATIO)
    if not _is_representative(arm, ratio):
        return "unclear"
    is_opposite = change_of(ratio) and share.hi is not None and share.hi < 0
    if change_of(ratio) and not is_opposite:
        is_beyond = is_within(share, CLEARLY_OFF, math.inf) or is_within(share, -math.inf, 1 / CLEARLY_OFF)
        if is_beyond or _is_off(share, FAR_OFF):
            return OVERSHOOTS if (share.estimate or 0.0) > 1 else FALLS_SHORT
        if is_within(share, 1 / MATCHING, MATCHING):
            return MATCHES if apart <= MOST_APART * seeds else "unclear"
    if is_opposite or _is_off(value_of(arm, f"sharpness_ratio_vs_{arm.twins[1]}"), SHARPNESS_MARGIN):
        return DIFFERS
    return NO_DIFFERENCE if ratio.lo is not None and not change_of(ratio) else "unclear"


def _lost_seeds(arm: Arm, model: str) -> int:
    """Count the seeds in which a model failed, and those that it alone has ended by diverging."""
    is_twin_alone = model != DSGD and arm.diverged_twins == (model,)
    return len(arm.failed.get(model, ())) + len(arm.diverged) * is_twin_alone


def _is_representative(arm: Arm, ratio: Interval) -> bool:
    """True if a sharpness ratio is that of trained models in most of the seeds."""
    return ratio.n > (arm.seeds + len(arm.diverged)) / 2 and not is_untrained(arm)


def _is_off(ratio: Interval, factor: float) -> bool:
    """True if a ratio's interval excludes 1, and its estimate is further from 1 than this factor."""
    return excludes(ratio, 1.0) and not 1 / factor <= (ratio.estimate or 0.0) <= factor


def twin_test_result(arm: Arm) -> str:
    """Say whether the SAM twin's test result is "higher" or "lower" than D-SGD's; nothing if that is not shown."""
    measure, twin = measure_of(arm), arm.twins[1]
    name = f"{measure}_difference_vs_{twin}"
    difference, by_seed = value_of(arm, name), known_values(arm, name)
    margin = _margin(arm, twin, measure) or ACCURACY_MARGIN
    estimate = difference.estimate or 0.0
    direction = "lower" if estimate > 0 else "higher"
    if excludes(difference, 0.0) and abs(estimate) > margin:
        return direction
    # Three seeds rarely give an interval that excludes 0, even if each of them is far off.
    if len(by_seed) > 2 and all(math.copysign(1, estimate) * own > margin for own in by_seed):
        return f"{direction} in every seed"
    return ""


def compared(arm: Arm) -> Arm:
    """Return the arm with its `generalisation`, `flatness`, `conclusion` and `seeds_needed`."""
    if not arm.seeds:
        return replace(arm, generalisation="diverged")
    if is_centralized(arm):
        return replace(arm, generalisation="equal", flatness="equal")
    arm = replace(arm, generalisation=_generalisation(arm), flatness=_flatness(arm), conclusion=_conclusion(arm))
    # More seeds would train no better.
    if arm.generalisation == BOTH_FAILED or untrained_seeds(arm) or is_mistuned(arm):
        return arm
    trained = arm.seeds + len(arm.diverged)
    questions = [*_open_flatness(arm), *_open_share(arm)]
    needed = {name: seeds_to_decide(values, regions, trained) for name, values, regions in questions}
    arm = replace(arm, seeds_needed=needed)
    return _with_test_advice(arm, trained) if arm.generalisation == "unclear" else arm


def by_accuracy(arm: Arm) -> bool:
    """True if the test result is the accuracy. It is the loss for next tokens, and for a task without classes."""
    return value_of(arm, "accuracy_difference").n > 0 and not arm.by_loss


def measure_of(arm: Arm) -> str:
    """Return "accuracy" or "loss", whichever is the test result."""
    return "accuracy" if by_accuracy(arm) else "loss"


def outcome_against(arm: Arm, model: str, measure: str = "") -> str:
    """Return D-SGD's test result against a model: "better", "worse", "equal" or "unclear"."""
    measure = measure or measure_of(arm)
    found = value_of(arm, f"{measure}_difference_vs_{model}")
    margin = _margin(arm, model, measure)
    if found.lo is None or found.hi is None:
        return "unclear"
    # Accuracies are counts, so a few seeds often tie by chance, and then tell nothing of their variance.
    if found.n < FEW_SEEDS and _error_of_seeds(arm, model, measure) <= 5e-5 * margin:
        return "unclear"
    if is_within(found, -margin, margin):
        return "equal"
    if not excludes(found, 0.0):
        return "unclear"
    return "better" if BETTER[measure] * found.lo > 0 else "worse"


def same_rate_outcome(arm: Arm) -> str:
    """Return the test result at the same learning rate, whatever the rivals at other learning rates reach."""
    if arm.generalisation == "unclear":
        return outcome_against(arm, reference_of(arm))
    return arm.generalisation


def diverged_seeds(arm: Arm, rival: str) -> list[int]:
    """Return the seeds that D-SGD has finished, but a rival has not."""
    if rival == FAIR_TWIN or (rival == SAME_RATE and arm.twin_is_centralized):
        return []
    return [seed for seed, values in arm.by_seed.items() if values[f"test_loss_{rival}"] is None]


def best_rival(arm: Arm) -> str | None:
    """Return the rival at another learning rate with the best test result, among those that never diverged."""
    finished = [rival for rival in arm.rivals if rival != SAME_RATE and not diverged_seeds(arm, rival)]
    return min(finished, key=lambda rival: sum(_gains(arm, rival)), default=None)


def is_mistuned(arm: Arm) -> bool:
    """True if another learning rate is far more accurate than both D-SGD and centralized training at the given one."""
    rival = best_rival(arm)
    if rival is None or outcome_against(arm, rival, "accuracy") != "worse":
        return False
    best, *given = (value_of(arm, f"test_accuracy_{model}").estimate or 0.0 for model in (rival, DSGD, SAME_RATE))
    return best - max(given) > FAR_BEHIND


def _failures(arm: Arm) -> list[str]:
    """Return one of `FAILURES` for each seed in which D-SGD, its reference or both failed to train."""
    own, centralized = ({*arm.failed.get(model, ())} for model in (DSGD, reference_of(arm)))
    counts = len(centralized - own), len(own - centralized), len(own & centralized)
    return [failure for failure, count in zip(FAILURES, counts, strict=True) for _ in range(count)]


def is_heterogeneous(arm: Arm) -> bool:
    """True if the heterogeneity term is the longest of the three, and longer than SAM's beyond doubt."""
    pairs = zip(seed_values(arm, "heterogeneity_term"), seed_values(arm, "sam_term"), strict=True)
    # Their sum divides, since both lengths are large in a seed where the two terms cancel.
    excess = interval((own - sam) / (own + sam) for own, sam in pairs if own and sam is not None)
    own, remainder = (value_of(arm, name).estimate or 0.0 for name in ("heterogeneity_term", "remainder_term"))
    return (excess.lo or 0.0) > 0 and own > remainder


def is_centralized(arm: Arm) -> bool:
    """True if theory and measurement agree that D-SGD is centralized training here. One seed can show that."""
    if arm.conclusion != NOTHING:
        return False
    reference = reference_of(arm)
    limit = SAME * abs(value_of(arm, f"test_loss_{reference}").estimate or 0.0)
    differences = seed_values(arm, f"loss_difference_vs_{reference}")
    return all(difference is not None and abs(difference) <= limit for difference in differences)


def _generalisation(arm: Arm) -> str:
    failed = _failures(arm)
    reference = reference_of(arm)
    if failed.count(BOTH_FAILED) > arm.seeds / 2:
        return BOTH_FAILED
    if len(diverged_seeds(arm, reference)) > arm.seeds / 2:
        return CENTRALIZED_FAILED
    outcome = outcome_against(arm, reference)
    # A failure explains only a difference against the model that has failed.
    failure = CENTRALIZED_FAILED if sum(_gains(arm, reference)) > 0 else DSGD_FAILED
    if outcome in ("better", "worse") and failure in failed:
        return failure
    if outcome == "unclear" and failed.count(failure) > arm.seeds / 2:
        return failure
    if outcome == "better" and _unbeaten(arm):
        return "unclear"
    return outcome


def _unbeaten(arm: Arm) -> dict[str, str]:
    """Return D-SGD's outcome against each model that it has not beaten. A rival that mostly diverged is beaten."""
    outcomes = {}
    for model in (reference_of(arm), *arm.rivals):
        outcome = outcome_against(arm, model)
        if outcome != "better" and len(diverged_seeds(arm, model)) <= arm.seeds / 2:
            outcomes[model] = outcome
    return outcomes


def _with_test_advice(arm: Arm, trained: int) -> Arm:
    """Add how many seeds would decide the open test result, or that the test set is too small."""
    unbeaten = _unbeaten(arm)
    model = next(iter(unbeaten))
    if model != reference_of(arm):
        if set(unbeaten.values()) != {"unclear"}:  # it is decided that D-SGD does not beat all rivals
            return arm
        model = min(unbeaten, key=lambda rival: fmean(_gains(arm, rival)))

    measure = measure_of(arm)
    gains = _gains(arm, model)
    margin = _margin(arm, model, measure)
    regions = [(-math.inf, 0.0), (0.0, math.inf), (-margin, margin)]
    whole_error = value_of(arm, f"{measure}_difference_vs_{model}").half_width or 0.0
    error = math.sqrt(max(0.0, whole_error**2 - _error_of_seeds(arm, model, measure) ** 2))
    # Fewer seeds tell too little of the examples' variance to blame the test set.
    if len(gains) >= FEW_SEEDS and chance_to_decide(gains, regions, 100 * MOST_SEEDS, error) < 0.5:
        return replace(arm, limited_by_test_set=True, seeds_needed={"generalisation": None, **arm.seeds_needed})
    if "worse" in unbeaten.values():  # no number of seeds would make D-SGD the better one
        return arm
    total = seeds_to_decide(gains, regions, trained, error)
    return replace(arm, seeds_needed={"generalisation": total, **arm.seeds_needed})


def _gains(arm: Arm, model: str) -> list[float]:
    """Return by how much D-SGD's test result is better than a model's, in each seed."""
    measure = measure_of(arm)
    return [BETTER[measure] * difference for difference in known_values(arm, f"{measure}_difference_vs_{model}")]


def _error_of_seeds(arm: Arm, model: str, measure: str) -> float:
    return paired_interval(seed_values(arm, f"{measure}_difference_vs_{model}")).half_width or 0.0


def _margin(arm: Arm, model: str, measure: str) -> float:
    """Return the difference within which two test results count as equal; 0 if the test set cannot resolve it."""
    if measure == "loss":
        return LOSS_MARGIN * abs(value_of(arm, f"test_loss_{model}").estimate or 0.0)
    if arm.test_examples * ACCURACY_MARGIN < UNSEEN:
        return 0.0
    return ACCURACY_MARGIN


def _flatness(arm: Arm) -> str:
    ratio = value_of(arm, RATIO)
    if not _is_representative(arm, ratio):
        return "unknown"
    if change := change_of(ratio):
        return "flatter" if change < 0 else "sharper"
    return "equal" if is_within(ratio, 1 / SHARPNESS_MARGIN, SHARPNESS_MARGIN) else "unclear"


def is_within(found: Interval, low: float, high: float) -> bool:
    """True if there is an interval, and it lies between the bounds."""
    return found.lo is not None and found.hi is not None and low <= found.lo and found.hi <= high


def _open_flatness(arm: Arm) -> Iterator[Question]:
    if arm.flatness == "unclear":
        least, margin = math.log(LEAST_CHANGE), math.log(SHARPNESS_MARGIN)
        changes = [math.log(ratio) for ratio in known_values(arm, RATIO)]
        yield "flatness", changes, [(-math.inf, -least), (least, math.inf), (-margin, margin)]


def missed_changes(arm: Arm) -> list[float]:
    """Return for each seed the fraction of D-SGD's mean change in log sharpness that the SAM twin misses."""
    change = fmean(map(math.log, known_values(arm, TWIN_RATIO)))
    missed = []
    for values in arm.by_seed.values():
        own = values[f"compared_sharpness_{DSGD}"] or 0.0
        sam = values[f"compared_sharpness_{arm.twins[1]}"] or 0.0
        if values[TWIN_RATIO] and sam > 0:
            missed.append(math.log(own / sam) / change)
    return missed


def known_values(arm: Arm, name: str) -> list[float]:
    return [value for value in seed_values(arm, name) if value is not None]
