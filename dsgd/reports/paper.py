"""Figures for papers: panels side by side at a width in inches, with their legends."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, replace
from itertools import pairwise
from textwrap import fill
from typing import TYPE_CHECKING, Any

from dsgd.errors import InputError, KnobError
from dsgd.reports.digits import PLAIN, Unit
from dsgd.reports.figures import COLOURS, INK, STYLE, Figure, rendered
from dsgd.reports.math_labels import formulas_in, has_formula, in_figure, relabelled
from dsgd.reports.plots import (
    ESTIMATES,
    MARKERS,
    MOST_MARKERS,
    add_legend,
    bars,
    draw_line,
    draw_runs,
    estimates_note,
    floats,
    guarded,
    legend_entries,
    legible_runs,
    look,
    plain_log_ticks,
    power_of_ten,
    runs_note,
    thinned,
)
from dsgd.storage.files import replacing

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from matplotlib.artist import Artist
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis
    from matplotlib.figure import Figure as Drawing

    from dsgd.reports.far_seeds import FarSeed
    from dsgd.reports.plots import Series

Limits = tuple[float | None, float | None]

COLUMN, PAGE = 3.25, 6.75  # inches of one of two columns, and of both
ENDINGS = (".pdf", ".svg", ".png")
LOWEST, WIDEST = 0.72, 2.4  # a panel's height by its width, and inches of the height at most
FLATTEST = 1.8  # inches of the height at least, however many panels share the width
AXIS, LETTER = 0.35, 0.06  # inches of the x-axis with its label, and of a letter in a label
MARGINS = 0.15  # inches above and below a panel, which its y-label cannot use
Y_AXIS = 0.6  # inches of the y-axis with its ticks and label
SHORT_LABEL = 24  # letters of an x-label that always stays on one line
FEW_MARKERS = 5  # of a curve whose dashes must stay visible
PRINTED = STYLE | {
    "font.size": 8,
    "axes.titlesize": 8,
    "axes.labelsize": 8,
    "legend.fontsize": 7,
    "legend.title_fontsize": 7,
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
DASHES = ("-", (0, (4, 1.5)), (0, (1, 1.2)), (0, (5, 1.3, 1, 1.3)), (0, (8, 2)), (0, (4, 1.2, 1, 1.2, 1, 1.2)))
BELOW, NEARLY_ZERO = 3, 100  # factors below the lowest curve: where a band that reaches 0 ends, and what counts as 0
CUT_BAND = "▽: the band goes lower."
FAR = "Far from the other seeds"
MOST_FAR = 4  # seeds that are named above a figure
REMARK = re.compile(r"(.*?)( \((?:\d+ of \d+|diverged)\))?", re.DOTALL)  # a curve's name, and the count of its runs


class _Usual(float):
    """The width of a figure for which nobody has given one: a column, unless its panels need more."""


USUAL_WIDTH = _Usual(COLUMN)


@dataclass(frozen=True)
class Scheme:
    """Colours by one setting and dashes by another.

    Args:
        titles: The titles of the two legends.
        names: The names of the colours, and those of the dashes, in the legends' order.
        of_curve: The name of each curve's colour and that of its dashes, by the curve's label.
    """

    titles: tuple[str, str]
    names: tuple[Sequence[str], Sequence[str]]
    of_curve: Mapping[str, tuple[str, str]]


@dataclass(frozen=True)
class FarInPanel:
    """A seed far from the others of its mean: `where` names that mean, and `unit` is the unit of the y-axis."""

    where: str
    seed: FarSeed
    unit: Unit


@dataclass(frozen=True)
class Panel:
    """One pair of axes with curves and their bands; `logarithmic` names axes: "x", "y" or "xy".

    If `ticks` are names, the values of x count them from 0, and the series are points with error bars. If they are
    numbers, the x-axis is labelled there alone. The ticks of x and y count in `units`, while the series stay as they
    are. `incomplete` names the curves that lack runs, with their counts, for a line of `caveats`. Panels of one
    `group` have the same y-axis. `place` is the row and column in a grid; by default panels stand side by side.
    `over_setting` draws single runs as points. `far` has the seeds that are far from the others, for the same line.
    """

    xlabel: str
    ylabel: str
    series: Sequence[Series]
    logarithmic: str = ""
    ticks: Sequence[str | float] = ()
    units: tuple[Unit, Unit] = (PLAIN, PLAIN)
    scheme: Scheme | None = None
    incomplete: Sequence[str] = ()
    title: str = ""
    group: str = ""
    place: tuple[int, int] | None = None
    limits: tuple[Limits | None, Limits | None] = (None, None)
    over_setting: bool = False
    far: Sequence[FarInPanel] = ()

    @property
    def named(self) -> bool:
        """True if the x-axis has names."""
        return any(isinstance(tick, str) for tick in self.ticks)

    @property
    def texts(self) -> list[str]:
        """Return the texts that can be replaced: labels of axes and curves, their parts, and names on the x-axis."""
        ticks = [str(tick) for tick in self.ticks] if self.named else []
        curves = [one.label for one in self.series]
        if self.scheme:
            curves = [*self.scheme.titles, *self.scheme.names[0], *self.scheme.names[1]]
        parts = [part for text in (*curves, self.title) for part in _remarked(text)[0].split(", ")]
        return [text for text in dict.fromkeys((self.xlabel, self.ylabel, self.title, *curves, *parts, *ticks)) if text]


def drawn(
    panels: Sequence[Panel],
    width: float | None = None,
    height: float | None = None,
    labels: Mapping[str, str] | None = None,
    ax: object = None,
    notes: Sequence[str] = (),
) -> Drawing:
    """Draw the panels with one legend below them, or two if colours and dashes have their own meanings.

    Args:
        panels: The panels from left to right. The legend names the curves of all, which have the same scheme.
        width: Inches of the whole figure; by default one column, or both for panels in groups.
        height: Inches; by default three quarters of a panel's width, and the legend.
        labels: Other texts for labels of axes and curves, and for names on the x-axis.
        ax: The user's axes, one per panel. Their figure keeps its size and style, and the first gets the legend.
        notes: Lines above the figure. Of the `explanations`, that of estimates and those with a label are added.

    Returns:
        The matplotlib figure, to be changed or saved; `save` saves it with fonts that venues accept.
    """
    import matplotlib as mpl
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure as Drawing

    labels, scheme = labels or {}, panels[0].scheme
    formulas = formulas_in(labels)
    places = [panel.place or (0, i) for i, panel in enumerate(panels)]
    rows, columns = (max(indices) + 1 for indices in zip(*places, strict=True))
    if width is None or isinstance(width, _Usual):
        width = PAGE if panels[0].group and columns > 1 else COLUMN
    tall = min(WIDEST, max(LOWEST * width / columns, min(FLATTEST, LOWEST * width)))
    tall = tall if rows == 1 else rows * min(tall, FLATTEST)
    curves = dict.fromkeys(one.label for panel in panels for one in panel.series if one.label)
    has_no_lines = panels[0].named or all(len(one.x) == 1 for panel in panels for one in panel.series)
    every = [] if ax is None else given_axes(ax, len(panels))
    styles = {
        label: (_style(scheme, label, has_no_lines) if scheme else look(place, ""))
        | {"label": guarded(renamed(label, labels))}
        for place, label in enumerate(curves, _colours_in(every))
    }
    has_legend = len(curves) > 1 or any(_remarked(label)[1] for label in curves)
    if ax is not None:
        _fill_all(every, panels, labels, styles)
        if has_legend or len(distinct_entries(every)) > 1:
            add_legend(every[0], distinct_entries(every), fontsize="small")
        _draw_formulas(root_figure(every[0]), formulas)
        return root_figure(every[0])

    with mpl.rc_context():
        mpl.rcdefaults()
        settings: Any = mpl.rcParams
        settings.update(PRINTED)
        drawing = Drawing(figsize=(width, 1.0), layout="constrained")
        FigureCanvasAgg(drawing)
        grid = drawing.add_gridspec(rows, columns)
        _fill_all([drawing.add_subplot(grid[place]) for place in places], panels, labels, styles)
        at = dict(zip(places, panels, strict=True))
        for axes, ((row, column), panel) in zip(drawing.axes, at.items(), strict=True):
            # A column of panels needs its title only at the top, and its x-label only at the bottom.
            if (above := at.get((row - 1, column))) and above.title == panel.title:
                axes.set_title("")
            if (below := at.get((row + 1, column))) and below.xlabel == panel.xlabel:
                axes.set_xlabel("")
        _align_columns(drawing.axes, at)
        drawing.align_ylabels()
        lines = 0
        if scheme:
            lines = _add_legends(drawing, scheme, labels, has_no_lines)
        elif has_legend:
            entries = distinct_entries(drawing.axes)
            across = min(len(entries), max(1, int(width / _wide([text for _, text in entries]))))
            add_legend(drawing, entries, loc="outside lower center", ncols=across)
            lines = math.ceil(len(entries) / across)
        shown = {ESTIMATES: ESTIMATES, **labels}
        explained = " ".join(shown.get(text, "") for text in explanations(panels)).strip()
        if notes := [*filter(None, (explained, *notes))]:
            note = "\n".join(fill(text, int(width / CHARACTER)) for text in notes)
            drawing.suptitle(note, fontsize=6.5)
            lines += len(note.splitlines())
        _draw_formulas(drawing, formulas)
        lines += _wrap_xlabels(drawing.axes, width / columns)
        drawing.set_figheight(height or tall + LINE * lines)
        room = int(((drawing.get_figheight() - LINE * lines) / rows - AXIS - MARGINS) / LETTER)
        _wrap_labels(drawing.axes, int((width / columns - AXIS) / LETTER), room, formulas)
    return drawing


def _draw_formulas(drawing: Drawing, formulas: Sequence[str]) -> None:
    """Let matplotlib read the texts that have one of these formulas as mathematics. They are not wrapped."""
    from matplotlib.text import Text

    for text in drawing.findobj(Text) if formulas else ():
        if has_formula(text.get_text(), formulas):
            text.set_parse_math(True)


def given_axes(ax: object, panels: int) -> list[Axes]:
    """Return the axes of the argument `ax` as a flat list. Raise KnobError unless there is one for each panel."""
    import numpy as np
    from matplotlib.axes import Axes

    every = [*np.array(ax, dtype=object).flat]
    if not all(isinstance(axes, Axes) for axes in every):
        raise KnobError("ax", f"got a {type(ax).__name__}; expected matplotlib axes, or a sequence of them")
    if len(every) != panels:
        raise KnobError("ax", f"got {len(every)} axes; expected {panels}, one per panel: plt.subplots(1, {panels})")
    return every


def _colours_in(every: Sequence[Axes]) -> int:
    """Return the number of colours that earlier calls have drawn on the axes."""
    return len({str(line.get_color()) for axes in every for line in axes.lines} & {*COLOURS})


def root_figure(axes: Axes) -> Drawing:
    """Return the whole figure of axes, which may lie in a subfigure."""
    return axes.figure.figure


def distinct_entries(every: Sequence[Axes]) -> list[tuple[Artist, str]]:
    """Return the entries of one legend for several axes."""
    handles = {text: handle for axes in every for handle, text in legend_entries(axes)}
    return [(handle, text) for text, handle in handles.items()]


def _fill_all(
    every: Sequence[Axes], panels: Sequence[Panel], labels: Mapping[str, str], styles: Mapping[str, dict[str, Any]]
) -> None:
    for axes, panel in zip(every, panels, strict=True):
        _fill(axes, panel, labels, styles)
    _join_groups(every, panels)
    for axes, panel in zip(every, panels, strict=True):
        limits = {name: ends for name, ends in zip(("xlim", "ylim"), panel.limits, strict=True) if ends}
        axes.set(**limits)
        _set_ticks(axes, panel, labels)
        axes.set(**limits)  # ticks at a setting's values widen the axis


def explanations(panels: Sequence[Panel]) -> list[str]:
    """Return the sentences on single runs, estimates and cut bands for the figure's caption."""
    runs = runs_note(*(panel.series for panel in panels), joined=not panels[0].over_setting)
    estimates = estimates_note(*(panel.series for panel in panels))
    found = [*filter(None, (runs, estimates))]
    if any(map(_log_floor, panels)):
        found.append(CUT_BAND)
    return found


