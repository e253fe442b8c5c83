"""A table for a paper, and its forms: LaTeX, Markdown, CSV, HTML and aligned text."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from itertools import accumulate, chain, groupby, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.errors import one_line
from dsgd.reports.csv_cells import csv_text
from dsgd.reports.display import MOST_ROWS, element, next_html, next_lines
from dsgd.reports.formatting import Cell, number, plain, without_controls
from dsgd.reports.math_labels import pieces_of
from dsgd.reports.paper import check_ending
from dsgd.storage.files import write_atomically

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

ENDINGS = (".tex", ".md", ".csv")
NEXT = ("print(table)", 'table.save("table.tex")')
GAP = "  "  # between the columns of a text
FAR_NOTE = "(seed k: x): far from the other seeds; counts in the mean."
SPECIAL = {"\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "±": r"$\pm$", "−": "$-$"}
SPECIAL |= {sign: f"\\{sign}" for sign in "&%$#_{}"}
# LaTeX's default fonts have other signs in these places: < is an inverted !, and | a dash.
SPECIAL |= {"<": r"\textless{}", ">": r"\textgreater{}", "|": r"\textbar{}", "`": r"\textasciigrave{}"}
SPECIAL |= {'"': r"\texttt{\char34}", "–": r"\textendash{}"}
# pdflatex stops at these.
MATH = (
    "≤leq ≥geq ≠neq ≈approx ∞infty αalpha βbeta γgamma δdelta εvarepsilon ζzeta ηeta θtheta ιiota κkappa λlambda μmu "
    "νnu ξxi πpi ρrho σsigma τtau υupsilon φvarphi χchi ψpsi ωomega ΓGamma ΔDelta ΘTheta ΛLambda ΞXi ΠPi ΣSigma ΦPhi "
    "ΨPsi ΩOmega"
)
SPECIAL |= {word[0]: f"$\\{word[1:]}$" for word in MATH.split()}


@dataclass(frozen=True)
class Entry:
    """One cell of a table.

    Args:
        text: The cell as it is printed, without the remark.
        mean: The number before it was rounded, in the column's unit.
        half: The number after ±, likewise.
        remark: The runs behind the number if they are not the usual ones, such as "2 of 3".
        best: It is printed in bold.
        ends: The interval of a median or a difference, in the column's unit.
        flagged: One of its runs failed to train. It is printed with a dagger.
        far: A seed that is far from the others, with its value, such as "seed 1: 34.8".
    """

    text: str
    mean: float | None = None
    half: float | None = None
    remark: str = ""
    best: bool = False
    ends: tuple[float, float] | None = None
    flagged: bool = False
    far: str = ""

    def marked(self, text: str, bold: str, dagger: str = " †") -> str:
        """Return this form of the cell's text with the remark, and in the pattern `bold` if it is the best."""
        text = (bold % text if self.best else text) + dagger * self.flagged
        return text + "".join(f" ({remark})" for remark in (self.remark, self.far) if remark)


