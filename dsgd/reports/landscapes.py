"""Draw the loss landscapes of several models on shared levels and axes, from the columns of the metric `landscape`."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.errors import KnobError
from dsgd.reports.figures import INK, canvas
from dsgd.reports.formatting import without_controls
from dsgd.reports.models import SCALE, SCALE_NOTES, MeasuredRun, columns_for, curve_panels, groups_of, with_twin_label
from dsgd.reports.paper import LETTER, PAGE, PRINTED, Panel, drawn, given_axes, renamed, root_figure
from dsgd.reports.plots import Series, add_legend, contour_levels, floats, legend_entries, level_labels
from dsgd.result_columns import number_in

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable
    from matplotlib.figure import Figure as Drawing

LOSS, RISE = "training loss", "rise of the training loss from the centre"
AVERAGE_CURVATURE = "Random directions show the average curvature, which need not rank models as their sharpness does."
BAR = 0.75  # inches of the colour bar with its labels
LARGEST = 2.6  # inches of a panel
DEPTH = 50  # the levels reach down to this factor below the highest rise of the flattest model


@dataclass(frozen=True)
class Plane:
    """The losses (points, points) around one model, with NaN for those that are not finite, and its place in a grid.

    `own_loss` is the model's loss where an even number of points misses it. A stored landscape may lack it.
    """

    title: str
    at: np.ndarray
    losses: np.ndarray
    place: tuple[int, int]
    replicas: Series | None = None
    own_loss: float | None = None

    @property
    def centre(self) -> float:
        """Return the loss of the model; where it was not measured, the mean of the four around it."""
        if self.own_loss is not None:
            return self.own_loss
        middle = slice((len(self.at) - 1) // 2, len(self.at) // 2 + 1)
        return float(self.losses[middle, middle].mean())

    @property
    def rises(self) -> np.ndarray:
        """Return the losses above the centre's. On levels of the loss itself, a model with a lower one looks wider."""
        return self.losses - self.centre


def constant_models(runs: Sequence[MeasuredRun], kind: str) -> list[bool]:
    """Return for each model of these runs whether its loss is the same on the whole grid."""
    from dsgd.metrics.landscape import is_constant

    return [is_constant(run.numbers(f"landscape_{kind}_loss", model)) for run in runs for model in run.models]


def caption_of(runs: Sequence[MeasuredRun], kind: str) -> str:
    """Say how to read the figure of these runs."""
    caption = "The training loss around each model, which lies at the centre. Planes show its rise from there."
    if sum(len(run.models) for run in runs) > 1:
        caption += " All models share their axes and levels."
    if kind == "random":
        caption += f" {AVERAGE_CURVATURE}"
        if any(constant_models(runs, kind)):
            caption += " Where the loss is constant along them, try kind=eigenvectors."
    if len(runs) == 1 and isinstance(share := runs[0].row.get(f"landscape_{kind}_replicas_share"), float):
        caption += f" The figure shows {share:.0%} of the replicas' squared distances from the averaged model."
    return " ".join([caption, *SCALE_NOTES])


def draw_landscapes(
    runs: Sequence[MeasuredRun],
    kind: str,
    surface: bool = False,
    width: float | None = None,
    labels: Mapping[str, str] | None = None,
    ax: object = None,
) -> Drawing | None:
    """Draw planes as filled contours or as surfaces, and lines as curves. Return None if no run has this kind.

    Args:
        runs: The runs. One with twins has a row of panels.
        kind: The kind of directions.
        surface: Draw the planes in three dimensions.
        width: Inches of the whole figure.
        labels: Other texts for the names of runs and models.
        ax: The user's axes, one per panel.
    """
    from dsgd.metrics.landscape import KINDS

    at, loss = f"landscape_{kind}_at", f"landscape_{kind}_loss"
    runs = [run.having(loss) for run in runs if len(run.numbers(at)) > 1 and None not in run.numbers(at)]
    names = KINDS[kind].x_label, KINDS[kind].y_label
    labels = with_twin_label(labels)
    if planes := _planes([run for run in runs if _has_dimensions(run, kind, 2)], kind, labels):
        if ax is not None:
            return _draw_on(given_axes(ax, len(planes)), planes, names, surface)
        return _draw_planes(planes, names, surface, width)

    def curve(run: MeasuredRun, model: str) -> Series:
        return Series("", floats(run.numbers(at)), run.numbers(loss, model))

    if lines := [run for run in runs if _has_dimensions(run, kind, 1)]:
        return drawn(curve_panels(lines, Panel(names[0], f"{LOSS} ({SCALE})", []), curve), width, labels=labels, ax=ax)
    return None


