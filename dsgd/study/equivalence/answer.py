"""Put the findings into at most four short sentences: seeds, generalisation, flatness, and what SAM explains."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence

from dsgd.statistics import FEW_SEEDS
from dsgd.study.equivalence.comparison import (
    ACCURACY_MARGIN,
    BOTH_FAILED,
    CENTRALIZED_FAILED,
    DSGD_FAILED,
    LOSS_MARGIN,
    RATIO,
    SHARPNESS_MARGIN,
    by_test_loss,
    has_accuracy,
    is_heterogeneous,
)
from dsgd.study.equivalence.findings import NOTHING, SOME, Arm, value_of
from dsgd.study.equivalence.plan import CENTRALIZED
from dsgd.study.equivalence.power import most_feasible
from dsgd.study.equivalence.tables import has_batches, name_of

QUESTION = "Does D-SGD generalise better than centralized SGD, and does SAM explain the difference?"
MOST_WORDS = 25  # of a sentence
LONGEST_PLACE = 40  # characters of the settings that one clause names; the table names all
NEXT_SEEDS = 10  # the most that an estimate from few seeds asks for at once
OPEN = {  # the questions of `Arm.seeds_needed`, in the reader's order
    "generalisation": "whether D-SGD generalises better",
    "flatness": "whether D-SGD ends flatter",
    "SAM": "whether SAM explains the difference",
}
FAILURES = {
    CENTRALIZED_FAILED: "Centralized SGD failed to train in {seeds}, so D-SGD's lead says nothing of generalisation.",
    DSGD_FAILED: "D-SGD does worse than centralized SGD, because D-SGD failed to train in {seeds}.",
    BOTH_FAILED: "Neither D-SGD nor centralized SGD lowered the loss, so their generalisation cannot be compared.",
}
WITHOUT_DIVERGED = ", not counting runs that diverged"
HETEROGENEITY = "heterogeneity"
NO_SPREAD = "SAM has nothing to explain, because the nodes' models were always equal: try a sparser topology."
SAM_SENTENCES = {  # the conclusions that need no number
    HETEROGENEITY: (
        "Data heterogeneity between the nodes, not SAM, is the main reason why D-SGD's gradients differ from "
        "centralized SGD's."
    ),
    NOTHING: "SAM has nothing to explain, because D-SGD's gradient equals centralized SGD's, as for a quadratic loss.",
    "no": "SAM does not explain how D-SGD differs from centralized SGD.",
    "at most partly": "SAM explains at most part of how D-SGD differs from centralized SGD.",
}
OF_MODELS = ("yes", "at least partly", "partly")  # the conclusions in which SAM explains some of the trained model
OF_GRADIENTS = ("at least in the gradient", "in the gradient only")
SAM_PHRASES = {  # for arms with different conclusions; each follows "SAM explains"
    "yes": "most of the difference",
    "at least partly": "at least part of the difference",
    "partly": "part of the difference",
    "at least in the gradient": "part of the gradient difference",
    "in the gradient only": "only part of the gradient difference",
    HETEROGENEITY: "less than data heterogeneity does",
    "at most partly": "at most part of the difference",
    "no": "almost nothing",
    NOTHING: "nothing (there is no difference)",
}


def answer_of(arms: Sequence[Arm]) -> str:
    """Return the answer about arms that have been `compared`."""
    trained = [arm for arm in arms if arm.seeds]
    if not trained:
        return "No answer: the runs diverged. Lower the learning rate."
    seeds = _of_seeds(trained)
    findings = [_of_generalisation(trained, arms), _of_flatness(trained, arms), _of_sam(trained, arms)]
    if seeds and any(arm.diverged for arm in arms):
        # Four sentences leave no room for another. That of the flatness always has room for the remark.
        place = 0 if _is_short(findings[0] + WITHOUT_DIVERGED) else 1
        findings[place] = f"{findings[place].removesuffix('.')}{WITHOUT_DIVERGED}."
    elif any(arm.diverged for arm in arms):
        findings.append(_of_divergence(arms))
    return " ".join(filter(None, (seeds, *findings)))


def sentences_of(answer: str) -> list[str]:
    """Split an answer into its sentences."""
    return re.split(r"(?<=\.) (?=[A-Z])", answer)


def _of_seeds(arms: Sequence[Arm]) -> str:
    """Say how many seeds would decide the first open question; nothing if none is open."""
    name = next((name for name in OPEN if any(name in arm.seeds_needed for arm in arms)), None)
    if name is None:
        return ""
    question = OPEN[name]
    undecided = [arm for arm in arms if name in arm.seeds_needed]
    trained = max(arm.seeds + len(arm.diverged) for arm in undecided)
    feasible = [total for arm in undecided if (total := arm.seeds_needed[name])]
    total = max(feasible, default=None)
    if total and all(arm.seeds == 1 for arm in undecided):
        return f"More seeds are needed, because one seed decides nothing: start with {total} in all (--seeds {total})."
    if trained < FEW_SEEDS and (total is None or total > NEXT_SEEDS):
        guess = total or f"over {most_feasible(trained)}"
        return f"More seeds are needed to tell {question}: perhaps {guess} in all, but try --seeds {NEXT_SEEDS} first."
    if total is None:
        return f"The seeds differ so much that even {most_feasible(trained)} may not tell {question}."
    amount = "perhaps" if trained < FEW_SEEDS else "about"  # so few seeds hardly tell their variance
    needed = f"More seeds are needed to tell {question}: {amount} {total} in all (--seeds {total})"
    return f"{needed}, though some settings need more." if len(feasible) < len(undecided) else f"{needed}."


def _of_divergence(arms: Sequence[Arm]) -> str:
    where = _where([arm for arm in arms if arm.diverged], arms)
    if all(not arm.seeds for arm in arms if arm.diverged):
        return f"Training diverged {where}."
    return f"Some seeds diverged {where}".rstrip() + ", and are not counted."


def _of_generalisation(trained: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Say whether D-SGD generalises better. Where the test loss says otherwise, claim only the accuracy."""
    by_accuracy = all(map(has_accuracy, trained))
    measure = "test accuracy" if by_accuracy else "test loss"
    margin = f"{100 * ACCURACY_MARGIN:g} point" if by_accuracy else f"{100 * LOSS_MARGIN:g} %"
    objection = _objection(trained, arms) if by_accuracy else ""
    groups = _grouped(trained, lambda arm: arm.generalisation)
    if len(groups) > 1 or by_accuracy != any(map(has_accuracy, trained)):
        return _of_mixed_generalisation(groups, arms, margin, objection)

    (outcome,) = groups
    where = _where(trained, arms) if len(trained) == len(arms) else ""
    if outcome in FAILURES:
        seeds = "this seed" if all(arm.seeds == 1 for arm in trained) else "some or all seeds"
        return FAILURES[outcome].format(seeds=seeds)
    if outcome == "equal" and objection:
        return _sentence(f"D-SGD is about as accurate as centralized SGD (within {margin})", objection)
    if outcome == "equal":
        return _sentence(
            "D-SGD generalises about as well as centralized SGD", where, f": its {measure} is within {margin}"
        )
    if outcome == "unclear" and len(arms) == 1:
        gap = _gap(trained)
        lead = f"So far, D-SGD's {measure} is {gap} than centralized SGD's"
        if gap.startswith("0.0 "):
            lead = f"So far, D-SGD's {measure} equals centralized SGD's"
        return _sentence(lead, ", which may be chance", objection)
    if outcome == "unclear":
        return _sentence(f"So far, neither D-SGD nor centralized SGD is clearly ahead in {measure}", objection)
    if objection:
        return _sentence(f"D-SGD's test accuracy is {_gap(trained)} than centralized SGD's", objection)
    return _sentence(f"D-SGD generalises {outcome} than centralized SGD", where, f": its {measure} is {_gap(trained)}")