@dataclass(frozen=True)
class PaperTable:
    """A table from `Results.tabulate`, which prints as text and exports to LaTeX, Markdown or CSV.

    Attributes:
        columns: The header of each column.
        rows: The cells as they are printed, row by row.
        notes: Sentences that explain the numbers, for a caption.

    >>> import dsgd
    >>> results = dsgd.sweep(n=[4, 8], batch_size=8, steps=2, out="runs/sizes")
    >>> table = results.tabulate(rows="n", percent=True)
    >>> table.columns
    ['n', 'test accuracy (%)']
    >>> table.save("accuracy.tex")
    """

    heads: Sequence[tuple[str, ...]]
    """The head of each column, from its top line to its last one; all have as many lines."""
    entries: Sequence[Sequence[Entry]]
    """The cells, row by row."""
    notes: Sequence[str] = ()
    spread: str = ""
    """The name of the number after ±, for the heads of a CSV file."""
    compared: str = ""
    """The cells among which a bold one is the best; empty without bold."""
    texts: Sequence[str] = ()
    """The texts that labels can replace."""
    costs: Sequence[Mapping[str, Any]] = ()
    """For each cell and target, its settings and the medians as plain values."""
    constant: Sequence[int] = ()
    """The indices of the columns with a setting that all runs share. LaTeX has a note in their place."""
    far_seeds: Sequence[str] = ()
    """A warning for each seed that a cell names as far from the others."""
    symptoms: Sequence[str] = ()
    """The names of the symptoms in the cells with a dagger."""

    @property
    def columns(self) -> list[str]:
        """Return the head of each column on one line."""
        return [", ".join(filter(None, head)) for head in self.heads]

    @property
    def rows(self) -> list[list[str | int]]:
        """Return the cells as they are printed, without bold; counts of runs are numbers."""
        return [
            [one.mean if type(one.mean) is int else one.marked(one.text, "%s") for one in row] for row in self.entries
        ]

    def latex(self) -> str:
        """Return a LaTeX `tabular` for the booktabs package, with the notes as comments above it."""
        if self.constant:
            kept = [i for i in range(len(self.heads)) if i not in self.constant]
            shared = [
                f"All runs have {self.columns[i]} = {text}." for i in self.constant if (text := self.entries[0][i].text)
            ]
            narrow = replace(self, heads=[self.heads[i] for i in kept], notes=[*self.notes, *shared], constant=())
            return replace(narrow, entries=[[row[i] for i in kept] for row in self.entries]).latex()
        aligned = "".join("r" if numeric else "l" for numeric in self._numeric())
        heads = [line for level in range(len(self.heads[0])) for line in self._latex_head(level)]
        body = [" & ".join(_in_latex(entry) for entry in row) + r" \\" for row in self.entries]
        comments = [f"% {one_line(line)}" for note in self._notes("Bold") for line in note.splitlines()]
        parts = [rf"\begin{{tabular}}{{{aligned}}}", r"\toprule", *heads, r"\midrule", *body, r"\bottomrule"]
        footnotes = []
        if any(entry.flagged for row in self.entries for entry in row):
            footnotes.append(rf"$^\dagger$ {escaped(self._flag_note)}")
        if self.far_seeds:
            footnotes.append(escaped(FAR_NOTE))
        parts += [rf"\multicolumn{{{len(self.heads)}}}{{l}}{{\footnotesize {note}}} \\" for note in footnotes]
        return "\n".join([*comments, *parts, r"\end{tabular}", ""])

    def markdown(self) -> str:
        """Return a Markdown table, with the notes below it."""
        rule = ["---:" if numeric else "---" for numeric in self._numeric()]
        body = [[entry.marked(plain(entry.text), "**%s**") for entry in row] for row in self.entries]
        lines = [f"| {' | '.join(cells)} |" for cells in (map(plain, self.columns), rule, *body)]
        return "\n".join([*lines, "", plain(" ".join(self._notes("Bold"))), ""])

    def csv(self) -> str:
        """Return CSV text with unrounded numbers. Remarks and the numbers after ± get separate columns."""
        columns: list[list[object]] = []
        flags: list[list[object]] = []  # last, so that a warning moves no other column
        for head, entries in zip(self.columns, zip(*self.entries, strict=True), strict=True):
            columns.append([head, *(entry.text if entry.mean is None else _exact(entry.mean) for entry in entries)])
            if any(entry.half for entry in entries):
                columns.append([f"{head} ± {self.spread}", *(_exact(entry.half) for entry in entries)])
            for side, name in enumerate(("low", "high")) if any(entry.ends for entry in entries) else ():
                columns.append([f"{head}, {name}", *(_exact(entry.ends and entry.ends[side]) for entry in entries)])
            if any(entry.remark for entry in entries):
                columns.append([f"{head}, runs", *(entry.remark for entry in entries)])
            if any(entry.flagged for entry in entries):
                flags.append([f"{head}, warning", *("yes" if entry.flagged else "" for entry in entries)])
        return csv_text(zip(*columns, *flags, strict=True))

    def save(self, path: str | Path) -> None:
        """Write the table in the format that the file's extension names.

        Args:
            path: A .tex, .md or .csv file.

        Raises:
            InputError: The file has another extension.
        """
        check_ending(file := Path(path), ENDINGS)
        write_atomically(file, {".tex": self.latex, ".md": self.markdown, ".csv": self.csv}[file.suffix.lower()]())

    def _html(self, title: str = "", calls: Sequence[str] = ()) -> str:
        """Return the table for a notebook, between a title and the next calls."""
        head = ""
        for level in range(len(self.heads[0])):
            cells = []
            for text, count in self._spans(level):
                spanning = f'colspan="{count}" style="text-align: center"' if count > 1 else ""
                cells.append(element("th", text, spanning))
            head += f"<tr>{''.join(cells)}</tr>"
        body = "".join(f"<tr>{''.join(map(_in_html, row))}</tr>" for row in self.entries)
        opening = element("p", title) if title else ""
        notes = element("small", " ".join(self._notes("Bold")))
        return f"{opening}<table><thead>{head}</thead><tbody>{body}</tbody></table><p>{notes}</p>{next_html(calls)}"

    def _text(self, title: str = "", calls: Sequence[str] = ()) -> str:
        """Return the table for a terminal, between a title and the next calls."""
        return "\n".join(filter(None, [one_line(title), str(self).rstrip(), *next_lines(calls)]))

    def _shortened(self) -> PaperTable:
        """Return the first rows of a long table, with a note that says so."""
        if len(self.entries) <= MOST_ROWS:
            return self
        note = f"The first {MOST_ROWS} of {len(self.entries):,} rows."
        return replace(self, entries=self.entries[:MOST_ROWS], notes=[note, *self.notes])

    def _repr_html_(self) -> str:
        return self._shortened()._html(calls=NEXT)

    def __repr__(self) -> str:
        return self._shortened()._text(calls=NEXT)

    def __str__(self) -> str:
        body = [[one_line(entry.marked(entry.text, "%s *")) for entry in row] for row in self.entries]
        widths = [max((len(row[column]) for row in body), default=0) for column in range(len(self.heads))]
        levels = [self._head_spans(level) for level in range(len(self.heads[0]))]
        # A head that spans several columns widens the last one, if it needs more room than they have together.
        for text, span in chain.from_iterable(reversed(levels)):
            widths[span[-1]] += max(0, len(text) - _width_of(span, widths))
        heads = [GAP.join(text.ljust(_width_of(span, widths)) for text, span in spans) for spans in levels]
        aligned = [line.rstrip() for line in (*heads, *(GAP.join(map(str.ljust, row, widths)) for row in body))]
        return "\n".join([*aligned, "", *map(one_line, self._notes("*"))])

    @property
    def _flag_note(self) -> str:
        return f"In at least one run: {', or '.join(self.symptoms) or 'training failed'}."

    def _notes(self, mark: str) -> list[str]:
        notes = [*self.notes]
        if self.far_seeds:
            notes.append(FAR_NOTE)
        if self.compared:
            notes.append(f"{mark}: the best {self.compared}.")
        return notes

    def _numeric(self) -> list[bool]:
        return [any(one.mean is not None or one.ends for one in column) for column in zip(*self.entries, strict=True)]

    def _spans(self, level: int) -> list[tuple[str, int]]:
        """Return the texts of a line of the head, each with the number of columns below it."""
        if level == len(self.heads[0]) - 1:
            return [(head[level], 1) for head in self.heads]
        return [(above[-1], len([*same])) for above, same in groupby(head[: level + 1] for head in self.heads)]

    def _head_spans(self, level: int) -> list[tuple[str, range]]:
        """Return the texts of a line of the head, each with the indices of the columns below it."""
        texts, counts = zip(*self._spans(level), strict=True)
        ends = pairwise(accumulate(counts, initial=0))
        return [(one_line(text), range(*span)) for text, span in zip(texts, ends, strict=True)]

    def _latex_head(self, level: int) -> list[str]:
        if level == len(self.heads[0]) - 1:
            return [" & ".join(_label_in_latex(text) for text, _ in self._spans(level)) + r" \\"]
        cells, rules, first = [], [], 1
        for text, count in self._spans(level):
            label = _label_in_latex(text)
            cells += [rf"\multicolumn{{{count}}}{{c}}{{{label}}}"] if text else [""] * count
            rules += [rf"\cmidrule(lr){{{first}-{first + count - 1}}}"] if text else []
            first += count
        return [" & ".join(cells) + r" \\", " ".join(rules)]


