"""Put the findings into a few sentences."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dsgd.statistics import Interval
from dsgd.study.equivalence.findings import (
    DSGD,
    MOST,
    NOTHING,
    SOME,
    Arm,
    change_of,
    is_unchanged,
    middle_in_words,
    path_of,
    value_of,
)
from dsgd.study.equivalence.plan import BASELINE, Rate
from dsgd.study.equivalence.tables import digits, has_batches, hundredths, name_of, percent, setting_of

QUESTION = "Does average-direction SAM explain how this run of D-SGD differs from centralized training?"
DIFFERENCE = "the difference between D-SGD's mean gradient and SGD's"
UNRESOLVED = {
    "zero": "is zero, as for a quadratic loss",
    "rounding": "is lost in rounding error",
    "sampling": "is lost in sampling error (raise --examples)",
}
UNDECIDED = ("at least partly", "at least in the gradient", "at most partly", "unclear")
CLAIMS = {  # each has SAM as its subject
    "yes": "explains most of D-SGD's effect on both the gradient and the trained model",
    "at least partly": "explains at least part of D-SGD's effect on the trained model",
    "partly": "explains part of D-SGD's effect on the trained model",
    "at least in the gradient": "accounts for D-SGD's gradient at least in part, with the trained model undecided,",
    "in the gradient only": "accounts for D-SGD's gradient at least in part, but not for the trained model,",
    "at most partly": "explains at most part of D-SGD's effect",
    "no": "does not explain D-SGD's effect",
    "unclear": "is neither confirmed nor ruled out",
    NOTHING: "has nothing to explain",
    "diverged": "cannot be tested, since training diverged,",
}
SIDES = {"below": "below", "at": "at", "above": "above", "unclear": "on an undecided side of"}
LONGEST_LIST = 80  # characters of the settings that one clause names; the table names all


def answer_of(arms: Sequence[Arm], rate: Rate) -> str:
    """Return the answer, which begins with the conclusion."""
    if all(arm.verdict == "diverged" for arm in arms):
        return f"No answer: the runs diverged ({arms[0].diverged[0]}). Lower the learning rate."
    if all(arm.verdict == "no spread" for arm in arms):
        return (
            "There is nothing to explain: the replicas were equal at every evaluation. "
            "Use a topology or an algorithm that does not reach consensus in each step."
        )
    if all(arm.conclusion == NOTHING for arm in arms):
        return f"There is nothing to explain: {DIFFERENCE} {UNRESOLVED['zero']}."
    if len(arms) == 1:
        sentences = [_of_gradient(arms[0]), _of_shards(arms[0]), _of_training(arms[0])]
    else:
        sentences = [*_of_sweep(arms), *(_of_batches(arms, rate) if has_batches(arms) else ())]
    if any(arm.conclusion in UNDECIDED and arm.seeds > 1 and not arm.missing for arm in arms):
        sentences.append("More seeds are needed to narrow the answer.")
    return " ".join(filter(None, sentences))


def _of_gradient(arm: Arm) -> str:
    share = arm.values["share"]
    opening = "One seed cannot decide" if arm.seeds == 1 else arm.conclusion.capitalize()
    if share.estimate is None:
        return f"Unclear: {DIFFERENCE} {UNRESOLVED[arm.missing['share']]}."
    if share.estimate > 0:
        return f"{opening}: average-direction SAM explains {percent(share)} of {DIFFERENCE}."
    amount = "almost none" if share.hi is not None and share.hi < SOME else "an uncertain part"
    return f"{opening}: average-direction SAM explains {amount} of {DIFFERENCE} (fraction explained: {percent(share)})."


def _of_shards(arm: Arm) -> str:
    """Say what else is in the gradient difference where each replica has its own shard."""
    sam, own, cosine, common = (
        value_of(arm, name) for name in ("sam_term", "heterogeneity_term", "cosine", "common_share")
    )
    sentences = []
    if sam.n and own.n:
        opposed = f"; the two work against each other (cosine {hundredths(cosine)})" * ((cosine.hi or 0.0) < 0)
        sentences.append(
            f"The replicas' shards differ, which adds a heterogeneity term {hundredths(own)} times as long as that "
            f"difference. SAM's term is {hundredths(sam)} times as long{opposed}."
        )
    if common.n:
        sentences.append(f"On the common loss, which has no heterogeneity term, SAM explains {percent(common)}.")
    return " ".join(sentences)


def _of_training(arm: Arm) -> str:
    """Say how sharp D-SGD ends, how much of that the SAM twin reproduces, and what the baseline predicts."""
    own, sam, baseline = (value_of(arm, f"sharpness_ratio_{model}") for model in (DSGD, arm.twins[1], BASELINE))
    path, share = path_of(arm.values), arm.values["sharpness_share"]
    distance = f" SAM explains {percent(path)} of D-SGD's distance from centralized training."
    distance *= (path.lo or 0.0) >= SOME
    if own.estimate is None or sam.estimate is None:
        why = arm.missing.get("sharpness", "a model ends without a positive Hessian eigenvalue")
        return f"The sharpness cannot be compared: {why.rstrip('.')}.{distance}"
    if share.lo is None or share.hi is None or not change_of(own):
        reading = ": the sharpness does not change" if is_unchanged(own) else ": a change is neither shown nor excluded"
    elif share.lo >= SOME:
        amount = "most" if share.lo >= MOST else "part" if share.hi < MOST else f"at least {100 * share.lo:.0f} %"
        reading, distance = f", which reproduces {amount} of the change", ""
    elif change_of(sam) == -change_of(own):
        reading = ", which is the opposite change"
    else:
        reading = ", which does not match" if share.hi < SOME else ": how well they match is unclear"
    predicted = f" The centralized SAM baseline predicts {hundredths(baseline)} from the graph's spectrum."
    if "heterogeneity_term" in arm.values:  # the shards change the centralized twin too, so the ratio predicts nothing
        iid, here = (digits(value_of(arm, f"sharpness_{model}")) for model in (BASELINE, DSGD))
        predicted = f" D-SGD's sharpness is {here}; for IID data, the centralized SAM baseline predicts {iid}."
    return (
        f"D-SGD ends {hundredths(own)} times as sharp as centralized training, and SAM with D-SGD's covariance "
        f"{hundredths(sam)} times{reading * (arm.seeds > 1)}.{predicted * bool(baseline.n)}{distance}"
    )


def _of_sweep(arms: Sequence[Arm]) -> list[str]:
    """Say where each conclusion holds, and the range of the fraction explained."""
    groups = {claim: some for name, claim in CLAIMS.items() if (some := [a for a in arms if a.conclusion == name])}
    claims = "; it ".join(f"{claim} {_where(some, arms)}" for claim, some in groups.items())
    sentences = [f"Average-direction SAM {claims}."]
    if max(arm.seeds for arm in arms) == 1:
        sentences = ["One seed cannot decide whether average-direction SAM explains D-SGD."]
    if shares := _range(arms, "share", percent):
        sentences.append(f"SAM explains {shares} of {DIFFERENCE}.")
    if lengths := _range(arms, "heterogeneity_term", hundredths):
        sentences.append(f"Sharded data add a heterogeneity term {lengths} times as long as that difference.")
    if common := _range(arms, "common_share", percent):
        sentences.append(f"On the common loss of the shards, SAM explains {common}.")
    return sentences


def _of_batches(arms: Sequence[Arm], rate: Rate) -> list[str]:
    """Say on which side of the stability threshold each batch size lies, and how the regulariser scales."""
    sides = {words: some for side, words in SIDES.items() if (some := [arm for arm in arms if arm.threshold == side])}
    clauses = [
        f"{words} {'the threshold' if place else 'its stability threshold'} {_where(some, arms)}"
        for place, (words, some) in enumerate(sides.items())
    ]
    _, when = middle_in_words(arms)
    threshold = f"{when.capitalize()}, D-SGD is {', and '.join(clauses)}."
    sentences = [threshold if sides else "The side of the stability threshold is not known for these runs."]

    first = [*{setting_of(arm): arm for arm in arms}.values()]  # one arm of each setting
    if not (powers := _range(first, "power", hundredths)):
        return [
            *sentences,
            "SAM's regulariser has no scaling exponent: no seed has a positive one at every batch size.",
        ]
    opening = "With a learning rate proportional to the batch size"
    if rate == "fixed":
        opening = "At a fixed learning rate" + f" of {arms[0].lr:g}" * (len({arm.lr for arm in arms}) == 1)
    theory = f"linear theory gives {'-1' if rate == 'fixed' else '+1'}, but only far below the threshold"
    return [*sentences, f"{opening}, SAM's regulariser scales with the batch size with exponent {powers}; {theory}."]


def _where(some: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Name some of the arms: by their batch sizes, by one setting that selects them, or one by one."""
    totals = dict.fromkeys(arm.batch for arm in some)
    if has_batches(arms) and [arm for arm in arms if arm.batch in totals] == some:
        return f"at total batch size{'s' * (len(totals) > 1)} {_listed([*map(str, totals)])}"
    if len(some) == len(arms):
        return "in both settings" if len(arms) == 2 else f"in all {len(arms)} settings"
    for name, value in some[0].settings.items():
        if [arm for arm in arms if arm.settings.get(name) == value] == some:
            return f"for {name}={value}"
    named = _listed([f"({name_of(arm)})" for arm in some])
    return f"for {named}" if len(named) <= LONGEST_LIST else f"in {len(some)} of the {len(arms)} settings"


def _range(arms: Sequence[Arm], name: str, text: Callable[[Interval], str]) -> str:
    found = sorted((one for arm in arms if (one := value_of(arm, name)).n), key=lambda one: one.estimate or 0.0)
    return f"between {text(found[0])} and {text(found[-1])}" if len(found) > 1 else "".join(map(text, found))


def _listed(texts: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(texts[:-1]), texts[-1])))
