"""Build the answer's clauses: name the settings in which an outcome holds, and choose a wording that is short."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import product

from dsgd.study.equivalence.findings import Arm
from dsgd.study.equivalence.tables import has_batches, setting_of

MOST_WORDS = 25  # of a sentence, in which a confidence interval is part of its number
INTERVAL = re.compile(r" \[[^\]]*\]| ± \S+")
IN_THE_TABLE = "is in the table"

Groups = Mapping[str, Sequence[Arm]]


def grouped(arms: Sequence[Arm], outcome: Callable[[Arm], str]) -> dict[str, list[Arm]]:
    """Group the arms by an outcome, in their order, but with the undecided ones last."""
    groups: dict[str, list[Arm]] = {}
    for arm in sorted(arms, key=lambda arm: outcome(arm) == "unclear"):
        groups.setdefault(outcome(arm), []).append(arm)
    return groups


def outcomes(groups: Groups, arms: Sequence[Arm], value: Callable[[Arm], str] | None = None) -> str:
    """List the phrases that key the groups, each with the arms where it holds, and with their values if given."""
    clauses = []
    for phrase, some in groups.items():
        if value is None:
            clauses.append(f"{phrase}{where(some, arms)}")
        else:
            places = [f"{where([arm], arms)} ({value(arm)})" for arm in some]
            clauses.append(phrase + " and".join(places))
    return listed(clauses)


def where(some: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Name some of several arms, after a space: by their batch sizes, by one setting, or one by one."""
    if len(arms) == 1:
        return ""
    if len(some) == len(arms):
        which = "both" if len(arms) == 2 else "all"
        return f" in {which} settings" if arms[0].settings else f" at {which} batch sizes"

    totals = [*dict.fromkeys(arm.batch for arm in some)]
    has_totals = has_batches(arms) and len({arm.batch for arm in arms}) > 1
    if has_totals and [arm for arm in arms if arm.batch in totals] == some:
        return f" at {numbered('batch size', totals)}"
    for name in some[0].settings:
        values = [*dict.fromkeys(str(arm.settings.get(name)) for arm in some)]
        if [arm for arm in arms if str(arm.settings.get(name)) in values] == some:
            return f" for {listed([f'{name}={value}' for value in values])}"
    if has_totals:
        return f" for {listed([f'{setting_of(arm)} at batch size {arm.batch}' for arm in some])}"
    return f" for {listed([*map(setting_of, some)])}"


def numbered(noun: str, numbers: Sequence[object]) -> str:
    """Return "seed 3", or "seeds 1 and 3"."""
    nouns = noun if len(numbers) == 1 else f"{noun}s"
    return f"{nouns} {listed([*map(str, numbers)])}"


def listed(texts: Sequence[str]) -> str:
    """Return "a, b and c"."""
    return " and ".join(filter(None, (", ".join(texts[:-1]), texts[-1])))


def joined(firsts: Iterable[str], seconds: Iterable[str]) -> list[str]:
    """Join each first clause with each second one, in their order of preference."""
    return [f"{first}, and {second}" for first, second in product(firsts, seconds)]


def is_short(sentence: str) -> bool:
    return len(INTERVAL.sub("", sentence).split()) <= MOST_WORDS


def first_short(sentences: Sequence[str]) -> str:
    """Return the first sentence that is short enough, or else the last one."""
    return next(filter(is_short, sentences), sentences[-1])
