"""Draw what SAM explains: the fraction, the sharpness, the theorem's limit, and the trends."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from textwrap import fill
from typing import TYPE_CHECKING, Any, NamedTuple

from dsgd.reports.figures import COLOURS, INK, Figure, canvas, rendered
from dsgd.reports.paper import DASHES, given_axes, root_figure, save
from dsgd.reports.plots import MARKERS, Series, add_legend, draw_runs, floats, legend_entries, look, plain_log_ticks
from dsgd.sam_equivalence.clauses import place_text
from dsgd.sam_equivalence.final_models import RESCALED
from dsgd.sam_equivalence.findings import (
    CENTRALIZED_REGULARISER,
    DIVISORS,
    DSGD,
    MISSING,
    REGULARISER,
    Arm,
    seed_values,
)
from dsgd.sam_equivalence.tables import (
    TERM_LABELS,
    common_name,
    common_reference,
    hundredths,
    models_of,
    own_label,
    reference_label,
    scale_of,
)
from dsgd.sam_equivalence.trends import BATCH, GAP, Trend, places_of
from dsgd.statistics import FEW_SEEDS, Interval

if TYPE_CHECKING:
    from pathlib import Path

    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Drawing

DOTTED: dict[str, Any] = {"color": INK, "linestyle": (0, (1, 2)), "linewidth": 1.2}
LOWEST = -200.0  # per cent; an axis that reaches further is logarithmic below -100, or it would flatten the curves
WIDTH, LETTERS = 9.6, 44  # inches of the figure, and the letters that fit below one of two panels
# Each marker has one meaning. Models have `plots.MARKERS`; arms have asterisks and settings stars, with ever more rays.
SHARE_MARKERS, TERM_MARKERS = "px", "<>d"
STAR, ASTERISK = 1, 2  # matplotlib's numbers
RATIO_TICKS = (0.15, 0.2, 0.3, 0.5, 0.7, 1, 1.5, 2, 3)

Panel = Callable[["Axes", Sequence[Arm]], str]  # draws, and returns its caption


class Point(NamedTuple):
    """A mean over seeds, and each seed's value."""

    mean: Interval
    seeds: Sequence[float | None]


def figure_of(arms: Sequence[Arm], out: Path | None = None) -> Figure:
    """Draw the panels for which the arms have numbers, and also save them as `out`, a PDF, SVG or PNG file."""
    return _rendered(arms, _panels_of(arms), f"How much of {common_name(arms)} average-direction SAM explains", out)


def scaling_of(arms: Sequence[Arm], trends: Sequence[Trend], out: Path | None = None) -> Figure:
    """Draw the regularisers and the sharpness ratio along these trends, and also save them as `out`."""
    return _rendered(arms, scaling_panels(trends), f"Regularisers and sharpness over {trends[0].axis}", out)


def scaling_panels(trends: Sequence[Trend]) -> list[Panel]:
    """Return the panels of trends along one axis."""
    has_regularisers = any(trend.power().n for trend in trends)
    return [partial(panel, trends) for panel in ([_regularisers, _ratios] if has_regularisers else [_ratios])]


def _rendered(arms: Sequence[Arm], panels: Sequence[Panel], title: str, out: Path | None) -> Figure:
    with _drawing(arms, panels) as (drawing, caption):
        figure = rendered(drawing, title, caption)
        if out:
            save(drawing, out)
        return figure


def draw_figure(arms: Sequence[Arm], ax: object = None, panels: Sequence[Panel] = ()) -> Drawing:
    """Draw the panels, by default those of `figure_of`, as a new matplotlib figure or on the user's axes."""
    if not panels:
        panels = _panels_of(arms)
    if ax is None:
        with _drawing(arms, panels) as (drawing, _):
            return drawing
    every = given_axes(ax, len(panels))
    for axes, panel in zip(every, panels, strict=True):
        panel(axes, arms)
        if len(arms) > 1 and panel in (_shares, _sharpness, _terms):
            _name_arms(axes, arms, LETTERS)
        if entries := legend_entries(axes):
            add_legend(axes, entries, fontsize="small")
    return root_figure(every[0])


def _panels_of(arms: Sequence[Arm]) -> list[Panel]:
    """Return the functions that each draw a panel and return its caption."""
    needs: dict[Panel, list[str]] = {
        _shares: ["share", "common_share"],
        _sharpness: [f"sharpness_{DSGD}"],
        _shrinking: [f"shrunk_{by}" for by in DIVISORS],
        _terms: [*TERM_LABELS],
    }
    known = {name for arm in arms for name, one in arm.values.items() if one.n}
    return [panel for panel, names in needs.items() if known.intersection(names)] or [_shares]