def caveats(panels: Sequence[Panel], labels: Mapping[str, str]) -> list[str]:
    """Return a line on the runs that means leave out, unless the legend counts them, and one on far seeds."""
    notes = []
    if short := dict.fromkeys(renamed(text, labels) for panel in panels for text in panel.incomplete):
        notes.append(f"Runs that count: {'; '.join(short)}")

    # A seed that is far in several panels is named once, with its value in the first.
    far: dict[tuple[str, object], str] = {}
    for panel in panels:
        for one in panel.far:
            value = f"{renamed(panel.ylabel, labels)} {one.seed.text(one.unit.size)} {one.unit.name}".strip()
            where = f" of {renamed(one.where, labels)}" if one.where else ""
            far.setdefault((one.where, one.seed.seed), f"seed {one.seed.seed}{where} ({value})")
    named = [*far.values()][:MOST_FAR]
    if len(far) > MOST_FAR:
        named.append(f"{len(far) - MOST_FAR} more")
    if named and (opening := labels.get(FAR, FAR)):
        notes.append(f"{opening}: {'; '.join(named)}")
    return notes


def draw_for_page(panels: Sequence[Panel], title: str, caption: str, explained: Sequence[str] = ()) -> Figure:
    """Draw the panels for an HTML page, where two fit across a phone. Long curves are thinned to keep it small.

    The drawing leaves out the note on single runs, and the other `explanations` that the caption has `explained`.
    """
    import matplotlib as mpl

    columns = 1 + max(panel.place[1] for panel in panels if panel.place)
    panels = [replace(panel, series=[thinned(curve, 120) for curve in panel.series]) for panel in panels]
    style: Any = PRINTED | {"svg.fonttype": "none"}
    in_caption = [runs_note(*(panel.series for panel in panels)), ESTIMATES, *explained]  # `drawn` adds the second
    notes = [text for text in explanations(panels) if text not in in_caption] + caveats(panels, {})
    with mpl.rc_context(style):
        return rendered(drawn(panels, min(7.4, 2.2 + 1.6 * columns), notes=notes), title, caption.strip())


