"""Put the findings into a few short sentences: sharpness, SAM, failures, trends, the test result, and what is open.

Each topic offers wordings from the most detailed to the briefest, and the first one that fits is used. Findings for
which the answer has no room become its first notes.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import accumulate

from dsgd.sam_equivalence.clauses import Where, counted, first_short, lines_of, listed, named, numbered, outcomes
from dsgd.sam_equivalence.comparison import (
    ACCURACY_MARGIN,
    BETTER,
    DIFFERS,
    FAILURES,
    FALLS_SHORT,
    LOSS_MARGIN,
    MATCHES,
    NO_DIFFERENCE,
    OVERSHOOTS,
    RATIO,
    SHARE,
    TWIN_FAILED,
    TWIN_RATIO,
    best_rival,
    by_accuracy,
    diverged_seeds,
    is_centralized,
    is_heterogeneous,
    is_mistuned,
    measure_of,
    outcome_against,
    same_rate_outcome,
    twin_test_result,
)
from dsgd.sam_equivalence.final_models import is_untrained, peers_of, reference_of, untrained_seeds
from dsgd.sam_equivalence.findings import DSGD, NOTHING, SAME_RATE, Arm, excludes, value_of
from dsgd.sam_equivalence.power import most_feasible
from dsgd.sam_equivalence.tables import (
    common_name,
    common_reference,
    difference,
    has_separate_twin,
    hundredths,
    model_in_words,
    percent,
    scale_of,
    spanned,
)
from dsgd.sam_equivalence.trend_answer import claim_topic, ratio_topic, regulariser_topics
from dsgd.sam_equivalence.trends import places_of, trends_of
from dsgd.statistics import FEW_SEEDS, Interval

MOST_LINES = 21  # of the answer in a terminal
NEXT_SEEDS = 10  # the most that an estimate from few seeds asks for at once
OPEN = {"generalisation": "the test result", "flatness": "the sharpness", "SAM": "SAM's part"}  # in the reader's order
MARGINS = {"accuracy": f"{100 * ACCURACY_MARGIN:g} point", "loss": f"{100 * LOSS_MARGIN:g} %"}
NO_STABLE_RIVAL = "some centralized runs diverged at each other learning rate"
MULTIPLES = {0.5: "half", 2.0: "twice"}

Some = Callable[[Sequence[Arm]], str]  # says something of some arms


def answer_of(arms: Sequence[Arm]) -> str:
    """Return the answer about arms that have been `compared`."""
    sentences = _sentences(arms)
    return " ".join(sentences[: _count_fitting(sentences)])


def further_findings(arms: Sequence[Arm]) -> list[str]:
    """Return the sentences for which the answer has no room."""
    sentences = _sentences(arms)
    return sentences[_count_fitting(sentences) :]


def _count_fitting(sentences: Sequence[str]) -> int:
    heights = accumulate(len(lines_of(sentence)) for sentence in sentences)
    return max(1, sum(height <= MOST_LINES for height in heights))


def sentences_of(answer: str) -> list[str]:
    """Split an answer into its sentences."""
    return re.split(r"(?<=\.)(?<! al\.) ", answer)


def _sentences(arms: Sequence[Arm]) -> list[str]:
    if not any(arm.seeds for arm in arms):
        return ["No answer: the runs diverged.", "Lower the learning rate."]
    topics = [_sharpness(arms), _control(arms), _sam(arms), _failures(arms), _twin_test_results(arms)]
    later = []
    for index, trends in enumerate(trends_of(arms).values()):
        regularisers = regulariser_topics(trends, common_name(arms))
        ratio = ratio_topic(trends, common_name(arms))
        if index == 0:
            topics += [*regularisers, ratio, claim_topic(trends)]
        else:
            later += [*regularisers, ratio]
    if len(arms) == 1:
        topics += [_gradient(arms[0]), _test_result(arms[0]), _rival(arms[0]), _limits(arms)]
    else:
        topics += [_test_results(arms), *later, _limits(arms), _heterogeneity(arms), _rivals(arms)]

    sentences = []
    for sentence in (first_short(wordings) for wordings in topics if wordings):
        keeps_case = sentence.split()[0].removesuffix("'s") in {arm.name for arm in arms}
        sentences.append(f"{sentence}." if keeps_case else f"{sentence[0].upper()}{sentence[1:]}.")
    return sentences


def _outcomes(arms: Sequence[Arm], phrase: Callable[[Arm], str], value: Some, subject: str = "") -> list[str]:
    """Return the wordings of `outcomes` for the arms that have finished a seed."""
    places = places_of(arms)
    trained = [(place, arm) for place, arm in zip(places, arms, strict=True) if arm.seeds]
    return outcomes(trained, places, phrase, value, subject)


def _where(arms: Sequence[Arm], locate: Where) -> Some:
    places = places_of(arms)
    by_arm = dict(zip(map(id, arms), places, strict=True))
    return lambda some: locate([by_arm[id(arm)] for arm in some], places)


def _sharpness(arms: Sequence[Arm]) -> list[str]:
    name = common_name(arms)
    subject = f"{name} ends "
    undecided = f"it is undecided whether {name} ends flatter or sharper"
    has_decided = any(arm.flatness in ("flatter", "sharper", "equal") for arm in arms)
    phrases = {
        "flatter": f"{subject}flatter",
        "sharper": f"{subject}sharper",
        "equal": f"{subject}about as sharp",
        "unclear": "the sharpness is undecided" if has_decided else undecided,
        "unknown": f"{name}'s sharpness could not be judged",
    }

    def ratios(some: Sequence[Arm]) -> str:
        if some[0].flatness == "unknown" or (has_decided and some[0].flatness == "unclear"):
            return ""
        found = [value_of(arm, RATIO) for arm in some]
        seeds = some[0].seeds + len(some[0].diverged)
        of_some = f", in {found[0].n} of {seeds} seeds" if len(some) == 1 and found[0].n < seeds else ""
        return f"{spanned(found, hundredths)} times as sharp{of_some}"

    clauses = _outcomes(arms, lambda arm: phrases[arm.flatness], ratios, subject)
    return [f"compared with {common_reference(arms)}{scale_of(arms)}, {clause}" for clause in clauses]


def _control(arms: Sequence[Arm]) -> list[str]:
    """Give a single arm's ratio to the fair twin, if the sentence before was about another model."""
    arm, ratio = arms[0], value_of(arms[0], TWIN_RATIO)
    if len(arms) > 1 or arm.flatness == "unknown" or not (has_separate_twin(arm) and ratio.n):
        return []
    return [f"compared with its fair twin (the same steps, exact averaging), it is {hundredths(ratio)} times as sharp"]


