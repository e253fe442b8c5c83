"""Give hints in error messages, from the field's terms in glossary.toml and from the spelling of known names."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection, Sequence
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

from topologies.arguments import closest


class Row(NamedTuple):
    """Terms that mean the same, separated by spaces, and what to write for them in dsgd."""

    terms: str
    ours: str
    note: str = ""

    @property
    def name(self) -> str:
        """Return the setting or the option of `ours`, without its value."""
        return re.split("[= ]", self.ours)[0]


class Hint(NamedTuple):
    """What a wrong word may mean, and a note on it. Either may be empty. As text it follows the word in a message."""

    meant: str = ""
    note: str = ""

    def __str__(self) -> str:
        question = f"did you mean {self.meant}? " if self.meant else ""
        text = f"{question}{self.note}".rstrip(". ")
        return f" ({text})" if text else ""


@cache
def sections() -> dict[str, list[Row]]:
    """Return the rows of the glossary by section."""
    content = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
    return {section: [Row(*row) for row in rows] for section, rows in content.items()}


@lru_cache(maxsize=4096)
def stem(word: str) -> str:
    """Reduce a word to what its spellings share: `--num-clients` and `Client` both give `client`."""
    word = re.sub(r"^-*((num|n|max|use|enable)[-_](?!partitions))?", "", word.lower())
    return re.sub(r"(?<=\w{3})(s|partitioner|strategy|logger)$", "", re.sub(r"[-_. ]", "", word).replace("ies", "y"))


def rows_for(section: str, word: str) -> list[Row]:
    """Return the rows of a section that have the word among their terms."""
    rows = [row for row in sections()[section] if same_word(word, row.terms.split())]
    return [row for row in rows if word.endswith(tuple(row.terms.split()))] or rows  # devices is not device


def same_word(word: str, names: Collection[str]) -> str | None:
    """Return the name of which the word is another spelling, if there is one."""
    return next((name for name in names if stem(name) == stem(word)), None)


def hint_for(word: str, known: Collection[str], rows: Sequence[Row] = ()) -> Hint:
    """Return what the word's `rows` in the glossary say, or else the known name that it spells or misspells."""
    if not rows:
        return Hint(same_word(word, known) or closest(word, known) or "")
    return Hint(" or ".join(row.ours for row in rows if row.ours), " ".join(row.note for row in rows if row.note))


def option_rows(word: str, options: Collection[str]) -> list[Row]:
    """Return the first row that translates a word to one of these options, or else the notes on it as an option."""
    rows = [row for row in (*rows_for("options", word), *rows_for("settings", word)) if row.name in options]
    return rows[:1] or [row for row in rows_for("options", word) if not row.ours]


def attribute_hint(section: str, name: str) -> str:
    """Return the end of the message for a missing attribute; empty if the glossary does not have its name."""
    rows = [] if name.startswith("_") else rows_for(section, name)
    return f"; did you mean {rows[0].ours}? {rows[0].note}".rstrip() if rows else ""
