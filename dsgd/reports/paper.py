"""Figures and tables for papers: panels side by side at a width in inches, and tables in LaTeX."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dsgd.errors import InputError
from dsgd.reports.figures import STYLE
from dsgd.reports.formatting import symbols, without_controls
from dsgd.reports.plots import MOST_MARKERS, add_legend, bars, floats, guarded, legend_entries, look, plain_log_ticks
from dsgd.storage.files import replacing

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Drawing

    from dsgd.reports.pages import Table
    from dsgd.reports.plots import Series

COLUMN = 3.25  # inches, one of two columns
ENDINGS = (".pdf", ".svg", ".png")
LOWEST, WIDEST = 0.72, 2.4  # a panel's height by its width, and inches of the height at most
PRINTED = STYLE | {
    "font.size": 8,
    "axes.titlesize": 8,
    "axes.labelsize": 8,
    "legend.fontsize": 7,
    "xtick.labelsize": 7,
    "ytick.labelsize": 7,
    "axes.linewidth": 0.6,
    "xtick.major.width": 0.6,
    "ytick.major.width": 0.6,
    "lines.linewidth": 1.1,
    "lines.markersize": 3,
    "pdf.fonttype": 42,  # TrueType: many venues refuse Type 3
    "svg.fonttype": "path",  # the same on machines without the font
    "savefig.dpi": 300,
}
CHARACTER, LINE = 0.055, 0.15  # inches of the legend's text
BESIDE = 0.1  # of the distance between names on the x-axis
SPECIAL = {"\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "±": r"$\pm$", "−": "$-$"}
SPECIAL |= {sign: f"\\{sign}" for sign in "&%$#_{}"}
# LaTeX's default fonts have other signs in these places: < is an inverted !, and | a dash.
SPECIAL |= {"<": r"\textless{}", ">": r"\textgreater{}", "|": r"\textbar{}", "`": r"\textasciigrave{}"}
SPECIAL |= {'"': r"\texttt{\char34}"}
# pdflatex stops at these.
MATH = (
    "≤leq ≥geq ≠neq ≈approx ∞infty αalpha βbeta γgamma δdelta εvarepsilon ζzeta ηeta θtheta ιiota κkappa λlambda μmu "
    "νnu ξxi πpi ρrho σsigma τtau υupsilon φvarphi χchi ψpsi ωomega ΓGamma ΔDelta ΘTheta ΛLambda ΞXi ΠPi ΣSigma ΦPhi "
    "ΨPsi ΩOmega"
)
SPECIAL |= {word[0]: f"$\\{word[1:]}$" for word in MATH.split()}


@dataclass(frozen=True)
class Panel:
    """One pair of axes with curves and their bands; `logarithmic` names axes: "x", "y" or "xy".

    If `ticks` are names, the values of x count them from 0, and the series are points with error bars. If they are
    numbers, the x-axis is labelled there alone.
    """

    xlabel: str
    ylabel: str
    series: Sequence[Series]
    logarithmic: str = ""
    ticks: Sequence[str | float] = ()

    @property
    def named(self) -> bool:
        """True if the x-axis has names."""
        return any(isinstance(tick, str) for tick in self.ticks)

    @property
    def texts(self) -> list[str]:
        """Return the texts that can be replaced: labels of axes and curves, and names on the x-axis."""
        names = [str(tick) for tick in self.ticks] if self.named else []
        return [text for text in (self.xlabel, self.ylabel, *(one.label for one in self.series), *names) if text]


def drawn(
    panels: Sequence[Panel], width: float = COLUMN, height: float | None = None, labels: Mapping[str, str] | None = None
) -> Drawing:
    """Draw the panels side by side with one legend below them.

    Args:
        panels: The panels from left to right. The legend names the curves of all.
        width: Inches of the whole figure.
        height: Inches; by default three quarters of a panel's width, and the legend.
        labels: Other texts for labels of axes and curves, and for names on the x-axis.

    Returns:
        The matplotlib figure, to be changed or saved; `save` saves it with fonts that venues accept.
    """
    import matplotlib as mpl
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure as Drawing

    names = {text: symbols(without_controls((labels or {}).get(text, text))) for one in panels for text in one.texts}
    curves = dict.fromkeys(one.label for panel in panels for one in panel.series if one.label)
    styles = {label: look(place, "") | {"label": guarded(names[label])} for place, label in enumerate(curves)}
    across = max(1, int(width / (CHARACTER * max((len(names[label]) for label in curves), default=1) + 0.35)))
    below = LINE * math.ceil(len(curves) / across) if len(curves) > 1 else 0.0
    with mpl.rc_context():
        mpl.rcdefaults()
        settings: Any = mpl.rcParams
        settings.update(PRINTED)
        tall = height or min(WIDEST, LOWEST * width / len(panels)) + below
        drawing = Drawing(figsize=(width, tall), layout="constrained")
        FigureCanvasAgg(drawing)
        for axes, panel in zip(drawing.subplots(1, len(panels), squeeze=False)[0], panels, strict=True):
            _fill(axes, panel, names, styles)
        if len(curves) > 1:
            handles = {text: handle for axes in drawing.axes for handle, text in legend_entries(axes)}
            entries = [(handle, text) for text, handle in handles.items()]
            add_legend(drawing, entries, loc="outside lower center", ncols=min(across, len(entries)))
    return drawing


def _fill(axes: Axes, panel: Panel, names: Mapping[str, str], styles: Mapping[str, dict[str, Any]]) -> None:
    axes.set(xlabel=names.get(panel.xlabel, ""), ylabel=names.get(panel.ylabel, ""))
    axes.set(**{f"{axis}scale": "log" for axis in panel.logarithmic})
    for place, one in enumerate(panel.series):
        style = styles.get(one.label) or look(place, "")
        if panel.named:
            apart = min(BESIDE, 0.8 / len(panel.series))  # so that error bars do not cover each other
            beside = apart * (place - (len(panel.series) - 1) / 2)
            axes.errorbar(
                [x + beside for x in one.x], floats(one.y), yerr=bars(one), capsize=2, **style | {"linestyle": ""}
            )
            continue
        axes.plot(one.x, floats(one.y), **style | {"markevery": max(1, len(one.x) // MOST_MARKERS)})
        if one.lo is not None and one.hi is not None:
            axes.fill_between(one.x, floats(one.lo), floats(one.hi), color=style["color"], alpha=0.2, linewidth=0)
    if "x" not in panel.logarithmic:
        axes.locator_params(axis="x", nbins=5)
    plain_log_ticks(axes)
    if panel.named:
        axes.set_xticks(range(len(panel.ticks)), [names[str(tick)] for tick in panel.ticks])
        axes.margins(x=0.15)
    elif panel.ticks:
        axes.set_xticks([float(tick) for tick in panel.ticks], [f"{float(tick):g}" for tick in panel.ticks])
        axes.minorticks_off()


def save(drawing: Drawing, path: Path) -> None:
    """Save a figure as PDF, SVG or PNG, by the path's ending; the same figure always gives the same file.

    Raises:
        InputError: The path has another ending.
    """
    import matplotlib as mpl

    check_ending(path, ENDINGS)
    kind = path.suffix.lower().removeprefix(".")
    said: dict[str, Any] = {"pdf": {"CreationDate": None}, "svg": {"Date": None}, "png": {}}[kind]
    with mpl.rc_context(), replacing(path) as temporary:
        settings: Any = mpl.rcParams
        settings.update(PRINTED)
        drawing.savefig(temporary, format=kind, metadata=said, facecolor="white" if kind == "png" else "none")


def check_ending(path: Path, endings: Sequence[str]) -> None:
    """Raise InputError unless the path has one of these endings, in any letter case."""
    if path.suffix.lower() not in endings:
        raise InputError(f"got {path}; expected a name that ends in {', '.join(endings[:-1])} or {endings[-1]}")


def latex(table: Table) -> str:
    """Format a table for the LaTeX package booktabs."""
    cells = [" ".join(map(str, column)) for column in zip(*table.rows, strict=True)]
    aligned = "".join("r" if i in table.numeric or "±" in column else "l" for i, column in enumerate(cells))
    lines = [" & ".join(map(escaped, row)) + r" \\" for row in (table.columns, *table.rows)]
    parts = [rf"\begin{{tabular}}{{{aligned}}}", r"\toprule", lines[0], r"\midrule", *lines[1:], r"\bottomrule"]
    return "\n".join([*(f"% {line}" for line in table.caption.splitlines()), *parts, r"\end{tabular}", ""])


def escaped(value: object) -> str:
    """Return LaTeX that prints the value as it is, on one line of a table."""
    text = " ".join(without_controls("" if value is None else str(value)).split())
    text = "".join(SPECIAL.get(sign, sign) for sign in text)
    text = re.sub(r"([-',])(?=\1)", r"\1{}", text)  # two of them would be joined into a dash or a quotation mark
    return re.sub(r"^[\[*]", r"{\g<0>}", text)  # the end of the row above would take them as its arguments
