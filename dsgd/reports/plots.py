"""Plot curves, log-log fits and contour surfaces from numbers.

Series differ by colour (Okabe and Ito's, safe for colour-blind readers) and by marker.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from itertools import groupby, pairwise
from textwrap import fill
from typing import TYPE_CHECKING, Any, Literal

from dsgd.reports.figures import COLOURS, INK, LOW, NARROW, Figure, canvas, rendered
from dsgd.reports.formatting import RAISED, symbols

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from matplotlib.artist import Artist
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Drawing

MARKERS = ("o", "s", "^", "D", "v", "P", "X", "*")
GUARD = "\u200b"  # a space without width, so that a legend which the user adds looks right too
TALL = 5.2  # inches, for a contour plot
MOST_LEVELS = 10  # contour lines, about
DENSEST = 0.3  # opacity of the shading above the highest one
MOST_POINTS, MOST_MARKERS = 400, 10  # of a trace
CHARACTER = 0.017  # a character's share of the width between the axes
LONGEST_LINE = 32  # characters of a trace's y-label, which has the height of the axes
MOST_NAMED = 3 * len(COLOURS)  # the curves that colours and line styles can distinguish
MOST_IN_ALL = 40_000  # points of all other curves together
MOST_WITH_RUNS = 6  # with more curves, the lines of their single runs hide each other
THIN, FAINT = 0.45, 0.55  # a single run's line by the width of its mean's, and its opacity
ESTIMATES = "Hollow markers: estimates on a sample."
WITHIN_TEN = ((1, 1.5, 2, 3, 5, 7), (1, 2, 5), (1,))  # levels in a power of ten, by the number needed

Estimates = Literal["none", "all but the last", "all"]


@dataclass(frozen=True)
class Series:
    """A labelled curve; `lo` and `hi` are the ends of its error bars, `slope` is a fitted power to show.

    Points are ordered along x. A y of None is a gap, where nothing was measured; the line is interrupted there.
    If the curve is a mean over few seeds, `runs` has each single run's y at the same x. `estimates` says which
    points were measured on a sample.
    """

    label: str
    x: Sequence[float]
    y: Sequence[float | None]
    lo: Sequence[float | None] | None = None
    hi: Sequence[float | None] | None = None
    slope: float | None = None
    runs: Sequence[Sequence[float | None]] = ()
    estimates: Estimates = "none"


def log_log(
    title: str,
    series: Sequence[Series],
    xlabel: str,
    ylabel: str,
    caption: str = "",
    guides: Sequence[tuple[float, str]] = (),
) -> Figure:
    """Plot powers as straight lines.

    `guides` are (slope, label), dotted lines beside the first points of the curves.
    """
    return curves(title, series, xlabel, ylabel, caption, logarithmic="xy", guides=guides)


def curves(
    title: str,
    series: Sequence[Series],
    xlabel: str,
    ylabel: str,
    caption: str = "",
    *,
    logarithmic: str = "",
    joined: bool = True,
    guides: Sequence[tuple[float, str]] = (),
) -> Figure:
    """Plot curves with error bars, or points if not `joined`; `logarithmic` names axes: "x", "y" or "xy".

    Missing and infinite values leave gaps, and so do non-positive ones on a logarithmic axis. `guides` are powers,
    (slope, label), for two logarithmic axes.
    """
    with canvas() as (drawing, axes):
        axes.set(xlabel=symbols(xlabel), ylabel=symbols(ylabel))
        axes.set(**{f"{axis}scale": "log" for axis in logarithmic})
        drawn = [_drawable(curve, logarithmic) for curve in (legible_runs(series) if joined else series)]
        for index, curve in enumerate(drawn):
            style: dict[str, Any] = look(index, _with_slope(curve)) | ({} if joined else {"linestyle": ""})
            if curve.estimates == "none":
                axes.errorbar(curve.x, floats(curve.y), yerr=bars(curve), capsize=2, **style)
            else:
                draw_line(axes, curve, style)
                axes.errorbar(curve.x, floats(curve.y), yerr=bars(curve), capsize=2, color=style["color"], linestyle="")
            draw_runs(axes, curve, style, joined=joined)
        for index, (slope, label) in enumerate(guides):
            _guide(axes, drawn[index % len(drawn)], slope, symbols(label))
        if guides:  # their labels need room between the curves and the ticks
            longest = max(len(symbols(label)) for _, label in guides)
            axes.margins(x=0.05 + CHARACTER * longest)
        plain_log_ticks(axes)
        _legend(drawing, axes)
        return rendered(drawing, title, f"{caption} {estimates_note(series)}".strip())


def traces(
    title: str, series: Sequence[Series], xlabel: str, ylabel: str, caption: str = "", *, logarithmic: str = ""
) -> Figure:
    """Plot measurements over steps as lines, with a band from `lo` to `hi` if a curve has them.

    Arguments are those of `curves`. Long curves are reduced to at most 400 points, the minimum and maximum of each
    interval. A curve without points keeps its colour, but has no label. Curves after the first 21 are thin lines
    without labels or bands.
    """
    named = legible_runs(series[:MOST_NAMED])
    with canvas(LOW, NARROW) as (drawing, axes):
        axes.set(xlabel=symbols(xlabel), ylabel=fill(symbols(ylabel), LONGEST_LINE))
        axes.set(**{f"{axis}scale": "log" for axis in logarithmic})
        for index, curve in enumerate(_drawable(thinned(one), logarithmic) for one in named):
            if not curve.x:
                continue
            style = look(index, curve.label)
            style |= {"markevery": max(1, len(curve.x) // MOST_MARKERS), "markersize": 4}
            draw_line(axes, curve, style)
            draw_runs(axes, curve, style)
            if curve.lo is not None and curve.hi is not None:
                ends = (floats(curve.lo), floats(curve.hi))
                axes.fill_between(curve.x, *ends, color=style["color"], alpha=0.2, linewidth=0)
        _further(axes, [one for one in series[MOST_NAMED:] if one.x], logarithmic)
        if "x" not in logarithmic:
            axes.locator_params(axis="x", nbins=6)
        plain_log_ticks(axes)
        _legend(drawing, axes)
        return rendered(drawing, title, f"{caption} {estimates_note(series)}".strip())


def draw_line(axes: Axes, curve: Series, style: Mapping[str, Any]) -> None:
    """Draw a curve's line. Estimates have hollow markers, and an exact last point stands apart from them."""
    y = floats(curve.y)
    if curve.estimates == "none":
        axes.plot(curve.x, y, **style)
        return
    end = len(y) if curve.estimates == "all" else -1
    (line,) = axes.plot(curve.x[:end], y[:end], **{**style, "markerfacecolor": "none", "markeredgewidth": 0.7})
    size = 1.3 * line.get_markersize()
    axes.scatter(curve.x[end:], y[end:], s=size**2, color=line.get_color(), marker=style["marker"], zorder=3)