@contextmanager
def _drawing(arms: Sequence[Arm], panels: Sequence[Panel]) -> Iterator[tuple[Drawing, str]]:
    """Yield the drawing and its caption, while the style of pages applies."""
    across = 3 if len(panels) == 3 and len(arms) <= 4 and not _are_numbered(arms) else min(2, len(panels))
    down, captions = math.ceil(len(panels) / across), []
    with canvas(down * (3.5 + 0.1 * len(arms)) + 0.5 * (across == 3), WIDTH) as (drawing, whole):
        whole.remove()
        grid = drawing.add_gridspec(2 * down, across, height_ratios=[1, 0.001] * down, wspace=0.08)
        for place, (letter, panel) in enumerate(zip("abcde", panels, strict=False)):
            # The legend has an empty row of its own, so that it stays below tick labels of any height.
            axes, below = (drawing.add_subplot(grid[place // across * 2 + k, place % across]) for k in range(2))
            captions.append(f"({letter}) {panel(axes, arms)}")
            axes.set_title(f"({letter}) {axes.get_title('left')}")
            below.set_axis_off()
            room = LETTERS * 2 // across
            if len(arms) > 1 and panel in (_shares, _sharpness, _terms):
                _name_arms(axes, arms, room)
            if entries := [(handle, fill(text, room)) for handle, text in legend_entries(axes)]:
                columns = 1 + (2 * max(len(text) for _, text in entries) <= room)
                add_legend(below, entries, loc="upper left", borderaxespad=0, ncols=columns, fontsize=9)
        if any(1 < arm.seeds < FEW_SEEDS for arm in arms):
            captions.append("Thin lines and small dots are single seeds.")
        if any(arm.seeds >= FEW_SEEDS for arm in arms):
            captions.append("Bands and bars are 95 % confidence intervals over seeds.")
        yield drawing, " ".join(captions)


def model_style(place: int, label: str) -> dict[str, Any]:
    """Return the style of the model at a place in `models_of`. Models beyond the palette get no colour."""
    return look(place, label) if place < len(COLOURS) else _uncoloured(place, label, MARKERS[place % len(MARKERS)])


def _uncoloured(place: int, label: str, marker: str | tuple[int, int, int]) -> dict[str, Any]:
    """Return the style of a series that is no model. On the page, colours stand for models alone."""
    outline = {"marker": marker, "markersize": 8, "markerfacecolor": "none"}
    return look(place, label) | {"color": INK, "linestyle": DASHES[place % len(DASHES)]} | outline


def _shares(axes: Axes, arms: Sequence[Arm]) -> str:
    sharded = any("common_share" in arm.values for arm in arms)
    _quantity(axes, arms, "share", _uncoloured(0, "as trained" * sharded, SHARE_MARKERS[0]), 100.0)
    _quantity(axes, arms, "common_share", _uncoloured(1, "on the common loss", SHARE_MARKERS[1]), 100.0, 0.1)
    _in_percent(axes, "Gradient difference")
    return (
        "The mean of the replicas' gradients differs from the gradient at the averaged model. At 100 %, "
        "average-direction SAM with the replicas' covariance explains the whole difference."
    )


def _sharpness(axes: Axes, arms: Sequence[Arm]) -> str:
    """Draw the sharpness that the answer compares. At a fixed scale, it is measured only at the end."""
    models = models_of(arms)
    is_rescaled = any(arm.scale in RESCALED for arm in arms)
    quantity = "compared_sharpness" if is_rescaled else "sharpness"
    is_final = is_rescaled or len(arms) > 1 or len(arms[0].course.get(f"sharpness_{arms[0].twins[1]}", ())) < 2
    for place, (label, names) in enumerate(models.items()):
        # The SAM twin often lies on D-SGD, which must show through.
        style = model_style(place, label) | ({"linestyle": "--"} if place else {"linewidth": 2.6, "markersize": 7})
        beside = 0.4 * ((place + 0.5) / len(models) - 0.5)
        if len(arms) == 1 and is_final:
            _curve(axes, {place: _point(arms[0], f"{quantity}_{names[0]}")}, style | {"linestyle": ""})
            axes.set(xticks=[], xlim=(-1, len(models)))
        else:
            _quantity(axes, arms, [f"{quantity}_{name}" for name in names], style, beside=beside)
    # Under a falling learning rate the threshold rises without bound, so the models set the axis.
    top = axes.get_ylim()[1]
    is_same_mode = all(arm.course.get("training_sharpness") == arm.course.get(f"sharpness_{DSGD}") for arm in arms)
    thresholds = {place: point.mean.estimate for place, point in _points(arms, "threshold").items()}
    if len(arms) == 1 and is_final:
        thresholds = dict.fromkeys((-1, len(models)), thresholds[max(thresholds)])
    is_in_view = any(0 < (threshold or 0.0) < top for threshold in thresholds.values())
    if is_in_view and is_same_mode and not is_rescaled:  # the threshold is that of training mode
        style = DOTTED if len(arms) == 1 else DOTTED | {"linestyle": "", "marker": "_", "markersize": 24}
        axes.plot([*thresholds], floats([*thresholds.values()]), label="stability threshold", **style)
    axes.set(title="Sharpness" + " at the end" * is_final, ylabel=fill(f"top Hessian eigenvalue{scale_of(arms)}", 24))
    if is_final and axes.dataLim.y0 > 0:  # one wide interval would flatten a linear axis
        axes.set(yscale="log", ylim=(axes.dataLim.y0 / 1.2, 1.2 * top))
        plain_log_ticks(axes)
    elif top > 0:
        axes.set_ylim(min(0.0, axes.dataLim.y0), 1.04 * top)
    return f"Where SAM explains the sharpness of {common_name(arms)}, the SAM twin agrees with it."


def _shrinking(axes: Axes, arms: Sequence[Arm]) -> str:
    for place, (arm, parts) in enumerate(zip(arms, _parts(arms), strict=True)):
        label = ", ".join(parts.values()) if len(arms) > 1 else ""
        label = f"{place + 1}: {label}" if _are_numbered(arms) else label
        points = {math.log2(by): _point(arm, f"shrunk_{by}") for by in DIVISORS}
        _curve(axes, points, _uncoloured(place, label, (4 + place, ASTERISK, 45)), 100.0, band=len(arms) == 1)
    axes.set_xticks([*map(math.log2, DIVISORS)], [f"1/{by}" if by > 1 else "1" for by in DIVISORS])
    axes.set_xlabel("scale of the deviations")
    _in_percent(axes, "Shrinking deviations")
    return (
        "The fraction explained on the common loss at one step, with the replicas moved towards the "
        "averaged model. For a smooth loss the theorem says that it tends to 100 %."
    )


def _terms(axes: Axes, arms: Sequence[Arm]) -> str:
    for place, (name, label) in enumerate(TERM_LABELS.items()):
        _quantity(axes, arms, name, _uncoloured(place, label, TERM_MARKERS[place]), beside=0.1 * (place - 1))
    axes.set(title="Terms of the difference", ylabel="relative length")
    axes.set_ylim(bottom=min(0.0, axes.dataLim.y0))
    return "On sharded data, the gradient difference is the sum of these three vectors."


def _regularisers(trends: Sequence[Trend], axes: Axes, arms: Sequence[Arm]) -> str:
    for place, trend in enumerate(trends):
        regularisers = {own_label(arms): REGULARISER}
        if trend.changes_centralized:
            regularisers["centralized"] = CENTRALIZED_REGULARISER
        for colour, (label, name) in enumerate(regularisers.items()):
            if not (by_seed := trend.regularisers(name)):
                continue
            means = [trend.mean(arm, name) for arm in trend.fitted.arms]
            points = map(Point, means, zip(*by_seed, strict=True))
            if len(trends) == 1:  # a sweep's legend has no room for it
                label += f": exponent {hundredths(trend.power(name)).replace('-', '−')}"
            _curve(axes, _along(trend.fitted.positions, points), _trend_style(colour, label, trends, place))
        is_iid = "common_share" not in trend.arms[0].values
        if trend.axis == BATCH and is_iid and trend.power().n:
            totals, exponent = trend.fitted.positions, trend.linear_theory
            (start,) = floats([trend.mean(trend.fitted.arms[0]).estimate])
            theory = [start * (total / totals[0]) ** exponent for total in totals]
            axes.plot(totals, theory, label="" if place else f"linear theory: exponent {exponent:g}", **DOTTED)
    axes.set(title="Regularisers", ylabel="added loss", yscale="log")
    _mark_positions(axes, trends)
    return (
        "The regulariser is the mean rise of the loss under SAM's perturbations, as a geometric mean over the seeds. "
        "Any linear theory holds far below the stability threshold, where gradient noise alone separates the replicas."
    )


def _ratios(trends: Sequence[Trend], axes: Axes, arms: Sequence[Arm]) -> str:
    for place, trend in enumerate(trends):
        own = (_point(arm, f"compared_ratio_{DSGD}") for arm in trend.arms)
        _curve(axes, _along(trend.positions, own), _trend_style(0, own_label(arms), trends, place))
        twin = (_point(arm, f"compared_ratio_{arm.twins[1]}") for arm in trend.arms)
        style = _trend_style(2, "SAM twin", trends, place) | {"markerfacecolor": "none"}
        _curve(axes, _along(trend.positions, twin), style)
    axes.axhline(1, **DOTTED)
    axes.set(title="Sharpness ratio (below 1 is flatter)", ylabel=f"sharpness / {reference_label(arms)}", yscale="log")
    bottom, top = axes.get_ylim()
    flattest, sharpest = min(bottom, 0.45), max(top, 1.1)  # a negligible flattening must look small
    axes.set_ylim(flattest, sharpest)
    _mark_positions(axes, trends)
    if sharpest < 10 * flattest:
        axes.set_yticks([tick for tick in RATIO_TICKS if flattest < tick < sharpest])
    return (
        f"The final sharpness{scale_of(arms)}, relative to that of {common_reference(arms)} at the same learning rate."
    )


def _trend_style(colour: int, label: str, trends: Sequence[Trend], place: int) -> dict[str, Any]:
    """Return a model's style, with the marker and the dashes of one of several trends."""
    if len(trends) == 1:
        return model_style(colour, label)
    marks = {"marker": (6 + place, STAR, 0), "markersize": 8, "linestyle": DASHES[place % len(DASHES)]}
    return model_style(colour, f"{place_text(trends[place].place)}: {label}") | marks


def _along(positions: Sequence[float], points: Iterable[Point]) -> dict[float, Point]:
    """Return the points that a logarithmic axis can hold, by their positions."""
    kept: dict[float, Point] = {}
    for position, point in zip(positions, points, strict=True):
        while position in kept:  # two graphs may have one spectral gap
            position = math.nextafter(position, math.inf)
        if (point.mean.estimate or 0.0) > 0:
            kept[position] = _on_log_axis(point)
    return kept


def _mark_positions(axes: Axes, trends: Sequence[Trend]) -> None:
    """Mark the swept numbers, with their graphs, or with their learning rates unless these differ between trends."""
    plain_log_ticks(axes)
    axes.set_xscale("log")
    axis = trends[0].axis
    remarks: dict[float, set[str]] = {}
    for trend in trends:
        for position, arm in zip(trend.positions, trend.arms, strict=True):
            remark = str(arm.settings[arm.graph_setting]) if axis == GAP else f"lr {arm.lr:.3g}"
            remarks.setdefault(position, set()).add(remark)
    labels = []
    for position, texts in remarks.items():
        number = f"{position:.3g}" if isinstance(position, float) else str(position)
        has_remark = axis == GAP or (axis == BATCH and len(texts) == 1)
        labels.append("\n".join([number, *sorted(texts)]) if has_remark else number)
    axes.set_xticks([*remarks], labels)
    axes.set_xticks([], minor=True)
    axes.set_xlabel(axis)


def _on_log_axis(point: Point) -> Point:
    """Return a point without what is not positive. Its seeds then stand in for an interval that reaches 0."""
    seeds = [value if value is not None and value > 0 else None for value in point.seeds]
    if (point.mean.lo or 0.0) > 0:
        return Point(point.mean, seeds)
    return Point(replace(point.mean, lo=None, hi=None), seeds)


def _in_percent(axes: Axes, title: str) -> None:
    lowest = min(0.0, axes.dataLim.y0)
    axes.axhline(100, **DOTTED)
    axes.set(title=title, ylabel="fraction explained (%)")
    if lowest < LOWEST:
        axes.set_yscale("symlog", linthresh=100)
        ticks = [-(10**power) for power in range(2, 1 + int(math.log10(-lowest)))]
        axes.set_yticks([*ticks, 0, 50, 100], [f"{tick:g}".replace("-", "−") for tick in (*ticks, 0, 50, 100)])
    axes.set_ylim(1.1 * lowest, 105)


def _parts(arms: Sequence[Arm]) -> list[dict[str, str]]:
    """Return the texts that tell each arm from the others, by what they are."""
    parts = []
    for arm, place in zip(arms, places_of(arms), strict=True):
        rate = {"learning rate": f"lr {arm.lr:g}"} if BATCH in place else {}
        parts.append({name: str(value) for name, value in place.items()} | rate)
    return parts


def _are_numbered(arms: Sequence[Arm]) -> bool:
    """True if the names of the arms are too many or too long for an axis."""
    return len(arms) > 12 or (len(arms) > 1 and any(len(", ".join(parts.values())) > 24 for parts in _parts(arms)))


def _name_arms(axes: Axes, arms: Sequence[Arm], room: int) -> None:
    if _are_numbered(arms):
        places = range(0, len(arms), math.ceil(len(arms) / 12))
        axes.set_xticks(places, [str(place + 1) for place in places])
        axes.set(xlabel="setting, in the order of the table", xlim=(-0.5, len(arms) - 0.5))
        return
    texts = [[*parts.values()] for parts in _parts(arms)]
    if len(arms) * (1 + max(len(text) for some in texts for text in some)) <= room + 8:
        axes.set_xticks(range(len(arms)), map("\n".join, texts), fontsize=9)
    else:
        axes.set_xticks(range(len(arms)), map(", ".join, texts), fontsize=9, rotation=35, ha="right")
    axes.set(xlabel=", ".join(_parts(arms)[0]), xlim=(-0.5, len(arms) - 0.5))


def _point(arm: Arm, name: str) -> Point:
    """Return a value of an arm, or the last point of a quantity that only its course has."""
    if name in arm.values or not arm.course.get(name):
        return Point(arm.values.get(name, MISSING), seed_values(arm, name))
    return _course(arm, name)[max(arm.course[name])]


def _course(arm: Arm, name: str) -> dict[int, Point]:
    seeds = [course.get(name, {}) for course in arm.course_by_seed.values()]
    return {step: Point(mean, [one.get(step) for one in seeds]) for step, mean in arm.course.get(name, {}).items()}


def _points(arms: Sequence[Arm], names: str | Sequence[str]) -> Mapping[int, Point]:
    """Return a quantity by step for a single arm, and else by the arm's place. Its name may differ between arms."""
    names = [names] * len(arms) if isinstance(names, str) else names
    if len(arms) == 1:
        return _course(arms[0], names[0])
    return dict(enumerate(map(_point, arms, names)))


def _quantity(
    axes: Axes,
    arms: Sequence[Arm],
    names: str | Sequence[str],
    style: dict[str, Any],
    unit: float = 1.0,
    beside: float = 0.0,
) -> None:
    """Draw a quantity as a curve over the steps, or as a point `beside` each arm's place."""
    points = _points(arms, names)
    if len(arms) == 1:
        _curve(axes, {float(step): one for step, one in points.items()}, style, unit, band=len(points) > 1)
        last = max(points, default=0)
        axes.set(xlabel="step", xlim=(-0.04 * last, 1.04 * last) if last else None)
    else:
        _curve(axes, {place + beside: one for place, one in points.items()}, style | {"linestyle": ""}, unit)


def _curve(
    axes: Axes, points: Mapping[float, Point], style: dict[str, Any], unit: float = 1.0, band: bool = False
) -> None:
    """Draw the estimates, if there are any, with their intervals as bars or as a band. Few seeds are drawn singly."""
    if not any(mean.n for mean, _ in points.values()):
        return

    def scaled(values: Sequence[float | None]) -> list[float | None]:
        return [None if value is None else unit * value for value in values]

    y, lo, hi, singles = [], [], [], []
    for mean, seeds in points.values():
        # The interval of a single seed is that of its draws.
        has_interval = mean.lo is not None and not 1 < mean.n < FEW_SEEDS
        y.append(mean.estimate)
        lo.append(mean.lo if has_interval else None)
        hi.append(mean.hi if has_interval else None)
        singles.append(scaled(seeds) if mean.n > 1 and not has_interval else [])
    x = list(points)
    axes.plot(x, floats(scaled(y)), **style)
    draw_runs(axes, Series("", x, y, runs=[*zip_longest(*singles)]), style, joined=band)
    ends = floats(scaled(lo)), floats(scaled(hi))
    if band:
        axes.fill_between(x, *ends, color=style["color"], alpha=0.15, linewidth=0)
    else:
        axes.vlines(x, *ends, color=style["color"], linewidth=1.0)