def _wrap_xlabels(every: Sequence[Axes], panel_width: float) -> int:
    """Break long x-labels to the width of their axes. Return the most lines that a label has gained."""
    letters = max(int((panel_width - Y_AXIS) / LETTER), 10)
    for axes in every:
        if len(axes.get_xlabel()) > SHORT_LABEL and not axes.xaxis.label.get_parse_math():
            axes.set_xlabel(fill(axes.get_xlabel(), letters, break_long_words=False))
    return max(axes.get_xlabel().count("\n") for axes in every)


def _wrap_labels(every: Sequence[Axes], across: int, upright: int, formulas: Sequence[str]) -> None:
    """Break the titles and y-labels into lines, given the letters that fit along each."""
    for axes in every:
        # A title breaks only between its settings.
        title = axes.get_title("left")
        if not has_formula(title, formulas):
            axes.set_title("\n".join(re.findall(rf"(.{{1,{max(across, 1)}}}|.+?)(?:, |$)", title, re.S)))
        if not axes.yaxis.label.get_parse_math():
            axes.set_ylabel(fill(axes.get_ylabel(), max(upright, 10), break_long_words=False))


def _align_columns(every: Sequence[Axes], panels: Mapping[tuple[int, int], Panel]) -> None:
    """Give one x-range to the panels below each other that show the same runs. A logged column lacks step 0."""
    stacks: dict[tuple[int, str, str], list[Axes]] = {}
    for axes, ((_, column), panel) in zip(every, panels.items(), strict=True):
        if not panel.ticks and not panel.limits[0] and math.isfinite(axes.dataLim.x0):
            stacks.setdefault((column, panel.title, panel.xlabel), []).append(axes)
    for stack in stacks.values():
        limits = [limit for axes in stack for limit in axes.get_xlim()]
        for axes in stack if len({*limits}) > 2 else ():
            axes.set_xlim(min(limits), max(limits))