def _sam(arms: Sequence[Arm]) -> list[str]:
    """Say how much the SAM twin reproduces of the difference in log sharpness between D-SGD and the fair twin."""
    name, subject = common_name(arms), "the SAM twin "
    origin = " from the fair twin" if any(map(has_separate_twin, arms)) else ""
    change = f"{name}'s change in log sharpness{origin}"
    phrases = {
        MATCHES: f"{subject}matches {change}",
        OVERSHOOTS: f"{subject}overshoots {change}",
        FALLS_SHORT: f"{subject}falls short of {change}",
        DIFFERS: f"{subject}does not match {name}'s sharpness",
        TWIN_FAILED: f"{subject}does not match {name}, since one of them failed in most seeds",
        "unclear": f"it is undecided whether the SAM twin matches {name}",
        NO_DIFFERENCE: f"there is no clear difference in sharpness{origin} for SAM to explain",
    }

    def phrase(arm: Arm) -> str:
        if arm.conclusion != NOTHING:
            return phrases[arm.conclusion]
        reason = "as for a quadratic loss" if "share" in arm.missing else "because the replicas were equal"
        return f"SAM has nothing to explain, {reason}" if len(arms) == 1 else "SAM has nothing to explain"

    def numbers(some: Sequence[Arm]) -> str:
        if some[0].conclusion == DIFFERS:
            ratios = [value_of(arm, f"sharpness_ratio_vs_{arm.twins[1]}") for arm in some]
            return f"{name} is {spanned(ratios, hundredths)} times as sharp"
        if some[0].conclusion in (MATCHES, OVERSHOOTS, FALLS_SHORT):
            return f"{spanned([value_of(arm, SHARE) for arm in some], percent)} of it"
        return ""

    if all(arm.conclusion == NO_DIFFERENCE for arm in arms):
        return [phrases[NO_DIFFERENCE]]
    wordings = []
    for wording in _outcomes(arms, phrase, numbers, subject):
        before, first, after = wording.partition(change)
        wordings.append(before + first + after.replace(change, "it"))
    return wordings


def _failures(arms: Sequence[Arm]) -> list[str]:
    """Name the seeds that diverged, and those in which one of the answer's three models failed to train."""
    where = _where(arms, named)
    clauses = []
    runs: Counter[str] = Counter()
    for arm in arms:
        if arm.diverged:
            event = f"{listed([model_in_words(arm, model) for model in arm.diverged_twins or [DSGD]])} diverged"
            how_many = f"{len(arm.diverged)} of {arm.seeds + len(arm.diverged)} seeds" if arm.seeds else "all seeds"
            clauses.append(f"{event} in {how_many}{where([arm])}")
            runs[event] += len(arm.diverged)
        untrained = untrained_seeds(arm)
        failed = {"all models": untrained}
        failed |= {model_in_words(arm, model): {*arm.failed.get(model, ())} - untrained for model in peers_of(arm)}
        for who, seeds in failed.items():
            if seeds:
                which = "all seeds" if len(seeds) == arm.seeds > 1 else numbered("seed", sorted(seeds))
                clauses.append(f"{who} failed to train in {which}{where([arm])}")
                runs[f"{who} failed to train"] += len(seeds)
    if not clauses:
        return []
    total = sum(arm.seeds + len(arm.diverged) for arm in arms)
    counts = [f"{event} in {count} of {total} runs" for event, count in runs.items()]
    return [listed(clauses, ", and "), listed(counts, ", and ")]