def _has_dimensions(run: MeasuredRun, kind: str, dimensions: int) -> bool:
    size = len(run.numbers(f"landscape_{kind}_at")) ** dimensions
    return {len(run.numbers(f"landscape_{kind}_loss", model)) for model in run.models} == {size}


def _planes(runs: Sequence[MeasuredRun], kind: str, labels: Mapping[str, str]) -> list[Plane]:
    """Return a plane for each model. Each of several groups has a row, and a single group fills the rows."""
    groups = groups_of(runs)
    planes = []
    for number, (common, members) in enumerate(groups.items()):
        for column, (name, run, model) in enumerate(members):
            at = np.array(floats(run.numbers(f"landscape_{kind}_at")))
            losses = np.array(floats(run.numbers(f"landscape_{kind}_loss", model))).reshape(len(at), len(at))
            x, y = (run.numbers(f"landscape_{kind}_replicas_{axis}", model) for axis in "xy")
            replicas = Series("replicas", floats(x), y) if x and len(x) == len(y) else None
            title = "\n".join(renamed(part, labels) for part in (common, name) if part)
            place = (number, column) if len(groups) > 1 else divmod(column, columns_for(len(members)))
            own_loss = number_in(run.value(f"landscape_{kind}_centre", model))
            planes.append(Plane(title, at, losses, place, replicas, own_loss))
    return planes


def shared_levels(planes: Sequence[Plane]) -> list[float]:
    """Return the bounds of the colours: the lowest rise of all planes, round levels, and the highest rise."""
    finite = [plane.rises[np.isfinite(plane.rises)] for plane in planes]
    finite = [rises for rises in finite if rises.size]
    low = float(min((rises.min() for rises in finite), default=0.0))
    high = float(max((rises.max() for rises in finite), default=0.0))
    if not low < high:
        return []
    if high <= -low:  # the models are far from a minimum
        return [low, *contour_levels([low, high]), high]
    # Levels in equal ratios tell flat models apart as well as sharp ones.
    floor = min(float(rises.max()) for rises in finite if rises.max() > 0) / DEPTH
    floor = max(floor, low)  # an even grid may lie wholly above its centre
    return [low, *contour_levels([floor, high]), high]


def _draw_planes(planes: Sequence[Plane], names: tuple[str, str], surface: bool, width: float | None) -> Drawing:
    import matplotlib as mpl

    rows = 1 + max(plane.place[0] for plane in planes)
    columns = 1 + max(plane.place[1] for plane in planes)
    width = width or min(PAGE, columns * LARGEST + BAR)
    side = (width - BAR) / columns
    letters = max(12, int(side / LETTER) - 4)
    titles = [_title(plane, letters) for plane in planes]
    lines = max(len(title.splitlines()) for title in titles)

    height = rows * (side + 0.135 * lines + (0.1 if surface else -0.15)) + 0.35
    with canvas(height, width) as (drawing, whole):
        settings: Any = mpl.rcParams
        settings.update(PRINTED | {"grid.linewidth": 0.3})
        whole.remove()
        drawing.set_layout_engine("constrained", h_pad=0.06, rect=(0, 0, 1, 0.985))
        grid = drawing.add_gridspec(rows, columns)
        every = [drawing.add_subplot(grid[plane.place], projection="3d" if surface else None) for plane in planes]
        _fill_planes(every, planes, titles, surface, rows)
        if surface:
            drawing.supxlabel(f"x: {names[0]}, {SCALE}\ny: {names[1]}", fontsize=7)
        else:
            drawing.supxlabel(f"{names[0]}, {SCALE}", fontsize=8)
            drawing.supylabel(names[1], fontsize=8)
            taken = {plane.place for plane in planes}
            for axes, plane in zip(every, planes, strict=True):
                row, column = plane.place
                is_lowest = (row + 1, column) not in taken
                axes.tick_params(labelleft=not column, labelbottom=is_lowest, bottom=is_lowest)
        if marks := next(filter(None, map(legend_entries, drawing.axes)), None):
            add_legend(drawing, marks, loc="outside upper right")
            drawing.set_figheight(drawing.get_figheight() + 0.25)
        return drawing


