"""Draw the answer: test accuracy over sharpness, for D-SGD, SAM, and centralized training at several learning rates."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from textwrap import fill
from typing import TYPE_CHECKING, Any

from dsgd.reports.figures import INK, Figure, canvas, rendered
from dsgd.reports.paper import distinct_entries, given_axes, root_figure, save
from dsgd.reports.plots import add_legend, floats, plain_log_ticks
from dsgd.sam_equivalence.comparison import measure_of
from dsgd.sam_equivalence.curves import columns_for, title_of
from dsgd.sam_equivalence.figure import model_style
from dsgd.sam_equivalence.findings import DSGD, SAME_RATE, Arm, seed_values, value_of
from dsgd.sam_equivalence.tables import models_of, other_rivals, scale_of

if TYPE_CHECKING:
    from pathlib import Path

    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Drawing

TITLE = "Test result and sharpness of the final models"
CAPTION = "Large marks are means, and small dots are single seeds."
OF_RIVALS = "The line joins centralized training at multiples of the learning rate."
WIDE = 30  # a larger factor between two means needs a logarithmic axis


def comparison_of(arms: Sequence[Arm], out: Path | None = None) -> Figure:
    """Draw a panel for each arm, and also save the figure as `out`, a PDF, SVG or PNG file."""
    with _drawing(arms) as drawing:
        figure = rendered(drawing, TITLE, f"{CAPTION} {OF_RIVALS}" if other_rivals(arms) else CAPTION)
        if out:
            save(drawing, out)
        return figure


def draw_comparison(arms: Sequence[Arm], ax: object = None) -> Drawing:
    """Draw the panels as a new matplotlib figure, or on the user's axes."""
    if ax is None:
        with _drawing(arms) as drawing:
            return drawing
    every = given_axes(ax, len(arms))
    _fill_all(every, arms)
    if entries := distinct_entries(every):
        add_legend(every[0], entries, fontsize="small")
    return root_figure(every[0])


@contextmanager
def _drawing(arms: Sequence[Arm]) -> Iterator[Drawing]:
    """Yield the drawing while the style of pages applies."""
    columns = columns_for(arms)
    rows = math.ceil(len(arms) / columns)
    with canvas(0.9 + 3.0 * rows, max(6.4, 3.4 * columns)) as (drawing, whole):
        whole.remove()
        _fill_all([drawing.add_subplot(rows, columns, place + 1) for place in range(len(arms))], arms)
        if entries := distinct_entries(drawing.axes):
            across = len(entries) if len(entries) <= 4 else 3
            add_legend(drawing, entries, loc="outside lower center", ncols=across, columnspacing=1.0, fontsize=9)
        yield drawing


def _fill_all(every: Sequence[Axes], arms: Sequence[Arm]) -> None:
    models = models_of(arms)
    for place, (axes, arm) in enumerate(zip(every, arms, strict=True)):
        _fill(axes, arm, {label: names[place] for label, names in models.items()})
        if len(arms) > 1:
            axes.set_title(fill(title_of(arm, arms), 32), fontsize=10)


def _fill(axes: Axes, arm: Arm, models: Mapping[str, str]) -> None:
    means = []
    for place, (label, name) in enumerate(models.items()):
        style = model_style(place, label) | {"linestyle": "", "markersize": 7}
        if name == SAME_RATE and len(arm.rivals) > 1:
            means += _draw(
                axes, arm, [*arm.rivals], style | {"linestyle": "-", "label": "centralized (× learning rate)"}
            )
            continue
        if place > 1:  # twins often lie on D-SGD, which must show through
            style |= {"markerfacecolor": "none", "markersize": 9, "markeredgewidth": 1.4}
        means += _draw(axes, arm, [name], style)

    ylabel = "test accuracy (%)" if measure_of(arm) == "accuracy" else "test loss"
    axes.set(xlabel=f"sharpness{scale_of([arm])}", ylabel=ylabel)
    if not means:
        axes.set(xticks=[], yticks=[], ylabel="")
        axes.text(0.5, 0.5, "no values", ha="center", transform=axes.transAxes)
        return
    axes.scatter([], [], s=10, color=INK, alpha=0.35, linewidths=0, label="single seeds")
    axes.locator_params(nbins=5)
    for axis, values in zip("xy", zip(*means, strict=True), strict=True):
        if 0 < WIDE * min(values) < max(values):
            axes.set(**{f"{axis}scale": "log"})
    axes.margins(0.12)
    plain_log_ticks(axes)


def _draw(axes: Axes, arm: Arm, names: Sequence[str], style: dict[str, Any]) -> list[tuple[float, float]]:
    """Draw the seeds and the means of these models in one style, and return the means."""
    measure = measure_of(arm)
    unit = 100 if measure == "accuracy" else 1
    means = []
    for name in names:
        sharpness, result = f"compared_sharpness_{name}", f"test_{measure}_{name}"
        x = value_of(arm, sharpness).estimate
        y = value_of(arm, result).estimate
        if x is None or y is None:
            continue
        means.append((x, unit * y))
        results = [unit * value for value in floats(seed_values(arm, result))]
        axes.scatter(floats(seed_values(arm, sharpness)), results, s=10, color=style["color"], alpha=0.35, linewidths=0)
        if len(names) > 1:
            text = f"×{arm.rivals[name]:g}"
            if failed := arm.failed.get(name):
                text += f" ({len(failed)} failed)"
            offset, side = (7, 2), "left"
            if x < (value_of(arm, f"compared_sharpness_{DSGD}").estimate or 0.0):  # away from D-SGD and its twins
                offset, side = (-7, -8), "right"
            if failed:  # the longer text would cross the axis
                offset, side = (0, -14), "left"
            axes.annotate(text, means[-1], offset, textcoords="offset points", ha=side, fontsize=9)
    if means:
        axes.plot(*zip(*means, strict=True), **style)
    return means
