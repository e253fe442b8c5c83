"""Put the findings into at most four short sentences: test result, sharpness, SAM, the best rival, and what is open.

Each topic offers clauses from the most detailed to the briefest, and the first one that fits is used. Every difference
is D-SGD's value minus the other model's. With several batch sizes, the answer begins with those of `batch_scaling`.
Findings for which the four sentences have no room become notes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial

from dsgd.statistics import FEW_SEEDS, Interval
from dsgd.study.equivalence.batch_scaling import no_exponent, scaling_topics
from dsgd.study.equivalence.clauses import (
    IN_THE_TABLE,
    first_short,
    grouped,
    is_short,
    joined,
    listed,
    numbered,
    outcomes,
    where,
)
from dsgd.study.equivalence.comparison import (
    ACCURACY_MARGIN,
    BETTER,
    BOTH_FAILED,
    DSGD_FAILED,
    FAILURES,
    LOSS_MARGIN,
    MATCHES,
    MISSES,
    RATIO,
    SHARE,
    SHARPNESS_MARGIN,
    TWIN_RATIO,
    best_rival,
    by_accuracy,
    diverged_seeds,
    failed_seeds,
    failures,
    is_centralized,
    is_heterogeneous,
    is_mistuned,
    measure_of,
    outcome_against,
    sam_outcome,
    same_rate_outcome,
    who_failed,
)
from dsgd.study.equivalence.final_models import reference_of
from dsgd.study.equivalence.findings import (
    DSGD,
    NOTHING,
    SAME_RATE,
    SOME,
    Arm,
    change_of,
    excludes,
    value_of,
)
from dsgd.study.equivalence.power import most_feasible
from dsgd.study.equivalence.tables import (
    common_reference,
    has_batches,
    has_separate_twin,
    hundredths,
    percent,
    scale_of,
)

QUESTION = "Is D-SGD more accurate or flatter than centralized training, and does SAM explain the difference?"
BATCH_QUESTION = "Does D-SGD's sharpness regulariser decrease as the total batch size grows?"
MOST_SENTENCES = 4
NEXT_SEEDS = 10  # the most that an estimate from few seeds asks for at once
OPEN = {"generalisation": "the test result", "flatness": "the sharpness", "SAM": "SAM's part"}  # in the reader's order
MARGINS = {"accuracy": f"{100 * ACCURACY_MARGIN:g} point", "loss": f"{100 * LOSS_MARGIN:g} %"}
NO_STABLE_RIVAL = "some centralized runs diverged at each other learning rate"
MULTIPLES = {0.5: "half", 2.0: "twice"}
FLATNESS = {
    "flatter": "flatter",
    "sharper": "sharper",
    "equal": "about equally sharp",
    "unclear": "of undecided flatness",
    "unknown": "of unknown sharpness",
}
SAM_VERBS = {MATCHES: MATCHES, MISSES: MISSES, "unclear": "may match"}

Place = Callable[[Sequence[Arm]], str]  # names some of the arms


def answer_of(arms: Sequence[Arm]) -> str:
    """Return the answer about arms that have been `compared`."""
    return " ".join(_sentences(arms)[:MOST_SENTENCES])


def further_findings(arms: Sequence[Arm]) -> list[str]:
    """Return the sentences for which the answer has no room."""
    return _sentences(arms)[MOST_SENTENCES:]


def _sentences(arms: Sequence[Arm]) -> list[str]:
    trained = [arm for arm in arms if arm.seeds]
    if not trained:
        return ["No answer: the runs diverged.", "Lower the learning rate."]
    topics = _of_one(arms[0]) if len(arms) == 1 else _of_several(trained, arms)
    sentences = [first_short(clauses) for clauses in topics if clauses]
    return [f"{sentence[0].upper()}{sentence[1:]}." for sentence in sentences]


def _of_one(arm: Arm) -> list[list[str]]:
    test_result, sharpness, sam = _test_result(arm), _sharpness(arm), _sam(arm)
    rival, limits = _rival(arm), _limits([arm])
    if not (rival and limits):
        return [test_result, sharpness, sam, rival, limits]
    # For at most four sentences, SAM shares one with the sharpness, or else with the rival.
    if any(map(is_short, joined(sharpness, sam))):
        return [test_result, joined(sharpness, sam), rival, limits]
    return [test_result, sharpness, joined(sam, rival), limits]


def _of_several(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[list[str]]:
    """Return the topics, the most important first. With batch sizes, the short table has the test results."""
    if any(value_of(arm, "power").n for arm in arms):
        topics = [*scaling_topics(arms), _failures(trained, arms)]
    elif has_batches(arms):
        topics = [no_exponent(arms), _sharpnesses(trained, arms), _failures(trained, arms)]
    else:
        topics = [_test_results(trained, arms), _sharpnesses(trained, arms)]
    return [*topics, _sam_shares(trained, arms), _limits(arms), _rivals(trained, arms)]


def sentences_of(answer: str) -> list[str]:
    """Split an answer into its sentences."""
    return re.split(r"(?<=\.) (?=[A-Z])", answer)


def _test_result(arm: Arm) -> list[str]:
    """Compare one arm's test result at the same learning rate. The training result shows if D-SGD just fits slower."""
    opening = f"at learning rate {arm.lr:.3g},"
    outcome = same_rate_outcome(arm)
    if is_centralized(arm):
        return [f"{opening} D-SGD ends with the same test loss as {arm.compared_with}, to 0.01 %"]
    if outcome in FAILURES:
        seeds = f"{[*failures(arm).values()].count(outcome)} of {arm.seeds} seeds"
        return [f"{opening} {who_failed(outcome, arm)} failed to train in {seeds}"]

    measure = measure_of(arm)
    test = value_of(arm, f"{measure}_difference_vs_{reference_of(arm)}")
    training = value_of(arm, f"train_{measure}_difference_vs_{reference_of(arm)}")
    if is_mistuned(arm) and measure == "accuracy":
        own, other = (value_of(arm, f"test_accuracy_{model}").estimate for model in (DSGD, reference_of(arm)))
        claim = f"{opening} D-SGD reaches only {own:.0%} test accuracy and {arm.compared_with} {other:.0%}"
        return [f"{claim.replace('%', ' %')} (difference {_difference(test, measure)})"]

    than = {"equal": "of", "unclear": "from"}.get(outcome, "than")
    claim = f"{opening} D-SGD's test {measure} is {_relation(outcome, measure)} {than} {arm.compared_with}'s"
    in_test = _difference(test, measure)
    in_training = _difference(training, measure)
    if not training.n:
        return [f"{claim} ({in_test})"]
    if not excludes(training, 0.0):
        return [f"{claim} ({in_test}, and {in_training} in training {measure})"]
    direction = "higher" if (training.estimate or 0.0) > 0 else "lower"
    if direction == _relation(outcome, measure):
        return [f"{claim} ({in_test}), as is its training {measure} ({in_training})"]
    return [f"{claim} ({in_test}), but its training {measure} is {direction} ({in_training})"]