def _draw_on(every: Sequence[Axes], planes: Sequence[Plane], names: tuple[str, str], surface: bool) -> Drawing:
    """Draw the planes on the user's axes."""
    if surface and any(axes.name != "3d" for axes in every):
        raise KnobError("ax", 'got flat axes for surfaces; expected plt.subplots(subplot_kw={"projection": "3d"})')
    _fill_planes(every, planes, [_title(plane, 32) for plane in planes], surface)
    for axes in every:
        if not surface:
            axes.set(xlabel=f"{names[0]},\n{SCALE}", ylabel=names[1])
        if marks := legend_entries(axes):
            add_legend(axes, marks, fontsize="small")
    return root_figure(every[0])


def _fill_planes(
    every: Sequence[Axes], planes: Sequence[Plane], titles: Sequence[str], surface: bool, rows: int = 1
) -> None:
    """Draw each plane on its axes, with one colour bar beside the `rows` of axes."""
    import matplotlib as mpl
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import BoundaryNorm

    reach = max(float(np.abs(plane.at).max()) for plane in planes) or 1.0
    colours = None
    if levels := shared_levels(planes):
        palette = mpl.colormaps["viridis"].resampled(len(levels) - 1)
        colours = ScalarMappable(BoundaryNorm(levels, palette.N), palette)
    draw = _draw_surface if surface else _draw_contours
    for axes, plane, title in zip(every, planes, titles, strict=True):
        axes.set(xlim=(-reach, reach), ylim=(-reach, reach))
        draw(axes, plane, levels, colours)
        axes.set_title(title)
    if colours:
        bar = every[0].figure.colorbar(colours, ax=every, label=RISE, aspect=18 * rows, shrink=0.85, pad=0.02)
        bar.set_ticks(levels[1:-1], labels=level_labels(levels[1:-1]))
        bar.minorticks_off()


def _title(plane: Plane, letters: int) -> str:
    """Return the name of a plane, and the loss of its model."""
    from dsgd.metrics.landscape import is_constant

    loss = f"loss {plane.centre:.3g} at the centre"
    if is_constant([plane.centre, *plane.losses.flat]):
        loss = f"constant loss {plane.centre:.3g}"
    elif plane.own_loss is None and len(plane.at) % 2 == 0:
        loss = f"mean loss {plane.centre:.3g} around the centre"
    loss = loss.replace("loss -", "loss −")
    lines = [
        *map(without_controls, plane.title.splitlines()),
        loss if math.isfinite(plane.centre) else "no finite loss",
    ]
    return "\n".join(fill(line, letters) for line in lines)


def _draw_contours(axes: Axes, plane: Plane, levels: Sequence[float], colours: ScalarMappable | None) -> None:
    losses = np.ma.masked_invalid(plane.rises)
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
    if colours and np.isfinite(plane.rises).any():
        stride = math.ceil(len(plane.at) / 64)
        look = {"cmap": colours.cmap, "norm": colours.norm, "edgecolor": (0, 0, 0, 0.25), "linewidth": 0.1}
        axes.plot_surface(x, y, plane.rises, rstride=stride, cstride=stride, **look)
        axes.set_zlim(levels[0], levels[-1])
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