def _twin_test_results(arms: Sequence[Arm]) -> list[str]:
    """Say where the SAM twin's test result differs from D-SGD's."""
    subject = "the SAM twin's "

    def phrase(arm: Arm) -> str:
        direction, _, how = twin_test_result(arm).partition(" ")
        if not direction or arm.conclusion == TWIN_FAILED:
            return ""
        return f"{subject}test {measure_of(arm)} is {direction} than {common_name(arms)}'s {how}".rstrip()

    def differences(some: Sequence[Arm]) -> str:
        measure = measure_of(some[0])
        found = [_negated(value_of(arm, f"{measure}_difference_vs_{arm.twins[1]}")) for arm in some]
        if twin_test_result(some[0]).endswith("seed"):  # the interval includes 0
            found = [Interval(one.estimate, None, None, one.n) for one in found]
        return _differences(found, measure)

    return _outcomes(arms, phrase, differences, subject)


def _differences(found: Sequence[Interval], measure: str) -> str:
    """Format differences. A range of means must not pass for a confidence interval."""
    text = spanned(found, lambda one: difference(one, measure))
    return f"means of {text}" if text and len(found) > 1 else text


def _negated(found: Interval) -> Interval:
    estimate, hi, lo = (None if value is None else -value for value in (found.estimate, found.lo, found.hi))
    return Interval(estimate, lo, hi, found.n)


def _gradient(arm: Arm) -> list[str]:
    share = value_of(arm, "share")
    if not share.n:
        return _heterogeneity([arm])
    claim = f"in the gradients of single steps, SAM explains {percent(share)} of the difference from SGD"
    return [f"{claim}, which data heterogeneity dominates" if is_heterogeneous(arm) else claim]


def _heterogeneity(arms: Sequence[Arm]) -> list[str]:
    claim = "data heterogeneity dominates the gradient difference"
    return _outcomes(arms, lambda arm: claim if is_heterogeneous(arm) else "", lambda _: "")


def _test_result(arm: Arm) -> list[str]:
    """Compare one arm's test result at the same learning rate. The training result shows if D-SGD just fits slower."""
    opening = f"at learning rate {arm.lr:.3g},"
    if is_centralized(arm):
        return [f"{opening} {arm.name} ends with the same test loss as {arm.compared_with}, to 0.01 %"]

    measure = measure_of(arm)
    in_test = _score(arm, reference_of(arm))
    if is_mistuned(arm) and measure == "accuracy":
        own, other = (value_of(arm, f"test_accuracy_{model}").estimate for model in (DSGD, reference_of(arm)))
        claim = f"{opening} {arm.name} reaches only {own:.0%} test accuracy and {arm.compared_with} {other:.0%}"
        return [f"{claim.replace('%', ' %')} (difference {in_test})"]

    relation = _relation(arm)
    if not relation:
        return []
    claim = f"against {arm.compared_with} {opening} {relation}"
    training = value_of(arm, f"train_{measure}_difference_vs_{reference_of(arm)}")
    in_training = difference(training, measure)
    if not training.n:
        return [f"{claim} ({in_test})"]
    if not excludes(training, 0.0):
        return [f"{claim} ({in_test}, and {in_training} in training {measure})"]
    direction = "higher" if (training.estimate or 0.0) > 0 else "lower"
    if relation.endswith(direction):
        return [f"{claim} ({in_test}), as is its training {measure} ({in_training})"]
    return [f"{claim} ({in_test}), but {arm.name}'s training {measure} is {direction} ({in_training})"]


def _relation(arm: Arm, name: str = "") -> str:
    """Say how the test result compares at the same learning rate; nothing if a failure explains that."""
    outcome, measure = same_rate_outcome(arm), measure_of(arm)
    subject = f"{name or arm.name}'s test {measure} is"
    if outcome in FAILURES:
        return ""
    if outcome == "equal":
        return f"{subject} within {MARGINS[measure]}"
    if outcome == "unclear":
        return f"the difference in test {measure} is undecided"
    return f"{subject} {'higher' if (outcome == 'better') == (BETTER[measure] > 0) else 'lower'}"