def _relation(outcome: str, measure: str) -> str:
    if outcome == "equal":
        return f"within {MARGINS[measure]}"
    if outcome == "unclear":
        return "not clearly different"
    return "higher" if (outcome == "better") == (BETTER[measure] > 0) else "lower"


def _difference(found: Interval, measure: str) -> str:
    """Format a difference of accuracies or losses, with enough digits to show if its interval excludes 0."""
    estimate = found.estimate or 0.0
    reach = found.half_width
    if measure == "loss":
        return f"{estimate:+.3g}" if reach is None else f"{estimate:+.3g} ± {reach:.3g}"
    if reach is None:
        return f"{round(100 * estimate, 1) or 0.0:+.1f} points"
    decimals = 2 if round(100 * reach, 1) in (0, round(100 * abs(estimate), 1)) else 1
    return f"{round(100 * estimate, decimals) or 0.0:+.{decimals}f} ± {100 * reach:.{decimals}f} points"


def _sharpness(arm: Arm) -> list[str]:
    ratio = value_of(arm, RATIO)
    if arm.flatness == "unknown":
        return ["the sharpness could not be compared"]
    is_poor = is_mistuned(arm) or arm.generalisation in (DSGD_FAILED, BOTH_FAILED)
    claim = f"D-SGD's {'poorly trained' if is_poor else 'final'} model is {_how_sharp(ratio, arm.flatness)}"
    scale = scale_of([arm])
    if than := {"flatter": "than", "sharper": "as"}.get(arm.flatness):
        return [f"{claim} {than} {arm.compared_with}'s{scale}", f"{claim}{scale}"]
    return [f"{claim}{scale}"]


