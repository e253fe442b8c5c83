"""Join the spellings of one class, category or owner, such as yes and Yes, and find the doubtful ones."""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from dsgd.data_arrays.encoding import LetterCase as LetterCase

MERGED = "spellings merged"  # begins the note, by which the stored runs on such data are recognised
CLEAR_MAJORITY = 2 / 3


@dataclass(frozen=True)
class Spellings:
    """The values that a column's texts stand for.

    Args:
        called: The name of the value, for each text. Number the values in the sorted order of their names.
        note: The words for the data line; empty if every text is its own name.
        doubt: The finding of texts that are counted apart, but may mean the same; empty if there are none. The
            setting `letter_case` decides them.
    """

    called: Mapping[str, str]
    note: str = ""
    doubt: str = ""


def spellings_of(column: str, counts: Mapping[str, int], letter_case: LetterCase = "auto") -> Spellings:
    """Join the texts that differ only in letter case, spaces or invisible signs.

    Args:
        column: The name of the column, for the note and the doubt.
        counts: The number of training rows with each text; 0 for a text that only other splits have.
        letter_case: "ignore" also joins single letters, and texts that differ in a last period or in the form of a
            letter, such as its width. "auto" doubts these. "keep" joins and doubts nothing.

    >>> spellings_of("label", {"yes": 40, "Yes": 2, "no": 50}).called
    {'yes': 'yes', 'Yes': 'yes', 'no': 'no'}
    """
    if letter_case == "keep":
        return Spellings({text: text for text in counts})
    styles: Counter[tuple[bool, bool]] = Counter()
    for text, count in counts.items():
        styles[_style(text)] += count

    called: dict[str, str] = {}
    for texts in _alike(counts, letter_case):
        called |= dict.fromkeys(texts, _usual(texts, counts, styles))

    note = doubt = ""
    if changed := sorted(text for text, name in called.items() if text != name):
        note = f"{MERGED} in column {column[:40]!r}: {changed[0][:40]!r} is {called[changed[0]][:40]!r}"
        if len(changed) > 1:
            note += f", and {len(changed) - 1:,} more"
    if pairs := [names for names in _alike(sorted({*called.values()}), "ignore") if len(names) > 1]:
        one, other = pairs[0][:2]
        doubt = f"got {one[:40]!r} and {other[:40]!r} in column {column!r}, which may mean the same"
    return Spellings(called, note, doubt)


def plain_spelling(text: str, letter_case: LetterCase) -> str:
    """Simplify a text, so that the spellings which are one value under `letter_case` become equal."""
    if letter_case == "keep":
        return text
    visible = "".join(sign for sign in text if sign.isspace() or unicodedata.category(sign) not in ("Cc", "Cf"))
    plain = " ".join(unicodedata.normalize("NFC", visible).split())
    if letter_case == "ignore":
        folded = unicodedata.normalize("NFKC", plain).casefold()
        return folded.rstrip(".") or folded
    # Single letters are often codes, or the classes of handwriting, in which case matters. So it does in Aa and aa.
    return plain if len({*plain.casefold()}) == 1 else plain.casefold()


def _alike(texts: Iterable[str], letter_case: LetterCase) -> list[list[str]]:
    """Group the texts that have one plain spelling."""
    groups: dict[str, list[str]] = {}
    for text in texts:
        groups.setdefault(plain_spelling(text, letter_case), []).append(text)
    return [*groups.values()]


def _usual(texts: list[str], counts: Mapping[str, int], styles: Mapping[tuple[bool, bool], int]) -> str:
    """Return the spelling that most rows have.

    Without a clear majority, as in a table that was joined from two files, the column's usual style decides. A vote
    for each value could give "Yes" and "no", which sort in another order than the values of either file.
    """
    total = sum(counts[text] for text in texts)

    def rank(text: str) -> tuple[object, ...]:
        is_clear = counts[text] >= CLEAR_MAJORITY * total
        return is_clear, styles[_style(text)], _style(text), counts[text], text.isprintable(), -len(text), text

    return max(texts, key=rank)


def _style(text: str) -> tuple[bool, bool]:
    return text.islower(), text.isupper()
