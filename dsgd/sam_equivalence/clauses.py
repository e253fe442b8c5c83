"""Build the answer's clauses: name the settings in which an outcome holds, and choose a wording that is short."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from textwrap import wrap

from dsgd.sam_equivalence.trends import BATCH, Place

WIDTH = 100  # of the terminal
MOST_LINES = 3  # of a sentence
INTERVAL = re.compile(r" \[[^\]]*\]| ± \S+")
NO_BREAK = "\N{NO-BREAK SPACE}"

Where = Callable[[Sequence[Place], Sequence[Place]], str]  # names some of all places, after a space


def outcomes[Item](
    items: Sequence[tuple[Place, Item]],
    places: Sequence[Place],
    phrase: Callable[[Item], str],
    value: Callable[[Sequence[Item]], str],
    subject: str = "",
) -> list[str]:
    """Say each phrase with the places where it holds, in several wordings from the most detailed to the briefest.

    Args:
        items: Arms or trends, each after its place.
        places: All places of the sweep.
        phrase: The outcome of an item; empty for one that is not mentioned.
        value: The number of the items that share a phrase, for a parenthesis; empty for none.
        subject: The beginning of some phrases. These come first, and only the first keeps it.
    """
    groups: dict[str, list[tuple[Place, Item]]] = {}
    for place, item in sorted(items, key=lambda pair: not phrase(pair[1]).startswith(subject)):
        if phrase(item):
            groups.setdefault(phrase(item), []).append((place, item))
    if not groups:
        return []

    def wording(locate: Where, has_values: bool) -> str:
        clauses: list[str] = []
        for text, pairs in groups.items():
            clause = text.removeprefix(subject) if clauses else text
            clause += locate([place for place, _ in pairs], places)
            number = value([item for _, item in pairs])
            clauses.append(f"{clause} ({number})" if number and has_values else clause)
        return listed(clauses, ", and ")

    return [wording(named, True), wording(counted, True), wording(counted, False)]


def named(some: Sequence[Place], places: Sequence[Place]) -> str:
    """Name some of several places: by the values of one setting, or one by one."""
    if len(some) == len(places):
        return counted(some, places)
    for name in some[0]:
        values = [*dict.fromkeys(str(place.get(name)) for place in some)]
        if [place for place in places if str(place.get(name)) in values] == some:
            return f" at {numbered('batch size', values)}" if name == BATCH else f" for {name}={listed(values)}"
    return f" for {listed([*map(place_text, some)])}"


def counted(some: Sequence[Place], places: Sequence[Place]) -> str:
    """Count some of several places."""
    if len(places) == 1:
        return ""
    how_many = f"{len(some)} of {len(places)}"
    if len(some) == len(places):
        how_many = "both" if len(places) == 2 else "all"
    return f" at {how_many} batch sizes" if [*places[0]] == [BATCH] else f" in {how_many} settings"


def place_text(place: Mapping[str, object]) -> str:
    """Format swept settings, such as `topology=ring n=8 total batch 64`."""
    return " ".join(f"total batch {value}" if name == BATCH else f"{name}={value}" for name, value in place.items())


def numbered(noun: str, numbers: Sequence[object]) -> str:
    """Return "seed 3", or "seeds 1 and 3"."""
    nouns = noun if len(numbers) == 1 else f"{noun}s"
    return f"{nouns} {listed([*map(str, numbers)])}"


def listed(texts: Sequence[str], last: str = " and ") -> str:
    """Return "a, b and c"."""
    return last.join(filter(None, (", ".join(texts[:-1]), texts[-1])))


def lines_of(sentence: str) -> list[str]:
    """Break a sentence into lines, but not between a number and its unit or interval."""
    glued = INTERVAL.sub(lambda match: match[0].replace(" ", NO_BREAK), sentence).replace(" %", f"{NO_BREAK}%")
    glued = re.sub(r"(?<=\d) points", f"{NO_BREAK}points", glued)
    lines = wrap(glued, WIDTH, break_on_hyphens=False, subsequent_indent="  ")
    return [line.replace(NO_BREAK, " ") for line in lines]


def is_short(sentence: str) -> bool:
    return len(lines_of(f"{sentence}.")) <= MOST_LINES


def first_short(sentences: Sequence[str]) -> str:
    """Return the first sentence that is short enough, or else the last one."""
    return next(filter(is_short, sentences), sentences[-1])