def _join_groups(every: Sequence[Axes], panels: Sequence[Panel]) -> None:
    """Give the panels of a group one y-axis that holds all their curves, labelled on the first of each row."""
    for group in {panel.group for panel in panels} - {""}:
        rows = {axes: (one.place or (0,))[0] for axes, one in zip(every, panels, strict=True) if one.group == group}
        first = next(iter(rows))
        # A panel whose runs all diverged has arbitrary limits.
        filled = [axes for axes in rows if math.isfinite(axes.dataLim.y0)] or [first]
        limits = [limit for axes in filled for limit in axes.get_ylim()]
        for before, axes in pairwise(rows):
            if len(axes.get_shared_y_axes().get_siblings(axes)) == 1:  # the user's axes may share one already
                axes.sharey(first)
            if rows[axes] == rows[before]:
                axes.set_ylabel("")
                axes.tick_params(which="both", labelleft=False)
        for axes in rows.keys() - filled:
            axes.set_xlim(filled[0].get_xlim())
            axes.text(0.5, 0.5, "no values", ha="center", transform=axes.transAxes)
        for axes in rows:
            axes.set_ylim(min(limits), max(limits))


def _remarked(text: str) -> tuple[str, str]:
    """Split a curve's label into its name and what it says of diverged runs."""
    found = REMARK.fullmatch(f" {text}")
    assert found, "every text fits"
    return found[1][1:], (found[2] or "")[not found[1] :]