def _how_sharp(ratio: Interval, flatness: str) -> str:
    if flatness == "equal":
        return f"equally sharp within {100 * (SHARPNESS_MARGIN - 1):.0f} %"
    if flatness == "unclear":
        return f"not clearly flatter or sharper (ratio {hundredths(ratio)})"
    if flatness == "sharper":
        return f"{hundredths(ratio)} times as sharp"
    estimate, lo, hi = (1 - (value or 0.0) for value in (ratio.estimate, ratio.hi, ratio.lo))
    return f"{percent(Interval(estimate, lo, hi, ratio.n))} less sharp"


def _sam(arm: Arm) -> list[str]:
    """Say how much the SAM twin reproduces of the difference in sharpness between D-SGD and the fair twin."""
    if arm.conclusion == NOTHING and "share" not in arm.missing:
        return ["SAM has nothing to explain, because the replicas were equal"]
    if arm.conclusion == NOTHING:
        return ["SAM has nothing to explain, as for a quadratic loss"]

    ratio = value_of(arm, TWIN_RATIO)
    if not value_of(arm, SHARE).n:
        clauses = ["SAM's part in the sharpness is unknown"]
    elif has_separate_twin(arm):
        control = f"against its fair twin (per-node steps, exact averaging) the ratio is {hundredths(ratio)}"
        clauses = [f"{control}, so gossip has no clear effect on sharpness for SAM to explain"]
        clauses.append("gossip leaves nothing clear for SAM to explain")
        if change_of(ratio):
            clauses = [f"{control}, and {_reproduces(arm, 'that difference')}", _reproduces(arm, "gossip's effect")]
    elif change_of(ratio):
        clauses = [_reproduces(arm, "this difference in log sharpness"), _reproduces(arm, "this difference")]
    else:
        clauses = ["there is no clear difference for SAM to explain"]
    if is_heterogeneous(arm):
        clauses.insert(0, f"{clauses[0]}, while data heterogeneity dominates the gradient difference")
    return clauses


def _reproduces(arm: Arm, difference: str) -> str:
    share = value_of(arm, SHARE)
    if sam_outcome(arm) == MISSES:
        return f"the SAM twin {MISSES} {difference} ({percent(share)} explained)"
    if (share.lo or 0.0) >= SOME:
        return f"the SAM twin reproduces {percent(share)} of {difference}"
    return f"the SAM twin is not shown to reproduce {difference}"


def _rival(arm: Arm) -> list[str]:
    """Give the numbers against the best other learning rate. The test set has chosen it, so they get no verdict."""
    if len(arm.rivals) < 2:
        return []
    rival = best_rival(arm)
    if rival is None:
        return [NO_STABLE_RIVAL]
    rate = _multiple(arm.rivals[rival])
    subject, sharp = "D-SGD scores", "is {} times as sharp"
    if not by_accuracy(arm):
        subject, sharp = "D-SGD's excess loss is", "its sharpness ratio {}"
    score = f"{subject} {_score(arm, rival)}"
    chosen = ""
    if len(arm.rivals) > 2:
        has_diverged = any(diverged_seeds(arm, other) for other in arm.rivals if other != SAME_RATE)
        chosen = " (best stable alternative)" if has_diverged else " (best alternative tried)"
    claim = f"against {arm.compared_with} at {rate} the learning rate{chosen}, {score}"
    clauses = [claim, f"{score} against {rate} the centralized rate"]
    ratio = value_of(arm, f"sharpness_ratio_vs_{rival}")
    if ratio.n:
        clauses.insert(0, f"{claim} and {sharp.format(hundredths(ratio))}{scale_of([arm])}")
    return clauses