def plain_table(heads: Sequence[str], rows: Sequence[Sequence[Cell]], notes: Sequence[str] = ()) -> PaperTable:
    """Return a table of texts and numbers, with one line of heads."""
    entries = [[Entry(number(cell)) for cell in row] for row in rows]
    return PaperTable([(head,) for head in heads or [""]], entries, notes)


def _width_of(columns: range, widths: Sequence[int]) -> int:
    return sum(widths[column] for column in columns) + len(GAP) * (len(columns) - 1)


def _in_html(entry: Entry) -> str:
    return element("td", entry.marked(entry.text, "%s"), 'style="font-weight: bold"' if entry.best else "")


def _exact(number: float | None) -> str:
    """Format a number without the last digits, which a change of the unit has made."""
    return "" if number is None else f"{number:.12g}"


def _label_in_latex(text: str) -> str:
    """Return LaTeX that prints a text as it is, apart from the formulas and citations of labels."""
    pieces = pieces_of(text)
    # `escaped` strips the spaces beside the markup.
    pieces[::2] = [" " * piece.startswith(" ") + escaped(piece) + " " * piece.endswith(" ") for piece in pieces[::2]]
    return " ".join("".join(pieces).split())


def _in_latex(entry: Entry) -> str:
    text = _label_in_latex(entry.text)
    if entry.mean is not None:
        text = re.sub(r"(^|[(\[ ])-", r"\1$-$", text)
        text = re.sub(r"e\+?(-?)0*(\d+)\b", r"$\\times 10^{\1\2}$", text)
    return entry.marked(text, r"\textbf{%s}", r"$^\dagger$")


def escaped(value: object) -> str:
    """Return LaTeX that prints the value as it is, on one line of a table."""
    text = " ".join(without_controls("" if value is None else str(value)).split())
    text = "".join(SPECIAL.get(sign, sign) for sign in text)
    text = re.sub(r"([-',])(?=\1)", r"\1{}", text)  # two of them would be joined into a dash or a quotation mark
    return re.sub(r"^[\[*]", r"{\g<0>}", text)  # the end of the row above would take them as its arguments