def estimates_note(*plots: Sequence[Series]) -> str:
    """Return the sentence that explains the estimates in these plots; empty if they have none."""
    if all(curve.estimates == "none" for series in plots for curve in series):
        return ""
    return ESTIMATES


def draw_runs(axes: Axes, curve: Series, style: Mapping[str, Any], *, joined: bool = True) -> None:
    """Draw the single runs of a mean as thin lines behind it, or as small points if not `joined`.

    `style` is the mean's, as `look` returns it. The runs get no entry in the legend, and are not among `axes.lines`.
    """
    import matplotlib as mpl
    from matplotlib.collections import LineCollection

    lines: list[list[tuple[float, float]]] = []
    dots: list[tuple[float, float]] = []
    for run in curve.runs:
        for _, stretch in groupby(zip(curve.x, run, strict=True), key=lambda point: point[1] is None):
            points = [(x, y) for x, y in stretch if y is not None]
            if joined and len(points) > 1:
                lines.append(points)
            else:
                dots += points
    faint: dict[str, Any] = {"color": style["color"], "alpha": FAINT, "zorder": 1.5}
    if lines:
        width = THIN * mpl.rcParams["lines.linewidth"]
        dashes = style.get("linestyle") or "-"
        axes.add_collection(LineCollection(lines, linewidths=width, linestyles=[dashes], **faint), autolim=False)
        axes.update_datalim([point for line in lines for point in line])
        axes.autoscale_view()
    if dots:
        area = (0.8 * mpl.rcParams["lines.markersize"]) ** 2
        axes.scatter([x for x, _ in dots], [y for _, y in dots], s=area, linewidths=0, **faint)