def _score(arm: Arm, model: str) -> str:
    """Format the difference between D-SGD's test result and a model's."""
    measure = measure_of(arm)
    return _difference(value_of(arm, f"{measure}_difference_vs_{model}"), measure)


def _multiple(factor: float) -> str:
    return MULTIPLES.get(factor, f"{factor:g} times")


def _test_results(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    """Compare the test results of several arms at the same learning rate."""
    reference = common_reference(arms)
    against = f"against {reference} at the same rate"
    if failed := _failures(trained, arms):
        return failed
    in_table = f"{against}, D-SGD's test result {IN_THE_TABLE}"
    if len({*map(by_accuracy, trained)}) > 1:
        return [in_table]

    measure = measure_of(trained[0])
    groups = grouped(trained, same_rate_outcome)
    phrases = {outcome: _relation(outcome, measure) for outcome in groups} | {"unclear": "undecided"}
    relations = {phrases[outcome]: some for outcome, some in groups.items()}
    subject = f"{against}, D-SGD's test {measure} is"
    named = f"{subject} {outcomes(relations, arms)}"
    if set(groups) == {"worse"} and all(map(_fits_less, trained)):
        return [f"{named}, as is its training {measure}", named, in_table]
    scores = listed([f"{_score(arm, reference_of(arm))}{where([arm], arms)}" for arm in trained])
    if measure == "loss":
        return [f"{subject} {outcomes(relations, arms, lambda arm: _score(arm, reference_of(arm)))}", named, in_table]
    return [f"{against}, D-SGD scores {scores} on test data", named, in_table]


def _failures(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    failed = [arm for arm in trained if arm.generalisation in FAILURES]
    if not failed:
        return []
    groups = grouped(failed, lambda arm: f"{who_failed(arm.generalisation, arm)} failed to train")
    return [outcomes(groups, arms), "training failed in some settings (see the table)"]


def _fits_less(arm: Arm) -> bool:
    training = value_of(arm, f"train_{measure_of(arm)}_difference_vs_{reference_of(arm)}")
    return excludes(training, 0.0) and BETTER[measure_of(arm)] * (training.estimate or 0.0) < 0


def _sharpnesses(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    groups = {FLATNESS[flatness]: some for flatness, some in grouped(trained, lambda arm: arm.flatness).items()}
    subject = f"D-SGD's final model{scale_of(trained)} is"
    clauses = [f"{subject} {outcomes(groups, arms)}", f"D-SGD's sharpness{scale_of(trained)} {IN_THE_TABLE}"]
    if all(value_of(arm, RATIO).n for arm in trained):
        with_ratios = outcomes(groups, arms, lambda arm: f"ratio {hundredths(value_of(arm, RATIO))}")
        clauses.insert(0, f"{subject} {with_ratios}")
    return clauses


def _sam_shares(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    """Say where the SAM twin matches D-SGD's change of sharpness. Arms without a change have nothing to explain."""
    against = " from the fair twin" if any(map(has_separate_twin, trained)) else ""
    clauses = [f"D-SGD has no clear sharpness difference{against} for SAM to explain"]
    if changed := [arm for arm in trained if sam_outcome(arm)]:
        (first, first_arms), *others = grouped(changed, sam_outcome).items()
        groups = {f"{SAM_VERBS[first]} D-SGD's sharpness": first_arms}
        groups |= {f"{SAM_VERBS[outcome]} it": some for outcome, some in others}
        with_shares = outcomes(groups, arms, lambda arm: f"{percent(value_of(arm, SHARE))} explained")
        clauses = [
            f"the SAM twin {with_shares}",
            f"the SAM twin {outcomes(groups, arms)}",
            f"the sharpness that the SAM twin explains {IN_THE_TABLE}",
        ]
    if heterogeneous := [arm for arm in trained if is_heterogeneous(arm)]:
        remark = f"data heterogeneity dominates the gradient difference{where(heterogeneous, arms)}"
        clauses.insert(0, f"{clauses[0]}, while {remark}")
    return clauses


def _rivals(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    """Say where centralized training at another learning rate clearly beats D-SGD. The table has the rest."""
    if all(len(arm.rivals) < 2 for arm in trained):
        return []
    if not any(map(best_rival, trained)):
        return [NO_STABLE_RIVAL]
    beaten = [arm for arm in trained if (rival := best_rival(arm)) and outcome_against(arm, rival) == "worse"]
    if not beaten:
        return []
    claim = "D-SGD clearly loses to another centralized learning rate"
    clauses = [outcomes({claim: beaten}, arms), f"{claim} in some settings (see the table)"]
    if all(map(by_accuracy, beaten)):
        clauses.insert(0, outcomes({claim: beaten}, arms, lambda arm: _score(arm, str(best_rival(arm)))))
    return clauses


def _limits(arms: Sequence[Arm]) -> list[str]:
    """Say what has diverged, where the test set is the limit, and how many seeds would decide the rest."""
    facts = _limiting_facts(arms, partial(where, arms=arms))
    # The table has what does not fit.
    clauses = [", and ".join(facts[:count]) for count in range(len(facts), 0, -1)]
    return [*clauses, *_limiting_facts(arms, lambda _: " in some settings")[:1]]


def _limiting_facts(arms: Sequence[Arm], place: Place) -> list[str]:
    facts = []
    advice = _seed_advice(arms, place)
    if lost := [arm for arm in arms if not arm.seeds]:
        facts.append(f"all seeds diverged{place(lost)}")
    elif any(arm.diverged or diverged_seeds(arm, reference_of(arm)) for arm in arms):
        facts.append("diverged runs are not counted")
    for arm in arms:
        rival = best_rival(arm)
        if rival is not None and (seeds := failed_seeds(arm, rival)):
            rate = _multiple(arm.rivals[rival])
            facts.append(f"centralized training at {rate} the rate failed in {numbered('seed', seeds)}{place([arm])}")
    if mistuned := [arm for arm in arms if is_mistuned(arm)]:
        facts.append(f"the learning rate needs tuning{place(mistuned)} before these comparisons mean much")
    if limited := [arm for arm in arms if arm.limited_by_test_set]:
        examples = _span([arm.test_examples for arm in limited], ",")
        fact = f"{examples} test examples, not the seeds, limit the {measure_of(limited[0])} comparison{place(limited)}"
        if len(arms) == 1 and not advice and same_rate_outcome(arms[0]) == "unclear":
            fact += " at the same learning rate"
        facts.append(f"the {fact}")
    if advice:
        facts.append(advice)
    return facts


def _seed_advice(arms: Sequence[Arm], place: Place) -> str:
    """Say how many seeds would decide the first open question somewhere; nothing if seeds decide none."""
    for name, question in OPEN.items():
        undecided = [arm for arm in arms if name in arm.seeds_needed]
        if name == "generalisation":
            undecided = [arm for arm in undecided if not arm.limited_by_test_set]
        if not undecided:
            continue
        trained = max(arm.seeds + len(arm.diverged) for arm in undecided)
        total = min(filter(None, (arm.seeds_needed[name] for arm in undecided)), default=None)
        if total and all(arm.seeds == 1 for arm in undecided):
            return f"one seed decides nothing: start with --seeds {total}"
        if trained < FEW_SEEDS:  # so few seeds hardly tell their variance
            return f"too few seeds leave {question} open: try --seeds {min(total or NEXT_SEEDS, NEXT_SEEDS)}"
        if total is None:
            if name == "generalisation":
                question += f" on {_span([arm.test_examples for arm in undecided], ',')} examples"
            return f"even {most_feasible(trained)} seeds may not decide {question}{place(undecided)}"
        nearest = [arm for arm in undecided if arm.seeds_needed[name] == total]
        return f"about {total} seeds would probably decide {question}{place(nearest)} (--seeds {total})"
    return ""


def _span(numbers: Sequence[float], form: str) -> str:
    """Format the least and the greatest number, or one if they print alike."""
    return " to ".join(dict.fromkeys(format(number, form) for number in (min(numbers), max(numbers))))