def renamed(text: str, labels: Mapping[str, str]) -> str:
    """Return a text for print. A label replaces all of it, the name of a curve, or one setting in that name."""
    name, remark = (text, "") if text in labels else _remarked(text)
    first, *others = [name] if name in labels else name.split(", ")
    label = relabelled(first, labels)
    for part in others:
        label += ", " + relabelled(part, labels)
    return in_figure(label + remark, labels)


def _wide(texts: Sequence[str]) -> float:
    """Return the inches of a legend's column with these texts."""
    return CHARACTER * max(map(len, texts)) + 0.45


def _style(scheme: Scheme, label: str, points: bool) -> dict[str, Any]:
    """Return a curve's style. Markers go with colours, for print in grey; for mere points they replace dashes."""
    hue, dashes = (names.index(name) for names, name in zip(scheme.names, scheme.of_curve[label], strict=True))
    marker = {"marker": MARKERS[dashes]} if points and any(scheme.names[1]) else {}
    # Dashes without a meaning of their own tell repeated colours apart.
    return look(hue, "") | ({"linestyle": DASHES[dashes]} if any(scheme.names[1]) else {}) | marker


def _add_legends(drawing: Drawing, scheme: Scheme, labels: Mapping[str, str], points: bool) -> int:
    """Add a legend of the colours and one of the dashes, side by side. Return their height in lines."""
    from matplotlib.lines import Line2D

    def handle(kind: int, place: int) -> Artist:
        solid = {"linestyle": "-"} if points or any(scheme.names[1]) else {}
        own = look(place, "") | solid if kind == 0 else {"color": INK, "linestyle": DASHES[place]}
        if points and any(scheme.names[1]):
            own |= {"linestyle": "-", "marker": ""} if kind == 0 else {"linestyle": "", "marker": MARKERS[place]}
        return Line2D([], [], **own)

    texts = {kind: [renamed(name, labels) for name in names] for kind, names in enumerate(scheme.names) if any(names)}
    most = max(map(len, texts.values()), default=0)

    def wide(lines: int) -> float:
        return sum(_wide(some) * math.ceil(len(some) / lines) for some in texts.values())

    lines = next((count for count in range(1, most) if wide(count) <= drawing.get_figwidth() - 0.2), most)
    for (kind, some), side in zip(texts.items(), ("left", "right") if len(texts) > 1 else ("center",), strict=False):
        across = math.ceil(len(some) / lines)
        entries = [(handle(kind, place), guarded(text)) for place, text in enumerate(some)]
        # Legends stand on their last line, so empty entries bring the titles to one height.
        entries += [(Line2D([], [], linestyle=""), " ")] * (across * lines - len(some))
        title = renamed(scheme.titles[kind], labels)
        options = {"alignment": "left", "handlelength": 2.6, "columnspacing": 1.2}
        add_legend(drawing, entries, loc=f"outside lower {side}", ncols=across, title=title, **options)
        drawing.legends[-1].get_title().set_fontstyle("italic")
    return lines + bool(texts)


