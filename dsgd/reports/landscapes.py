"""Draw the loss landscapes of several models on shared levels and axes, from the columns of the metric `landscape`."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.reports.figures import INK, canvas
from dsgd.reports.formatting import without_controls
from dsgd.reports.models import MeasuredRun, columns_for, curve_panels
from dsgd.reports.paper import LETTER, PAGE, PRINTED, Panel, drawn
from dsgd.reports.plots import Series, add_legend, contour_levels, floats, legend_entries, level_labels

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable
    from matplotlib.figure import Figure as Drawing

LOSS = "training loss"
BAR = 0.75  # inches of the colour bar with its labels
LARGEST = 2.6  # inches of a panel
DEPTH = 100  # the levels reach down to this factor below the highest loss of the flattest model


@dataclass(frozen=True)
class Plane:
    """The losses (points, points) around one model, with NaN for those that are not finite, and its place in a grid."""

    title: str
    at: np.ndarray
    losses: np.ndarray
    place: tuple[int, int]
    replicas: Series | None = None


def caption_of(runs: Sequence[MeasuredRun], kind: str) -> str:
    """Say how to read the figure of these runs."""
    caption = "The training loss around each model, which lies at the centre."
    if sum(len(run.models) for run in runs) > 1:
        caption += " All share their scales, so the sharper model reaches high losses sooner."
    if len(runs) == 1 and isinstance(share := runs[0].row.get(f"landscape_{kind}_replicas_share"), float):
        caption += f" The figure shows {share:.0%} of the replicas' squared distances from the averaged model."
    return caption


def draw_landscapes(
    runs: Sequence[MeasuredRun],
    kind: str,
    surface: bool = False,
    width: float | None = None,
    labels: Mapping[str, str] | None = None,
) -> Drawing | None:
    """Draw planes as filled contours or as surfaces, and lines as curves. Return None if no run has this kind.

    Args:
        runs: The runs. One with twins has a row of panels.
        kind: The kind of directions.
        surface: Draw the planes in three dimensions.
        width: Inches of the whole figure.
        labels: Other texts for the names of runs and models.
    """
    from dsgd.metrics.landscape import KINDS

    at, loss = f"landscape_{kind}_at", f"landscape_{kind}_loss"
    runs = [run.having(loss) for run in runs if len(run.numbers(at)) > 1 and None not in run.numbers(at)]
    names = KINDS[kind].x_label, KINDS[kind].y_label
    if planes := _planes([run for run in runs if _has_dimensions(run, kind, 2)], kind, labels or {}):
        return _draw_planes(planes, names, surface, width)

    def curve(run: MeasuredRun, model: str) -> Series:
        return Series("", floats(run.numbers(at)), run.numbers(loss, model))

    if lines := [run for run in runs if _has_dimensions(run, kind, 1)]:
        return drawn(curve_panels(lines, Panel(names[0], LOSS, []), curve), width, labels=labels)
    return None


def _has_dimensions(run: MeasuredRun, kind: str, dimensions: int) -> bool:
    size = len(run.numbers(f"landscape_{kind}_at")) ** dimensions
    return {len(run.numbers(f"landscape_{kind}_loss", model)) for model in run.models} == {size}


def _planes(runs: Sequence[MeasuredRun], kind: str, labels: Mapping[str, str]) -> list[Plane]:
    """Return a plane for each model. Runs with twins have a row each, and other runs fill the rows."""
    has_twins = any(len(run.models) > 1 for run in runs)
    planes = []
    for number, run in enumerate(runs):
        at = np.array(floats(run.numbers(f"landscape_{kind}_at")))
        x, y = (run.numbers(f"landscape_{kind}_replicas_{axis}") for axis in "xy")
        replicas = Series("replicas", floats(x), y) if x and len(x) == len(y) else None
        for column, (model, name) in enumerate(run.models.items()):
            losses = np.array(floats(run.numbers(f"landscape_{kind}_loss", model))).reshape(len(at), len(at))
            parts = [run.label, name] if has_twins else [run.label]
            title = "\n".join(labels.get(part, part) for part in parts if part)
            if not has_twins:
                place = divmod(number, columns_for(len(runs)))
            elif len(runs) == 1:
                place = divmod(column, columns_for(len(run.models)))
            else:
                place = number, column
            planes.append(Plane(title, at, losses, place, None if model else replicas))
    return planes


def shared_levels(planes: Sequence[Plane]) -> list[float]:
    """Return the bounds of the colours: the lowest loss of all planes, round levels, and the highest loss."""
    finite = [plane.losses[np.isfinite(plane.losses)] for plane in planes]
    finite = [losses for losses in finite if losses.size]
    if not finite:
        return []
    low = float(min(losses.min() for losses in finite))
    high = float(max(losses.max() for losses in finite))
    # A loss near 0 at the centre would spend most levels on one point of the grid.
    floor = max(low, float(min(losses.max() for losses in finite)) / DEPTH) if low >= 0 else low
    return [low, *contour_levels([floor, high]), high] if low < high else []


def _draw_planes(planes: Sequence[Plane], names: tuple[str, str], surface: bool, width: float | None) -> Drawing:
    import matplotlib as mpl
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import BoundaryNorm

    rows = 1 + max(plane.place[0] for plane in planes)
    columns = 1 + max(plane.place[1] for plane in planes)
    width = width or min(PAGE, columns * LARGEST + BAR)
    side = (width - BAR) / columns
    letters = max(12, int(side / LETTER) - 4)
    titles = [_title(plane, letters) for plane in planes]
    lines = max(len(title.splitlines()) for title in titles)
    reach = max(float(np.abs(plane.at).max()) for plane in planes) or 1.0
    levels = shared_levels(planes)

    with canvas(rows * (side - 0.15 + 0.135 * lines) + 0.3, width) as (drawing, whole):
        settings: Any = mpl.rcParams
        settings.update(PRINTED | {"grid.linewidth": 0.3})
        whole.remove()
        grid = drawing.add_gridspec(rows, columns)
        colours = None
        if levels:
            palette = mpl.colormaps["viridis"].resampled(len(levels) - 1)
            colours = ScalarMappable(BoundaryNorm(levels, palette.N), palette)
        taken = {plane.place for plane in planes}
        for plane, title in zip(planes, titles, strict=True):
            axes = drawing.add_subplot(grid[plane.place], projection="3d" if surface else None)
            axes.set(xlim=(-reach, reach), ylim=(-reach, reach))
            if surface:
                _draw_surface(axes, plane, levels, colours)
            else:
                _draw_contours(axes, plane, levels, colours)
                row, column = plane.place
                axes.tick_params(labelleft=not column, labelbottom=(row + 1, column) not in taken)
            axes.set_title(title)

        if colours:
            bar = drawing.colorbar(colours, ax=drawing.axes, label=LOSS, aspect=18 * rows, shrink=0.85, pad=0.02)
            bar.set_ticks(levels[1:-1], labels=level_labels(levels[1:-1]))
            bar.minorticks_off()
        if surface:
            drawing.supxlabel(f"x: {names[0]}, y: {names[1]}", fontsize=7)
        else:
            drawing.supxlabel(names[0], fontsize=8)
            drawing.supylabel(names[1], fontsize=8)
        if marks := next(filter(None, map(legend_entries, drawing.axes)), None):
            add_legend(drawing, marks, loc="outside upper right")
            drawing.set_figheight(drawing.get_figheight() + 0.25)
        return drawing


def _title(plane: Plane, letters: int) -> str:
    """Return the name of a plane, and the range of its losses."""
    finite = plane.losses[np.isfinite(plane.losses)]
    losses = f"loss {finite.min():.3g} to {finite.max():.3g}" if finite.size else "no finite loss"
    lines = [fill(without_controls(line), letters) for line in plane.title.splitlines()]
    return "\n".join([*lines, losses.replace("-", "−") if finite.size and finite.min() < 0 else losses])


def _draw_contours(axes: Axes, plane: Plane, levels: Sequence[float], colours: ScalarMappable | None) -> None:
    losses = np.ma.masked_invalid(plane.losses)
    if colours and losses.count():
        axes.contourf(plane.at, plane.at, losses, levels, cmap=colours.cmap, norm=colours.norm)
        if crossed := [level for level in levels if losses.min() < level < losses.max()]:
            axes.contour(plane.at, plane.at, losses, crossed, colors="white", linewidths=0.3, linestyles="solid")
    axes.plot([0], [0], "+", color="white", markersize=5, markeredgewidth=0.8)
    if plane.replicas:
        style: dict[str, Any] = {"color": "#D55E00", "markeredgecolor": "white", "markeredgewidth": 0.4}
        axes.plot(plane.replicas.x, floats(plane.replicas.y), "o", label=plane.replicas.label, **style)
    axes.set_aspect("equal")
    axes.locator_params(nbins=4)


def _draw_surface(axes: Any, plane: Plane, levels: Sequence[float], colours: ScalarMappable | None) -> None:
    from matplotlib.ticker import MaxNLocator

    x, y = np.meshgrid(plane.at, plane.at)
    if colours and np.isfinite(plane.losses).any():
        stride = math.ceil(len(plane.at) / 64)
        look = {"cmap": colours.cmap, "norm": colours.norm, "edgecolor": (0, 0, 0, 0.25), "linewidth": 0.1}
        axes.plot_surface(x, y, plane.losses, rstride=stride, cstride=stride, **look)
        axes.set_zlim(min(0.0, levels[0]) if levels[-1] > 2 * levels[0] else levels[0], levels[-1])
    axes.view_init(elev=28, azim=-55)
    axes.set_box_aspect((1, 1, 0.85), zoom=0.98)
    axes.tick_params(pad=-3, labelsize=6)
    axes.set_xlabel("x", labelpad=-7, fontsize=7)
    axes.set_ylabel("y", labelpad=-7, fontsize=7)
    for axis in (axes.xaxis, axes.yaxis, axes.zaxis):
        axis.set_pane_color((0.5, 0.5, 0.5, 0.06))
        axis.line.set_color(INK)
    # Ticks at the ends of x and y would meet in the front corner.
    inner = MaxNLocator(4, symmetric=True).tick_values(*axes.get_xlim())
    inner = [tick for tick in inner if abs(tick) < 0.9 * axes.get_xlim()[1]]
    axes.set(xticks=inner, yticks=inner)
    axes.zaxis.set_major_locator(MaxNLocator(4))
