"""Turn docstrings, which are plain text with `names` in backticks, into Markdown."""

from __future__ import annotations

import re
from collections.abc import Sequence
from inspect import cleandoc, getdoc
from textwrap import dedent
from typing import Any

from dsgd.reports.formatting import BOUND, symbols

SPANS = re.compile(r"(`[^`]+`)")
ENTRY = re.compile(r"^    (\S.*?): (.*(?:\n     .*)*)", re.MULTILINE)  # of Args or Raises, with its further lines
MARKUP = re.compile(r"[*$<\[\\~]|(?<![^\W_])_|_(?![^\W_])|^[#>+]", re.MULTILINE)  # an underscore in a word is none
WILDCARD = re.compile(r"(?<=\s)\*(?=\s+stands\s+for\b)")  # any other * between spaces is a product
ARXIV = re.compile(r"arXiv (\d{4}\.\d{4,5})")
GREEK = {"alpha": "α", "beta": "β", "gamma": "γ", "delta": "δ", "eta": "η", "theta": "θ", "rho": "ρ", "xi": "ξ"}
LETTERS = re.compile(rf"(?<![A-Za-z_=\x22])(?:{'|'.join(GREEK)})(?![A-Za-z_=])|\bgrad (?=[LH'])")
SECTIONS = {"Args:": "Parameters", "Attributes:": "Attributes", "Raises:": "Raises"}
DOCTEST_OPTION = re.compile(r" +# doctest: .*")
CELL_BREAKS = str.maketrans({"|": r"\|", "\n": " "})


def markdown(text: str) -> str:
    """Plain text as Markdown that shows it: formulas in print's signs, papers linked, examples as code."""
    return "\n\n".join(map(_paragraph, cleandoc(text).split("\n\n")))


def _paragraph(text: str) -> str:
    head, _, below = text.partition("\n")
    if text.lstrip().startswith(">>>"):
        return f"```pycon\n{DOCTEST_OPTION.sub('', dedent(text))}\n```"
    if text.startswith("    "):
        return f"```text\n{dedent(text)}\n```"
    if head in ("Returns:", "Yields:"):
        return f"**{head}** {_typeset(' '.join(below.split()))}"
    if head in SECTIONS:
        entries = (f"- `{name}`: {_typeset(' '.join(said.split()))}" for name, said in ENTRY.findall(below))
        return "\n".join([f"**{SECTIONS[head]}:**", "", *entries])
    return _typeset(text)


def _typeset(text: str) -> str:
    def signs(part: str) -> str:
        greek = LETTERS.sub(lambda found: GREEK.get(found[0], "∇"), symbols(part)).replace("<-", "←")
        return greek.replace(BOUND, " ")  # so that a search in the repository finds the words

    # The hyphen of an indented item is no minus.
    text = re.sub(r"(?m)^( +)- ", "\\1\0", text)
    text = WILDCARD.sub("`*`", text)
    parts = (part if part.startswith("`") else signs(part) for part in SPANS.split(text))
    return ARXIV.sub(r"[arXiv \1](https://arxiv.org/abs/\1)", escaped("".join(parts))).replace("\0", "- ")


def escaped(text: str) -> str:
    """Plain text as Markdown that shows every character, and `names` as code."""
    return "".join(part if part.startswith("`") else MARKUP.sub(r"\\\g<0>", part) for part in SPANS.split(text))


def cell(text: str) -> str:
    """Markdown on one line, for a cell of a table."""
    return text.translate(CELL_BREAKS)


def documentation(part: Any) -> str:
    """The docstring of a part as Markdown."""
    return markdown(getdoc(part) or "")


def table(header: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    """A table whose cells are Markdown."""
    lines = [header, tuple("---" for _ in header), *(tuple(map(cell, row)) for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines) + "\n"