def _fill(axes: Axes, panel: Panel, labels: Mapping[str, str], styles: Mapping[str, dict[str, Any]]) -> None:
    x, y = (renamed(text, labels) for text in (panel.xlabel, panel.ylabel))
    axes.set(xlabel=panel.units[0].after(x), ylabel=panel.units[1].after(y), title=renamed(panel.title, labels))
    axes.set(**{f"{axis}scale": "log" for axis in panel.logarithmic})
    floor = _log_floor(panel)
    taken = _colours_in([axes])
    for place, curve in enumerate(panel.series if panel.over_setting else legible_runs(panel.series)):
        style = styles.get(curve.label) or look(taken + place, "")
        beside = 0.0
        if panel.named:
            apart = min(BESIDE, 0.8 / len(panel.series))  # so that error bars do not cover each other
            beside = apart * (place - (len(panel.series) - 1) / 2)
        one = _cut_band(axes, replace(curve, x=[x + beside for x in curve.x]), floor, style["color"])
        draw_runs(axes, one, style, joined=not panel.over_setting)
        if panel.named:
            points: dict[str, Any] = style | {"linestyle": ""}
            axes.errorbar(one.x, floats(one.y), yerr=bars(one), capsize=2, **points)
            continue
        few = panel.scheme and not panel.ticks and len(one.x) > MOST_MARKERS
        every = math.ceil(len(one.x) / FEW_MARKERS) if few else max(1, len(one.x) // MOST_MARKERS)
        line: dict[str, Any] = style | {"markevery": (place % every, every) if few else every}
        draw_line(axes, one, line)
        if sum(y is not None for y in one.lo or one.y) == 1:  # its band would have no width
            axes.errorbar(one.x, floats(one.y), yerr=bars(one), capsize=2, color=style["color"], linestyle="")
        elif one.lo is not None and one.hi is not None:
            alpha = 0.1 if panel.group and panel.scheme else 0.15
            axes.fill_between(one.x, floats(one.lo), floats(one.hi), color=style["color"], alpha=alpha, linewidth=0)
    if "x" not in panel.logarithmic:
        axes.locator_params(axis="x", nbins=6, steps=(1, 2, 5, 10))


def _set_ticks(axes: Axes, panel: Panel, labels: Mapping[str, str]) -> None:
    """Set the ticks. Those of a logarithmic axis depend on its final limits."""
    plain_log_ticks(axes)
    for axis, unit in zip((axes.xaxis, axes.yaxis), panel.units, strict=True):
        _count_in(axis, unit)
    if panel.named:
        axes.set_xticks(range(len(panel.ticks)), [renamed(str(tick), labels) for tick in panel.ticks])
        axes.margins(x=0.15)
    elif panel.ticks:
        axes.set_xticks([float(tick) for tick in panel.ticks], [f"{float(tick):g}" for tick in panel.ticks])
        axes.minorticks_off()


def _log_floor(panel: Panel) -> float:
    """Return the height at which bands end that reach 0, or nearly, on a logarithmic axis; 0 if none does."""
    values = [y for one in panel.series for run in (one.y, *one.runs) for y in run if y is not None]
    ends = [y for one in panel.series for y in one.lo or () if y is not None]
    if "y" not in panel.logarithmic or not values or not ends:
        return 0.0
    shown = [end for end in ends if end >= min(values) / NEARLY_ZERO]
    if len(shown) == len(ends):
        return 0.0
    return min([min(values) / BELOW, *shown])


def _cut_band(axes: Axes, curve: Series, floor: float, colour: str) -> Series:
    """Return the curve with a band that stays above the floor, and mark where it would go lower."""
    if not floor or curve.lo is None:
        return curve
    if cut := [x for x, end in zip(curve.x, curve.lo, strict=True) if end is not None and end < floor]:
        axes.scatter(cut, [floor] * len(cut), s=9, marker="v", facecolors="none", edgecolors=colour, linewidths=0.5)
    return replace(curve, lo=[None if end is None else max(end, floor) for end in curve.lo])


def _count_in(axis: Axis, unit: Unit) -> None:
    from matplotlib.ticker import FuncFormatter

    if unit.size != 1:
        text = power_of_ten if axis.get_scale() == "log" else "{:g}".format
        axis.set_major_formatter(FuncFormatter(lambda value, _: text(value / unit.size)))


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