def _of_mixed_generalisation(
    groups: Mapping[str, Sequence[Arm]], arms: Sequence[Arm], margin: str, objection: str
) -> str:
    """Return the most detailed sentence that is short enough."""
    every = [arm for some in groups.values() for arm in some]
    brief = {"better": "better", "worse": "worse", "equal": "about equal", "unclear": "undecided"}
    brief |= {CENTRALIZED_FAILED: "ahead only because centralized SGD failed", DSGD_FAILED: "worse"}
    brief |= {BOTH_FAILED: "meaningless (neither model trained)"}
    detailed = brief | {"equal": f"about equal (within {margin})"}
    if len({*map(has_accuracy, every)}) > 1:
        subject, detailed = "Against centralized SGD, D-SGD's test result is", brief
    else:
        subject = f"Against centralized SGD, D-SGD's test {'accuracy' if has_accuracy(every[0]) else 'loss'} is"
        detailed |= {outcome: _gap(groups[outcome]) for outcome in ("better", "worse") if outcome in groups}
    candidates = [_sentence(subject, _clauses(groups, phrases, arms), objection) for phrases in (detailed, brief)]

    better = len(groups.get("better", ()))
    counted = f"D-SGD clearly beats centralized SGD in {better or 'none'} of {len(arms)} settings"
    if behind := len(groups.get("worse", ())) + len(groups.get(DSGD_FAILED, ())):
        counted += f" and loses in {behind}"
    if failed := len(groups.get(CENTRALIZED_FAILED, ())) + len(groups.get(BOTH_FAILED, ())):
        counted += f" (centralized SGD failed in {failed})"
    if objection:
        counted += ", but test loss sometimes disagrees"
    return _first_short(*candidates, f"{counted}.")