def legible_runs(series: Sequence[Series]) -> Sequence[Series]:
    """Return the curves of one plot. If many have single runs, each run keeps only its last value."""
    if sum(bool(curve.runs) for curve in series) <= MOST_WITH_RUNS:
        return series
    return [replace(curve, runs=tuple(map(_last_alone, curve.runs))) for curve in series]


def _last_alone(run: Sequence[float | None]) -> list[float | None]:
    last = max((place for place, y in enumerate(run) if y is not None), default=None)
    return [y if place == last else None for place, y in enumerate(run)]


def runs_note(*plots: Sequence[Series], joined: bool = True) -> str:
    """Return the sentence that explains the single runs in these plots; empty if they have none."""
    runs = [run for series in plots for curve in legible_runs(series) for run in curve.runs]
    if not runs:
        return ""
    if joined and any(None not in pair for run in runs for pair in pairwise(run)):
        return "Thin lines are single runs."
    return "Small points are single runs."


def _further(axes: Axes, series: Sequence[Series], logarithmic: str) -> None:
    """Draw all these curves as one line with gaps, and count them in the legend.

    Matplotlib needs about 0.1 s for each separate curve with a label.
    """
    x, y = list[float](), list[float]()
    for one in series:
        curve = _drawable(thinned(one, max(2, MOST_IN_ALL // len(series))), logarithmic)
        x += [*curve.x, math.nan]
        y += [*floats(curve.y), math.nan]
    if series:
        axes.plot(x, y, color=INK, alpha=0.25, linewidth=0.6, zorder=1, label=f"{len(series)} more")


def thinned(curve: Series, most: int = MOST_POINTS) -> Series:
    """Reduce a curve to at most `most` points: the minimum and maximum of each interval, and the last point."""
    size = math.ceil(2 * len(curve.x) / most)
    if len(curve.x) <= most:
        return curve
    kept = {len(curve.x) - 1}
    for start in range(0, len(curve.x), size):
        among = range(start, min(start + size, len(curve.x)))
        found = [i for i in among if curve.y[i] is not None] or among
        kept |= {pick(found, key=lambda i: curve.y[i] or 0.0) for pick in (min, max)}

    def taken(values: Sequence[Any]) -> list[Any]:
        return [values[i] for i in sorted(kept)]

    lo, hi = (None if ends is None else taken(ends) for ends in (curve.lo, curve.hi))
    return replace(curve, x=taken(curve.x), y=taken(curve.y), lo=lo, hi=hi, runs=tuple(map(taken, curve.runs)))


def surface(
    title: str,
    x: Sequence[float],
    y: Sequence[float],
    values: Sequence[float | None],
    xlabel: str,
    ylabel: str,
    caption: str = "",
    *,
    marks: Sequence[Series] = (),
    zlabel: str = "",
) -> Figure:
    """Plot labelled contour lines on a grid, with darker shading for higher values; `marks` are points.

    Both axes have the same scale. Number j len(x) + i of the values is the one at x[i], y[j]; missing and infinite
    values are left out. `zlabel` above the plot names the values.
    """
    import numpy as np
    from matplotlib.colors import to_rgba

    grid = np.ma.masked_invalid(np.array(floats(values)).reshape(len(y), len(x)))
    with canvas(TALL) as (drawing, axes):
        axes.set(xlabel=symbols(xlabel), ylabel=symbols(ylabel), title=symbols(zlabel))
        if levels := contour_levels(grid.compressed().tolist()):
            shades = [to_rgba(INK, DENSEST * (k + 1) / len(levels)) for k in range(len(levels))]
            axes.contourf(x, y, grid, levels, colors=shades, extend="max")
            lines = axes.contour(x, y, grid, levels, colors=[INK], linewidths=0.8, linestyles="solid", alpha=0.6)
            axes.clabel(lines, fmt=dict(zip(levels, level_labels(levels), strict=True)), fontsize=8, colors=[INK])
        for place, mark in enumerate(marks):
            style: dict[str, Any] = look(place, mark.label) | {"linestyle": ""}
            axes.plot(mark.x, floats(mark.y), **style)
        axes.set_aspect("equal")
        axes.locator_params(nbins=6)
        _legend(drawing, axes)
        return rendered(drawing, title, caption)


def contour_levels(values: Sequence[float]) -> list[float]:
    """Choose at most about ten round levels between minimum and maximum: evenly spaced, or over powers of ten."""
    from matplotlib.ticker import MaxNLocator

    low, high = min(values, default=0.0), max(values, default=0.0)
    if not low < high:
        return []
    if 0 < 10 * low < high:
        return _over_powers(low, high)
    even = MaxNLocator(MOST_LEVELS, steps=(1, 2, 2.5, 5, 10)).tick_values(low, high)
    return [float(level) for level in even if low < level < high]


def _over_powers(low: float, high: float) -> list[float]:
    powers = range(math.floor(math.log10(low)), math.ceil(math.log10(high)) + 1)
    levels: list[float] = []
    for within in WITHIN_TEN:
        every = (factor * 10.0**power for power in powers for factor in within)
        levels = [level for level in every if low < level < high]
        if len(levels) <= MOST_LEVELS:
            return levels
    return levels[:: math.ceil(len(levels) / MOST_LEVELS)]


def level_labels(levels: Sequence[float]) -> list[str]:
    """Format the levels with as few digits as distinguish them."""
    digits = [[f"{level:.{count}g}" for level in levels] for count in range(6, 18)]
    texts = [[power_of_ten(level) for level in levels], *digits]
    shortest = next((text for text in texts if len(set(text)) == len(levels)), texts[-1])
    return [text.replace("-", "−") for text in shortest]


def look(place: int, label: str) -> dict[str, Any]:
    """Return the style of the curve with this index: when colours repeat, the lines are dashed."""
    round_, colour = divmod(place, len(COLOURS))
    look: dict[str, Any] = {"color": COLOURS[colour], "marker": MARKERS[place % len(MARKERS)]}
    return look | {"linestyle": ("-", "--", ":")[min(round_, 2)], "label": guarded(symbols(label))}


def guarded(label: str) -> str:
    """Return a curve's label for matplotlib, whose legends leave out those that begin with an underscore."""
    return GUARD + label if label.startswith("_") else label


def legend_entries(axes: Axes) -> list[tuple[Artist, str]]:
    """Return each labelled curve with its label."""
    return list(zip(*axes.get_legend_handles_labels(), strict=True))


def add_legend(owner: Drawing | Axes, entries: Sequence[tuple[Artist, str]], **options: Any) -> None:
    """Add a legend with matplotlib's options, which shows `guarded` labels as they were given."""
    legend = owner.legend([handle for handle, _ in entries], [label for _, label in entries], **options)
    for text in legend.get_texts():
        text.set_text(text.get_text().removeprefix(GUARD))


def _legend(drawing: Drawing, axes: Axes) -> None:
    """Add a legend below the plot, which makes the drawing taller; none without curves."""
    if entries := legend_entries(axes):
        columns = max(1, min(len(entries), 72 // (max(len(label) for _, label in entries) + 8)))
        drawing.set_figheight(drawing.get_figheight() + 0.2 * math.ceil(len(entries) / columns))
        add_legend(drawing, entries, loc="outside lower left", ncols=columns)


def _with_slope(curve: Series) -> str:
    return curve.label if curve.slope is None else f"{curve.label} (slope {curve.slope:.2f})"


def _drawable(curve: Series, logarithmic: str) -> Series:
    """Replace values that the axes cannot show by None, and remove such ends of error bars."""
    kept = [i for i, x in enumerate(curve.x) if x > 0 or "x" not in logarithmic]
    above = 0.0 if "y" in logarithmic else -math.inf
    x, y = [curve.x[i] for i in kept], [_above(curve.y[i], above) for i in kept]
    curve = replace(curve, runs=tuple([_above(run[i], above) for i in kept] for run in curve.runs))
    if curve.lo is None or curve.hi is None:
        return replace(curve, x=x, y=y, lo=None, hi=None)
    low, high = ([_above(ends[i], above) for i in kept] for ends in (curve.lo, curve.hi))
    lo = [at if at is None or end is None or end > at else end for end, at in zip(low, y, strict=True)]
    hi = [at if at is None or end is None or end < at else end for end, at in zip(high, y, strict=True)]
    return replace(curve, x=x, y=y, lo=lo, hi=hi)


def _above(value: float | None, least: float) -> float | None:
    """Return the value if it is finite and greater than `least`."""
    return float(value) if value is not None and least < value < math.inf else None


def bars(curve: Series) -> tuple[list[float], list[float]] | None:
    """Return the lengths of the error bars below and above each point."""
    if curve.lo is None or curve.hi is None:
        return None
    ends = list(zip(floats(curve.lo), floats(curve.y), floats(curve.hi), strict=True))
    return [y - lo for lo, y, _ in ends], [hi - y for _, y, hi in ends]


def floats(values: Sequence[float | None]) -> list[float]:
    """Replace missing values by NaN, which matplotlib leaves out."""
    return [math.nan if value is None else float(value) for value in values]


def _guide(axes: Axes, curve: Series, slope: float, label: str) -> None:
    """Draw a dotted line of the given power, labelled at its left end.

    It is a factor below the curve, so that both are visible.
    """
    points = [(x, y) for x, y in zip(curve.x, curve.y, strict=True) if y is not None]
    if not points:
        return
    (at, start), ends = min(points), (min(points)[0], max(points)[0])
    heights = [start / 2 * (end / at) ** slope for end in ends]
    axes.plot(ends, heights, linestyle=(0, (1, 2)), color=INK, alpha=0.7, linewidth=1.2)
    axes.annotate(label, (ends[0], heights[0]), (-5, -3), textcoords="offset points", ha="right", alpha=0.8)


def plain_log_ticks(axes: Axes) -> None:
    """Label powers of ten with superscript characters, which every font has."""
    from matplotlib.ticker import FuncFormatter, LogLocator, NullFormatter

    for axis in (axes.xaxis, axes.yaxis):
        if axis.get_scale() == "log":
            low, high = sorted(axis.get_view_interval())
            short = math.log10(high / low) < 2 if low > 0 else False
            axis.set_major_locator(LogLocator(subs=(1, 2, 5) if short else (1,), numticks=9))
            axis.set_major_formatter(FuncFormatter(lambda value, _: power_of_ten(value)))
            axis.set_minor_formatter(NullFormatter())


def power_of_ten(value: float) -> str:
    """Format 1e-5 as 10⁻⁵ and 2e-5 as 2·10⁻⁵; leave numbers between 0.001 and 1000 unchanged."""
    if value <= 0 or 1e-3 < value < 1e3:
        return f"{value:g}"
    mantissa, exponent = f"{value:.3e}".split("e")
    power = "10" + str(int(exponent)).translate(RAISED)
    return power if float(mantissa) == 1 else f"{float(mantissa):g}·{power}"
