"""Look up the field's terms in glossary.toml, to give hints in error messages."""

from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Iterable
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple


class Row(NamedTuple):
    """Terms that mean the same, separated by spaces, and what to write for them in dsgd."""

    terms: str
    ours: str
    note: str = ""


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
    return sorted(rows, key=lambda row: not word.endswith(tuple(row.terms.split())))  # devices is not device


def same_word(word: str, names: Iterable[str]) -> str | None:
    """Return the name of which the word is another spelling, if there is one."""
    names, wanted = list(names), stem(word)
    return word if word in names else next((name for name in names if stem(name) == wanted), None)


def closest(word: str, names: Iterable[str]) -> str | None:
    """Return the name of which the word is a misspelling, if there is one. Merely similar words do not count."""
    word = word[:60].lower()
    for name in difflib.get_close_matches(word, list(names)):
        numbers = [re.findall(r"\d+", spelling) for spelling in (word, name)]
        if all(numbers) and numbers[0] != numbers[1]:  # resnet34 is not resnet32
            continue
        if word != name and (word.endswith(name) or word.startswith(f"{name}_")):  # femnist, eval_batch_size
            continue
        least = 0.65 if word[:2] == name[:2] != "--" and abs(len(word) - len(name)) < 2 else 0.8
        if sorted(word) == sorted(name) or difflib.SequenceMatcher(None, word, name).ratio() >= least:
            return name
    return None


def attribute_hint(section: str, name: str) -> str:
    """Return the end of the message for a missing attribute; empty if the glossary does not have its name."""
    rows = [] if name.startswith("_") else rows_for(section, name)
    return f"; did you mean {rows[0].ours}? {rows[0].note}".rstrip() if rows else ""
