"""Labels with formulas and citations. Only those that the user passes with `math=True` are read for them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from dsgd.errors import bad_value
from dsgd.reports.formatting import symbols, without_controls

FORMULA = r"\\\$|\$(?:\\.|[^$\\])+\$"  # or an escaped dollar sign, which LaTeX and matplotlib read alike
CITATION = r"~?\\cite[a-z]*\*?(?:\[[^\]]*\])*\{[^{}]*\}"  # also \citep[p. 3]{key}


class MathLabel(str):
    """A text of `pieces`, of which those with an odd index are formulas and citations. `+` keeps them apart."""

    pieces: Sequence[str]

    @classmethod
    def of(cls, pieces: Sequence[str]) -> MathLabel:
        label = cls("".join(pieces))
        label.pieces = pieces
        return label

    def __add__(self, other: str) -> MathLabel:
        first, *others = pieces_of(other)
        return MathLabel.of([*self.pieces[:-1], self.pieces[-1] + first, *others])

    def __radd__(self, other: str) -> MathLabel:
        return MathLabel.of([other + self.pieces[0], *self.pieces[1:]])


def pieces_of(text: str) -> list[str]:
    """Split a text into pieces, of which those with an odd index are markup. Only a user's labels bring any."""
    return [*text.pieces] if isinstance(text, MathLabel) else [text]


def with_math(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels as those with markup. Raise KnobError for the usual slips that LaTeX would stop at."""
    marked: dict[str, str] = {}
    for text, label in labels.items():
        marked[text] = MathLabel.of(re.split(f"({FORMULA}|{CITATION})", label))
    for formula in _formulas(marked):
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
        return labels[name] + equals + value
    return labels.get(text, text)


def _formulas(labels: Mapping[str, str]) -> list[str]:
    markup = [piece for label in labels.values() for piece in pieces_of(label)[1::2]]
    return [piece for piece in markup if re.fullmatch(FORMULA, piece)]


def formulas_in(labels: Mapping[str, str]) -> list[str]:
    """Return the formulas of the labels. Raise KnobError for one that matplotlib cannot draw."""
    from matplotlib.mathtext import MathTextParser

    formulas = _formulas(labels)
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
    first, *others = pieces_of(text)
    pieces = [first]
    for markup, after in zip(others[::2], others[1::2], strict=True):
        if re.fullmatch(FORMULA, markup):
            pieces += [markup, after]
        else:
            pieces[-1] = pieces[-1].removesuffix(" ") + after
    pieces[::2] = [symbols(without_controls(piece)) for piece in pieces[::2]]
    if has_formula("".join(pieces), _formulas(labels)):
        pieces[::2] = [piece.replace("$", r"\$") for piece in pieces[::2]]
    return "".join(pieces)


def has_formula(text: str, formulas: Sequence[str]) -> bool:
    """Return True if matplotlib is to read a text for formulas. A name that spells one has its signs escaped."""
    return any(formula in text or formula.replace("$", r"\$") in text for formula in formulas)