def _objection(trained: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Return a clause about the test loss, if it is clearly better or worse where the accuracy is not."""
    by_loss = _grouped([arm for arm in trained if arm.generalisation not in FAILURES], by_test_loss)
    others = [
        outcome
        for outcome in ("better", "worse")
        if any(arm.generalisation != outcome for arm in by_loss.get(outcome, ()))
    ]
    if not others:
        return ""
    if len(others) > 1:
        return ", but test loss sometimes disagrees"
    (outcome,) = others
    if len(by_loss[outcome]) == len(trained):
        return f", but D-SGD's test loss is {outcome}"
    where = _where(by_loss[outcome], arms)
    if len(where.split()) > 4:
        return f", but D-SGD's test loss is sometimes {outcome}"
    return f", but D-SGD's test loss is {outcome} {where}"


def _gap(arms: Sequence[Arm]) -> str:
    """Say by how much D-SGD's accuracy or loss differs, in arms where it differs in the same direction."""
    if all(map(has_accuracy, arms)):
        gaps = [100 * (value_of(arm, "accuracy_difference").estimate or 0.0) for arm in arms]
        unit = "points"
    else:
        gaps = [100 * _relative_loss_difference(arm) for arm in arms]
        unit = "%"
    return f"{_span([abs(gap) for gap in gaps], '.1f')} {unit} {'higher' if gaps[0] > 0 else 'lower'}"


def _relative_loss_difference(arm: Arm) -> float:
    centralized = value_of(arm, f"test_loss_{CENTRALIZED}").estimate
    return (value_of(arm, "loss_difference").estimate or 0.0) / abs(centralized or 1.0)


def _of_flatness(trained: Sequence[Arm], arms: Sequence[Arm]) -> str:
    groups = _grouped(trained, lambda arm: arm.flatness)
    if len(groups) > 1:
        phrases = {"flatter": "flatter", "sharper": "sharper", "equal": "about as flat"}
        decided = {outcome: some for outcome, some in groups.items() if outcome in phrases}
        if not decided:
            return "Whether D-SGD ends in a flatter minimum is unclear."
        rest = "" if len(decided) == len(groups) else ", but elsewhere this is unclear"
        flatter = len(groups.get("flatter", ()))
        counted = f"D-SGD's minimum is clearly flatter in {flatter or 'none'} of {len(arms)} settings"
        if "sharper" in groups:
            counted += f" and sharper in {len(groups['sharper'])}"
        named = _sentence("D-SGD's minimum is", _clauses(decided, phrases, arms), rest)
        return named if _is_short(named + WITHOUT_DIVERGED) else f"{counted}."

    (outcome,) = groups
    if outcome == "unknown":
        return "The flatness of the minima could not be measured."
    if outcome == "unclear":
        return "Whether D-SGD ends in a flatter minimum is unclear."
    if outcome == "equal":
        return f"Both end in about equally flat minima (within {100 * (SHARPNESS_MARGIN - 1):.0f} %)."
    ratios = [value_of(arm, RATIO).estimate or 1.0 for arm in trained]
    if outcome == "flatter":
        less = _span([min(99.0, 100 * (1 - ratio)) for ratio in ratios], ".0f")
        return f"D-SGD ends in a flatter minimum, {less} % less sharp than centralized SGD's."
    return f"D-SGD ends in a sharper minimum, {_span(ratios, '.2f')} times as sharp as centralized SGD's."


def _of_sam(trained: Sequence[Arm], arms: Sequence[Arm]) -> str:
    outcomes = _grouped(trained, _sam_outcome)
    if len(outcomes) == 1:
        return _of_one_conclusion(next(iter(outcomes)), trained)
    explained = [arm for arm in trained if _sam_outcome(arm) in OF_MODELS]
    if set(outcomes) <= set(OF_GRADIENTS):
        return _of_one_conclusion("at least in the gradient", trained)
    if set(outcomes) <= set(OF_MODELS):
        return _of_one_conclusion("at least partly", trained)
    if set(outcomes) <= {*OF_GRADIENTS, *OF_MODELS} and all(map(_explains_gradients, trained)):
        amount = "most" if all(arm.conclusion == "yes" for arm in explained) else "part"
        what = "that in flatness" if all(map(_explains_flatness, explained)) else "that between the models"
        both = f"{_of_gradients(trained)}, and {_where(explained, arms)} also {amount} of {what}."
        if _is_short(both):
            return both

    groups = _grouped(trained, lambda arm: SAM_PHRASES.get(_sam_outcome(arm), ""))
    rest = ", but elsewhere this is unclear" if groups.pop("", None) else ""
    named = _sentence("SAM explains", _clauses(groups, {phrase: phrase for phrase in groups}, arms), rest)

    count = len(explained) or "none"
    counted = f"SAM is shown to explain at least part of the difference in {count} of {len(arms)} settings"
    if HETEROGENEITY in outcomes:
        counted += f", and data heterogeneity dominates in {len(outcomes[HETEROGENEITY])}"
    return _first_short(named, f"{counted}.")


def _sam_outcome(arm: Arm) -> str:
    return HETEROGENEITY if arm.conclusion != "yes" and is_heterogeneous(arm) else arm.conclusion


def _of_one_conclusion(outcome: str, arms: Sequence[Arm]) -> str:
    """Say what SAM explains. The conclusions are about gradients, flatness and distance, never about accuracy."""
    if outcome == NOTHING and all(arm.verdict == "no spread" for arm in arms):
        return NO_SPREAD
    if outcome in SAM_SENTENCES:
        return SAM_SENTENCES[outcome]
    if outcome == "unclear":
        return _of_unclear_sam(arms)

    gradients = _of_gradients(arms)
    if outcome == "in the gradient only":
        return f"{gradients}, but not the difference between the trained models."
    if outcome == "at least in the gradient":
        return f"{gradients}, but is not shown to explain the trained model."
    amount = {"yes": "most", "at least partly": "at least part", "partly": "part"}[outcome]
    if all(map(_explains_flatness, arms)):
        return f"SAM explains {amount} of this difference in flatness."
    return f"SAM explains {amount} of the difference between the two trained models."


def _of_gradients(arms: Sequence[Arm]) -> str:
    shares = _span([100 * (value_of(arm, "share").estimate or 0.0) for arm in arms], ".0f")
    return f"SAM explains {shares} % of the difference in gradients"


def _explains_gradients(arm: Arm) -> bool:
    return (value_of(arm, "share").lo or 0.0) >= SOME


def _explains_flatness(arm: Arm) -> bool:
    return arm.flatness in ("flatter", "sharper") and (value_of(arm, "sharpness_share").lo or 0.0) >= SOME


def _of_unclear_sam(arms: Sequence[Arm]) -> str:
    reasons = {arm.missing.get("share") for arm in arms}
    if reasons == {"sampling"}:
        return "Sampling error hides whether SAM explains the difference: raise --examples, not --seeds."
    if reasons == {"rounding"}:
        return "Rounding error hides whether SAM explains the difference, and more seeds will not help."
    return "Whether SAM explains the difference is unclear."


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
    if len(arms) == 1:
        return ""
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


def _sentence(*parts: str) -> str:
    """Join the parts that are not empty. One that begins with a comma or a colon follows without a space."""
    return re.sub(r" (?=[,:] )", "", " ".join(filter(None, parts))) + "."


def _is_short(sentence: str) -> bool:
    return len(sentence.split()) <= MOST_WORDS


def _first_short(*sentences: str) -> str:
    """Return the first sentence that is short enough, or else the last one."""
    return next(filter(_is_short, sentences), sentences[-1])
