"""Draw the answer: the fraction explained, the sharpness and the theorem's limit, over the steps or over a sweep."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import groupby
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.reports.figures import INK, Figure, canvas, rendered
from dsgd.reports.paper import save
from dsgd.reports.plots import add_legend, floats, legend_entries, look, plain_log_ticks
from dsgd.statistics import Interval
from dsgd.study.equivalence.findings import DIVISORS, DSGD, MISSING, Arm, middle_in_words, value_of
from dsgd.study.equivalence.tables import TERM_LABELS, has_batches, hundredths, models_of, setting_of

if TYPE_CHECKING:
    from pathlib import Path

    from matplotlib.axes import Axes

DOTTED: dict[str, Any] = {"color": INK, "linestyle": (0, (1, 2)), "linewidth": 1.2}
LOWEST = -50.0  # per cent; a confidence interval that reaches far below 0 would flatten the curves
WIDTH, LETTERS = 9.6, 44  # inches of the figure, and the letters that fit below one of two panels


def figure_of(arms: Sequence[Arm], out: Path | None = None) -> Figure:
    """Draw the panels for which the arms have numbers, and also save them as `out`, a PDF, SVG or PNG file."""
    needs = {
        _sharpness: [f"sharpness_{DSGD}"],
        _shrinking: [f"shrunk_{by}" for by in DIVISORS],
        _terms: [*TERM_LABELS],
        _regulariser: ["power"],
    }
    known = {name for arm in arms for name, one in arm.values.items() if one.n}
    panels = [_shares, *(panel for panel, names in needs.items() if known.intersection(names))]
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
        caption = f"{' '.join(captions)} Bands and bars are 95 % confidence intervals over seeds."
        figure = rendered(drawing, "How much of D-SGD average-direction SAM explains", caption)
        if out:
            save(drawing, out)
        return figure


def _shares(axes: Axes, arms: Sequence[Arm]) -> str:
    sharded = any("common_share" in arm.values for arm in arms)
    _quantity(axes, arms, "share", look(0, "as trained" * sharded), 100.0)
    _quantity(axes, arms, "common_share", look(1, "on the common loss"), 100.0, 0.1)
    _in_percent(axes, "Gradient difference")
    return (
        "The mean of the replicas' gradients differs from the gradient at the averaged model. At 100 %, "
        "average-direction SAM with the replicas' covariance explains the whole difference."
    )


def _sharpness(axes: Axes, arms: Sequence[Arm]) -> str:
    models, drawn = models_of(arms), []
    for place, (label, names) in enumerate(models.items()):
        # The SAM twin often lies on D-SGD, which must show through.
        style = look(place, label) | ({"linestyle": "--"} if place else {"linewidth": 2.6, "markersize": 7})
        beside = 0.4 * ((place + 0.5) / len(models) - 0.5)
        drawn += _quantity(axes, arms, [f"sharpness_{name}" for name in names], style, beside=beside)
    caption = "Where SAM explains D-SGD's sharpness, the SAM twin and the SAM baseline agree with D-SGD."
    label = "D-SGD's threshold"
    if any(arm.course.get("training_sharpness") != arm.course.get(f"sharpness_{DSGD}") for arm in arms):
        style = look(0, "D-SGD, training mode") | {"markerfacecolor": "none", "linestyle": "-."}
        drawn += _quantity(axes, arms, "training_sharpness", style)
        label = "its threshold"
        caption += " The models are compared in evaluation mode; the stability threshold applies to training mode."
    # Under a falling learning rate the threshold rises without bound, so the models set the axis.
    top = min(axes.get_ylim()[1], 1.5 * max(drawn))
    if any(0 < (one.estimate or 0.0) < top for one in _points(arms, "threshold").values()):
        _quantity(axes, arms, "threshold", DOTTED | {"label": label, "marker": "_" * (len(arms) > 1), "markersize": 24})
    axes.set(title="Sharpness" + " at the end" * (len(arms) > 1), ylabel="top Hessian eigenvalue")
    if top > 0:
        axes.set_ylim(0, top)
    return caption


def _shrinking(axes: Axes, arms: Sequence[Arm]) -> str:
    for place, arm in enumerate(arms):
        label = ", ".join(_parts(arm).values()) if len(arms) > 1 else ""
        label = f"{place + 1}: {label}" if _are_numbered(arms) else label
        points = {math.log2(by): value_of(arm, f"shrunk_{by}") for by in DIVISORS}
        _curve(axes, points, look(place, label), 100.0, band=len(arms) == 1)
    axes.set_xticks([*map(math.log2, DIVISORS)], [f"1/{by}" if by > 1 else "1" for by in DIVISORS])
    axes.set_xlabel("scale of the deviations")
    _in_percent(axes, "Shrinking deviations")
    _, when = middle_in_words(arms)
    return (
        f"The fraction explained on the common loss, {when}, with the replicas moved towards the "
        "averaged model. For a smooth loss the theorem says that it tends to 100 %."
    )


def _terms(axes: Axes, arms: Sequence[Arm]) -> str:
    drawn = []
    for place, (name, label) in enumerate(TERM_LABELS.items()):
        drawn += _quantity(axes, arms, name, look(place, label), beside=0.1 * (place - 1))
    axes.set(title="Terms of the gradient difference", ylabel="relative length")
    axes.set_ylim(0, min(axes.get_ylim()[1], 1.5 * max(1.0, *drawn)))
    return "On sharded data, the gradient difference is the sum of these three vectors."


def _regulariser(axes: Axes, arms: Sequence[Arm]) -> str:
    axes.set(title="SAM's regulariser", xlabel="total batch size", ylabel="rise of the loss")
    axes.set(xscale="log", yscale="log")
    positive = (arm for arm in arms if (value_of(arm, "regulariser").estimate or 0.0) > 0)
    for place, (setting, group) in enumerate(groupby(positive, setting_of)):
        first, *_ = some = [*group]
        found = {float(arm.batch): arm.values["regulariser"] for arm in some}
        _curve(axes, found, look(place, f"{setting} exponent {hundredths(first.values['power'])}".strip()))
        power, start = -1 if first.lr == some[-1].lr else 1, found[min(found)].estimate or 0.0
        theory = [start * (total / min(found)) ** power for total in found]
        axes.plot([*found], theory, label="" if place else f"linear theory: {power:+d}", **DOTTED)
    plain_log_ticks(axes)
    totals = sorted({int(arm.batch) for arm in arms})
    axes.set_xticks(totals, map(str, totals))
    axes.set_xticks([], minor=True)
    return (
        "The regulariser is the mean rise of the loss under SAM's perturbations. Linear theory holds far below the "
        "stability threshold, where gradient noise alone separates the replicas."
    )


def _in_percent(axes: Axes, title: str) -> None:
    lowest = np.nanmin(np.concatenate([[0.0], *(line.get_ydata() for line in axes.lines)]))
    axes.axhline(100, **DOTTED)
    axes.set(title=title, ylabel="fraction explained (%)")
    axes.set_ylim(max(4 * LOWEST, min(LOWEST, lowest - 10), min(0.0, axes.get_ylim()[0])), 105)


def _parts(arm: Arm) -> dict[str, str]:
    """Return the texts that tell an arm from the others, by what they are."""
    batches = {"total batch size": str(arm.batch), "learning rate": f"lr {arm.lr:g}"} if has_batches([arm]) else {}
    return {name: str(value) for name, value in arm.settings.items()} | batches


def _are_numbered(arms: Sequence[Arm]) -> bool:
    """True if the names of the arms are too many or too long for an axis."""
    return len(arms) > 12 or (len(arms) > 1 and any(len(", ".join(_parts(arm).values())) > 24 for arm in arms))


def _name_arms(axes: Axes, arms: Sequence[Arm], room: int) -> None:
    if _are_numbered(arms):
        places = range(0, len(arms), math.ceil(len(arms) / 12))
        axes.set_xticks(places, [str(place + 1) for place in places])
        axes.set(xlabel="setting, in the order of the table", xlim=(-0.5, len(arms) - 0.5))
        return
    texts = [[*_parts(arm).values()] for arm in arms]
    if len(arms) * (1 + max(len(text) for some in texts for text in some)) <= room + 8:
        axes.set_xticks(range(len(arms)), map("\n".join, texts), fontsize=9)
    else:
        axes.set_xticks(range(len(arms)), map(", ".join, texts), fontsize=9, rotation=35, ha="right")
    axes.set(xlabel=", ".join(_parts(arms[0])), xlim=(-0.5, len(arms) - 0.5))


def _points(arms: Sequence[Arm], names: str | Sequence[str]) -> Mapping[int, Interval]:
    """Return a quantity by step for a single arm, and else by the arm's place. Its name may differ between arms."""
    names = [names] * len(arms) if isinstance(names, str) else names
    if len(arms) == 1:
        return arms[0].course.get(names[0], {})
    return {
        place: arm.values.get(name, [MISSING, *arm.course.get(name, {}).values()][-1])
        for place, (arm, name) in enumerate(zip(arms, names, strict=True))
    }


