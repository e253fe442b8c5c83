"""Labels with formulas and citations. Only those that the user passes with `math=True` are read for them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from dsgd.errors import bad_value
from dsgd.reports.formatting import symbols, without_controls

FORMULA = r"\\\$|\$(?:\\.|[^$\\])+\$"  # or an escaped dollar sign, which LaTeX and matplotlib read alike
CITATION = r"~?\\cite[a-z]*\*?(?:\[[^\]]*\])*\{[^{}]*\}"  # also \citep[p. 3]{key}


class MathLabel(str):
    """A label whose formulas and citations are markup. All its other characters are text."""

    __slots__ = ()


def with_math(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels as those with markup. Raise KnobError for the usual slips that LaTeX would stop at."""
    marked: dict[str, str] = {text: MathLabel(label) for text, label in labels.items()}
    for formula in markup_in(marked, FORMULA):
        if not formula.isprintable():
            raise bad_value("labels", formula, r'a raw string, such as r"$\beta$"')
        if re.search(r"(?<!\\)%", formula):
            raise bad_value("labels", formula, r"\% for a per cent sign within a formula")
    for label in labels.values():
        if "$" in re.sub(FORMULA, "", label):
            raise bad_value("labels", label, r"dollar signs in pairs around formulas, and \$ for the sign itself")
    return marked


def relabelled(text: str, labels: Mapping[str, str]) -> str:
    """Return the label of a text. A text such as "lr = 0.1" that has none gets the label of its setting."""
    name, equals, value = text.partition(" = ")
    if text not in labels and labels.get(name):
        return f"{labels[name]}{equals}{value}"
    return labels.get(text, text)


def markup_in(labels: Mapping[str, str], pattern: str = f"{FORMULA}|{CITATION}") -> list[str]:
    """Return the formulas and citations of the labels that may have some, the longest first."""
    pieces: list[str] = []
    for label in labels.values():
        if isinstance(label, MathLabel):
            pieces += re.findall(pattern, label)
    return sorted(pieces, key=len, reverse=True)


def split_at(markup: Sequence[str], text: str) -> list[str]:
    """Split a text into pieces, of which those with an odd index are in `markup`."""
    return re.split(f"({'|'.join(map(re.escape, markup))})", text) if markup else [text]


def formulas_in(labels: Mapping[str, str]) -> list[str]:
    """Return the formulas of the labels. Raise KnobError for one that matplotlib cannot draw."""
    from matplotlib.mathtext import MathTextParser

    formulas = markup_in(labels, FORMULA)
    for formula in formulas:
        try:
            MathTextParser("path").parse(formula)
        except ValueError as error:
            reason = str(error).rpartition("Exception: ")[2].partition("  (at char")[0]
            wanted = f"a formula in matplotlib's subset of TeX (mathtext), which says: {reason}"
            raise bad_value("labels", formula, wanted) from None
    return formulas


def in_figure(text: str, labels: Mapping[str, str]) -> str:
    """Return a text that may contain labels for matplotlib: with their formulas as they are, and without citations."""
    for citation in markup_in(labels, CITATION):
        text = text.replace(f" {citation}", "").replace(citation, "")
    pieces = split_at(markup_in(labels, FORMULA), text)
    pieces[::2] = [symbols(without_controls(piece)) for piece in pieces[::2]]
    if len(pieces) > 1:  # matplotlib will read this text for formulas
        pieces[::2] = [piece.replace("$", r"\$") for piece in pieces[::2]]
    return "".join(pieces)