def _test_results(arms: Sequence[Arm]) -> list[str]:
    """Compare the test results of several arms at the same learning rate."""
    name, measure = common_name(arms), measure_of(arms[0])
    clauses = _outcomes(arms, lambda arm: _relation(arm, name), _scores(reference_of), f"{name}'s test {measure} is ")
    wordings = [f"against {common_reference(arms)} at the same rate, {clause}" for clause in clauses]
    if wordings and all(same_rate_outcome(arm) == "worse" and _fits_less(arm) for arm in arms):
        wordings.insert(0, f"{wordings[0]}, as is its training {measure}")
    return wordings


def _scores(other: Callable[[Arm], str | None]) -> Some:
    """Return the function that formats D-SGD's test results minus those of another model."""

    def text(some: Sequence[Arm]) -> str:
        measure = measure_of(some[0])
        found = [value_of(arm, f"{measure}_difference_vs_{other(arm)}") for arm in some if measure_of(arm) == measure]
        return _differences(found, measure)

    return text


def _score(arm: Arm, model: str) -> str:
    return _scores(lambda _: model)([arm])


def _fits_less(arm: Arm) -> bool:
    training = value_of(arm, f"train_{measure_of(arm)}_difference_vs_{reference_of(arm)}")
    return excludes(training, 0.0) and BETTER[measure_of(arm)] * (training.estimate or 0.0) < 0


def _rival(arm: Arm) -> list[str]:
    """Give the numbers against the best other learning rate. The test set has chosen it, so they get no verdict."""
    if len(arm.rivals) < 2:
        return []
    rival = best_rival(arm)
    if rival is None:
        return [NO_STABLE_RIVAL]
    rate = _multiple(arm.rivals[rival])
    subject, sharp = f"{arm.name} scores", "is {} times as sharp"
    if not by_accuracy(arm):
        subject, sharp = f"{arm.name}'s excess loss is", "its sharpness ratio {}"
    score = f"{subject} {_score(arm, rival)}"
    chosen = ""
    if len(arm.rivals) > 2:
        has_diverged = any(diverged_seeds(arm, other) for other in arm.rivals if other != SAME_RATE)
        chosen = " (best stable alternative)" if has_diverged else " (best alternative tried)"
    claim = f"against {arm.compared_with} at {rate} the learning rate{chosen}, {score}"
    clauses = [claim, f"{score} against {rate} the centralized rate"]
    ratio = value_of(arm, f"sharpness_ratio_vs_{rival}")
    if ratio.n and not is_untrained(arm):
        clauses.insert(0, f"{claim} and {sharp.format(hundredths(ratio))}{scale_of([arm])}")
    return clauses


def _multiple(factor: float) -> str:
    return MULTIPLES.get(factor, f"{factor:g} times")


def _rivals(arms: Sequence[Arm]) -> list[str]:
    """Say where centralized training at another learning rate clearly beats D-SGD. The report has the rest."""
    if all(len(arm.rivals) < 2 for arm in arms):
        return []
    if not any(best_rival(arm) for arm in arms if arm.seeds):
        return [NO_STABLE_RIVAL]

    def phrase(arm: Arm) -> str:
        rival = best_rival(arm)
        if rival is None or outcome_against(arm, rival) != "worse":
            return ""
        return f"{common_name(arms)} clearly loses to another centralized learning rate"

    return _outcomes(arms, phrase, _scores(best_rival))


def _limits(arms: Sequence[Arm]) -> list[str]:
    """Say where the training or the test set is the limit, and how many seeds would decide the rest."""
    facts = _limiting_facts(arms, _where(arms, named))
    # The report has what does not fit.
    clauses = [", and ".join(facts[:count]) for count in range(len(facts), 0, -1)]
    return [*clauses, *_limiting_facts(arms, _where(arms, counted))[:1]]


def _limiting_facts(arms: Sequence[Arm], place: Some) -> list[str]:
    facts = []
    advice = _seed_advice(arms, place)
    if stalled := [arm for arm in arms if untrained_seeds(arm)]:
        facts.append(f"train longer or at another learning rate{place(stalled)} before you add seeds")
    rival = best_rival(arms[0]) if len(arms) == 1 else None  # only then does the answer give its numbers
    if rival and (seeds := sorted({*arms[0].failed.get(rival, ())} - untrained_seeds(arms[0]))):
        rate = _multiple(arms[0].rivals[rival])
        facts.append(f"centralized training at {rate} the rate failed in {numbered('seed', seeds)}")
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


def _seed_advice(arms: Sequence[Arm], place: Some) -> str:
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
            if total and total <= NEXT_SEEDS:
                return f"too few seeds leave {question} open: try --seeds {total}"
            needed = f"about {total}" if total else f"over {most_feasible(trained)}"
            return f"deciding {question} may take {needed} seeds: try --seeds {NEXT_SEEDS} for a better estimate"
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
