"""Put the findings into at most four short sentences: test result, sharpness, SAM, the best rival, and what is open.

Each topic offers clauses from the most detailed to the briefest, and the first one that fits is used. Every difference
is D-SGD's value minus the other model's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import product

from dsgd.statistics import FEW_SEEDS, Interval
from dsgd.study.equivalence.comparison import (
    ACCURACY_MARGIN,
    BETTER,
    BOTH_FAILED,
    DSGD_FAILED,
    FAILURES,
    LOSS_MARGIN,
    RATIO,
    SHARE,
    SHARPNESS_MARGIN,
    TWIN_RATIO,
    best_rival,
    diverged_seeds,
    failures,
    has_accuracy,
    is_centralized,
    is_heterogeneous,
    is_mistuned,
    is_within,
    measure_of,
    outcome_against,
    same_rate_outcome,
    who_failed,
)
from dsgd.study.equivalence.final_models import ratio_change, reference_of
from dsgd.study.equivalence.findings import (
    DSGD,
    MOST,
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
    name_of,
    percent,
    scale_of,
)

QUESTION = "Is D-SGD more accurate or flatter than centralized training, and does SAM explain the difference?"
MOST_SENTENCES = 4
MOST_WORDS = 25  # of a sentence, in which a confidence interval is part of its number
INTERVAL = re.compile(r" \[[^\]]*\]| ± \S+")
LONGEST_PLACE = 40  # characters of the settings that one clause names; the table names all
MOST_LISTED = 3  # settings whose numbers one clause gives
NEXT_SEEDS = 10  # the most that an estimate from few seeds asks for at once
OPEN = {"generalisation": "the test result", "flatness": "the sharpness", "SAM": "SAM's part"}  # in the reader's order
MARGINS = {"accuracy": f"{100 * ACCURACY_MARGIN:g} point", "loss": f"{100 * LOSS_MARGIN:g} %"}
NO_STABLE_RIVAL = "some centralized runs diverged at each other learning rate"
MULTIPLES = {0.5: "half", 2.0: "twice"}


def answer_of(arms: Sequence[Arm]) -> str:
    """Return the answer about arms that have been `compared`."""
    trained = [arm for arm in arms if arm.seeds]
    if not trained:
        return "No answer: the runs diverged. Lower the learning rate."
    if len(arms) == 1:
        topics = [clauses(arms[0]) for clauses in (_test_result, _sharpness, _sam, _rival)]
    else:
        topics = [clauses(trained, arms) for clauses in (_test_results, _sharpnesses, _sam_shares, _rivals)]
    topics = [clauses for clauses in (*topics, _limits(arms)) if clauses]

    if len(topics) > MOST_SENTENCES:  # SAM then shares a sentence with the sharpness, or else with the rival
        first = 1 if any(map(_is_short, _joined(topics[1], topics[2]))) else 2
        topics[first : first + 2] = [_joined(topics[first], topics[first + 1])]
    sentences = map(_first_short, topics)
    return " ".join(f"{sentence[0].upper()}{sentence[1:]}." for sentence in sentences)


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
    if is_mistuned(arm):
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
    if arm.verdict == "no spread":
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
            clauses = [f"{control}, and {_reproduces(arm)} that difference", f"{_reproduces(arm)} gossip's effect"]
    elif change_of(ratio):
        clauses = [f"{_reproduces(arm)} this difference in log sharpness", f"{_reproduces(arm)} this difference"]
    else:
        clauses = ["there is no clear difference for SAM to explain"]
    if is_heterogeneous(arm):
        clauses.insert(0, f"{clauses[0]}, while data heterogeneity dominates the gradient difference")
    return clauses


def _reproduces(arm: Arm) -> str:
    share = value_of(arm, SHARE)
    if (share.lo or 0.0) >= SOME:
        return f"the SAM twin reproduces {percent(share)} of"
    if share.hi is not None and share.hi < SOME:
        return "the SAM twin does not reproduce"
    return "the SAM twin is not shown to reproduce"


def _rival(arm: Arm) -> list[str]:
    """Give the numbers against the best other learning rate. The test set has chosen it, so they get no verdict."""
    if len(arm.rivals) < 2:
        return []
    rival = best_rival(arm)
    if rival is None:
        return [NO_STABLE_RIVAL]
    rate = _multiple(arm.rivals[rival])
    subject, sharp = "D-SGD scores", "is {} times as sharp"
    if not has_accuracy(arm):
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
    groups = _grouped(trained, same_rate_outcome)
    failed = [arm for arm in trained if arm.generalisation in FAILURES]
    wins = len(groups.get("better", ())) or "none"
    losses = len(groups.get("worse", ())) or "none"
    counted = f"D-SGD clearly beats {reference} in {wins} of {len(arms)} settings, and loses in {losses}"
    if failed:
        return [f"at equal learning rates, {counted} (training failed in {len(failed)})"]
    clauses = [f"at equal learning rates, {counted} on the test set"]
    if len({*map(has_accuracy, trained)}) > 1:
        return clauses

    measure = measure_of(trained[0])
    subject = f"against {reference} at equal learning rates, D-SGD's test {measure} is"
    phrases = {outcome: _relation(outcome, measure) for outcome in groups} | {"unclear": "undecided"}
    named = f"{subject} {_clauses(groups, phrases, arms)}"
    if set(groups) == {"worse"} and all(map(_fits_less, trained)):
        return [f"{named}, as is its training {measure}", named, *clauses]
    places = {_where([arm], arms): arm for arm in trained}
    if measure == "loss" or len(places) < len(trained):
        return [named, *clauses]
    scores = _listed([f"{_score(arm, reference_of(arm))} {place}" for place, arm in places.items()])
    return [f"against {reference} at equal learning rates, D-SGD scores {scores} on test data", named, *clauses]


def _fits_less(arm: Arm) -> bool:
    training = value_of(arm, f"train_{measure_of(arm)}_difference_vs_{reference_of(arm)}")
    return excludes(training, 0.0) and BETTER[measure_of(arm)] * (training.estimate or 0.0) < 0


def _sharpnesses(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    scale = scale_of(trained)
    first, last = trained[0], trained[-1]
    change = ratio_change(first, last)
    if has_batches(arms) and all(arm.settings == first.settings for arm in arms) and first is not last and change.n:
        before, after = (hundredths(value_of(arm, RATIO)) for arm in (first, last))
        trend = {-1: "a clear fall", 0: "not clearly batch-dependent", 1: "a clear rise"}[change_of(change)]
        claim = f"at equal steps, D-SGD is {before} times as sharp"
        rest = f"at batch size {first.batch} and {after} at {last.batch}{scale}: {trend} (×{hundredths(change)})"
        return [f"{claim} as {common_reference(arms)} {rest}", f"{claim} {rest}"]

    groups = _grouped(trained, lambda arm: arm.flatness)
    phrases = {
        "flatter": "flatter",
        "sharper": "sharper",
        "equal": "about equally sharp",
        "unclear": "of undecided flatness",
        "unknown": "of unknown sharpness",
    }
    flatter = len(groups.get("flatter", ())) or "none"
    sharper = len(groups.get("sharper", ())) or "none"
    subject = f"D-SGD's final model{scale} is"
    counted = f"{subject} clearly flatter in {flatter} of {len(arms)} settings and sharper in {sharper}"
    return [_first_short([f"{subject} {_clauses(groups, phrases, arms)}", counted])]


def _sam_shares(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    against = " from the fair twin" if any(map(has_separate_twin, trained)) else ""
    changed = [arm for arm in trained if change_of(value_of(arm, TWIN_RATIO))]
    explained = [arm for arm in changed if is_within(value_of(arm, SHARE), MOST, 1 / MOST)]
    if not changed:
        clauses = [f"D-SGD has no clear sharpness difference{against} to explain"]
    elif not explained:
        clauses = [f"SAM is not shown to match any sharpness difference{against}", "SAM is not shown to match D-SGD"]
    else:
        shares = _span([100 * (value_of(arm, SHARE).estimate or 0.0) for arm in explained], ".0f")
        clauses = [
            f"the SAM twin reproduces {shares} % of the sharpness difference{against} {_where(explained, arms)}",
            f"the SAM twin roughly matches D-SGD's sharpness in {len(explained)} of {len(arms)} settings",
        ]
    if heterogeneous := [arm for arm in trained if is_heterogeneous(arm)]:
        remark = f"data heterogeneity dominates the gradient difference {_where(heterogeneous, arms)}"
        clauses.insert(0, f"{clauses[0]}, while {remark}")
    return clauses


def _rivals(trained: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    if all(len(arm.rivals) < 2 for arm in trained):
        return []
    best = [(arm, rival) for arm in trained if (rival := best_rival(arm))]
    if not best:
        return [NO_STABLE_RIVAL]
    beaten = sum(outcome_against(arm, rival) == "worse" for arm, rival in best) or "none"
    counted = f"another centralized learning rate clearly beats D-SGD in {beaten} of {len(best)} comparisons"
    if len(best) < len(arms) or len(arms) > MOST_LISTED or not all(map(has_accuracy, arms)):
        return [counted]
    scores = _listed([_score(arm, rival).removesuffix(" points") for arm, rival in best])
    return [
        f"against centralized training at the best other learning rate tried, D-SGD scores {scores} points in turn",
        f"D-SGD scores {scores} points against the best other centralized rate",
        counted,
    ]


def _limits(arms: Sequence[Arm]) -> list[str]:
    """Say what has diverged, where the test set is the limit, and how many seeds would decide the rest."""
    facts = []
    advice = _seed_advice(arms)
    if any(arm.diverged or diverged_seeds(arm, reference_of(arm)) for arm in arms):
        facts.append("diverged runs are not counted")
    if mistuned := [arm for arm in arms if is_mistuned(arm)]:
        where = f" {_where(mistuned, arms)}" if len(arms) > 1 else ""
        facts.append(f"the learning rate needs tuning{where} before these comparisons mean much")
    if limited := [arm for arm in arms if arm.limited_by_test_set]:
        examples = _span([arm.test_examples for arm in limited], ",")
        fact = f"{examples} test examples, not the seeds, limit the {measure_of(limited[0])} comparison"
        if len(arms) > 1:
            fact += f" {_where(limited, arms)}"
        elif not advice and same_rate_outcome(arms[0]) == "unclear":
            fact += " at the same learning rate"
        facts.append(f"the {fact}")
    if advice:
        facts.append(advice)
    # The table has what does not fit.
    return [", and ".join(facts[:count]) for count in range(len(facts), 0, -1)]


def _seed_advice(arms: Sequence[Arm]) -> str:
    """Say how many seeds would decide the first open question; nothing if seeds decide none."""
    for name, question in OPEN.items():
        undecided = [arm for arm in arms if name in arm.seeds_needed]
        if name == "generalisation":
            undecided = [arm for arm in undecided if not arm.limited_by_test_set]
        if not undecided:
            continue
        trained = max(arm.seeds + len(arm.diverged) for arm in undecided)
        feasible = [arm for arm in undecided if arm.seeds_needed[name]]
        total = max((arm.seeds_needed[name] or 0 for arm in feasible), default=None)
        if total and all(arm.seeds == 1 for arm in undecided):
            return f"one seed decides nothing: start with --seeds {total}"
        if trained < FEW_SEEDS:  # so few seeds hardly tell their variance
            return f"too few seeds leave {question} open: try --seeds {min(total or NEXT_SEEDS, NEXT_SEEDS)}"
        if total is None:
            if name == "generalisation" and undecided[0].test_examples:
                question += f" on {_span([arm.test_examples for arm in undecided], ',')} examples"
            return f"even {most_feasible(trained)} seeds may not decide {question}"
        where = f" {_where(feasible, arms)}" if len(feasible) < len(arms) else ""
        return f"about {total} seeds would probably decide {question}{where} (--seeds {total})"
    return ""


def _grouped(arms: Sequence[Arm], outcome: Callable[[Arm], str]) -> dict[str, list[Arm]]:
    """Group the arms by an outcome, in their order, but with the undecided ones last."""
    groups: dict[str, list[Arm]] = {}
    for arm in sorted(arms, key=lambda arm: outcome(arm) == "unclear"):
        groups.setdefault(outcome(arm), []).append(arm)
    return groups


def _clauses(groups: Mapping[str, Sequence[Arm]], phrases: Mapping[str, str], arms: Sequence[Arm]) -> str:
    """List the phrase of each outcome with the arms where it holds."""
    return _listed([f"{phrases[outcome]} {_where(some, arms)}" for outcome, some in groups.items()])


def _where(some: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Name some of several arms: by their batch sizes, by one setting that selects them, or by their number."""
    if len(some) == len(arms):
        which = "both" if len(arms) == 2 else "all"
        return f"in {which} settings" if arms[0].settings else f"at {which} batch sizes"
    names = []
    totals = [*dict.fromkeys(arm.batch for arm in some)]
    if has_batches(arms) and len(totals) <= 3 and [arm for arm in arms if arm.batch in totals] == some:
        noun = "batch size" if len(totals) == 1 else "batch sizes"
        names.append(f"at {noun} {_listed([*map(str, totals)])}")
    for name, value in some[0].settings.items():
        if [arm for arm in arms if arm.settings.get(name) == value] == some:
            names.append(f"for {name}={value}")
    if len(some) == 1:
        names.append(f"for {name_of(some[0])}")
    short = (name for name in names if len(name) <= LONGEST_PLACE and len(name.split()) <= 7)
    return next(short, f"in {len(some)} of {len(arms)} settings")


def _span(numbers: Sequence[float], form: str) -> str:
    """Format the least and the greatest number, or one if they print alike."""
    return " to ".join(dict.fromkeys(format(number, form) for number in (min(numbers), max(numbers))))


def _listed(texts: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(texts[:-1]), texts[-1])))


def _joined(firsts: Iterable[str], seconds: Iterable[str]) -> list[str]:
    return [f"{first}, and {second}" for first, second in product(firsts, seconds)]


def _is_short(sentence: str) -> bool:
    return len(INTERVAL.sub("", sentence).split()) <= MOST_WORDS


def _first_short(sentences: Sequence[str]) -> str:
    """Return the first sentence that is short enough, or else the last one."""
    return next(filter(_is_short, sentences), sentences[-1])