def _quantity(
    axes: Axes,
    arms: Sequence[Arm],
    names: str | Sequence[str],
    style: dict[str, Any],
    unit: float = 1.0,
    beside: float = 0.0,
) -> list[float]:
    """Draw a quantity as a curve over the steps, or as a point `beside` each arm's place. Return its estimates."""
    points = _points(arms, names)
    if len(arms) == 1:
        _curve(axes, {float(step): one for step, one in points.items()}, style, unit, band=len(points) > 1)
        last = max(points, default=0)
        axes.set(xlabel="step", xlim=(-0.04 * last, 1.04 * last) if last else None)
    else:
        _curve(axes, {place + beside: one for place, one in points.items()}, style | {"linestyle": ""}, unit)
    return [one.estimate for one in points.values() if one.estimate is not None]


def _curve(
    axes: Axes, points: Mapping[float, Interval], style: dict[str, Any], unit: float = 1.0, band: bool = False
) -> None:
    """Draw the estimates, if there are any, with their intervals as bars or as a band."""
    if not any(one.n for one in points.values()):
        return
    x = list(points)
    y, lo, hi = (
        [unit * value for value in floats(values)]
        for values in zip(*((one.estimate, one.lo, one.hi) for one in points.values()), strict=True)
    )
    axes.plot(x, y, **style)
    if band:
        axes.fill_between(x, lo, hi, color=style["color"], alpha=0.15, linewidth=0)
    else:
        axes.vlines(x, lo, hi, color=style["color"], linewidth=1.0)
