"""Draw the nodes of a run by their numbers: their class counts, and their values where no graph can be drawn."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from dsgd.errors import one_line
from dsgd.reports.figures import NARROW, Figure, canvas, rendered
from dsgd.reports.plots import Series, curves

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable

HEIGHT = 4.9  # inches, as the graph beside it
PIXELS = 256  # along each axis, at least
MOST_NUMBERED = 16  # nodes or classes whose cells have room for a number
MOST_NAMED = 24  # nodes whose rows have room for a name
LONGEST_NAME = 14


def short_name(name: str) -> str:
    """Return a node's name for a drawing. A long one keeps both ends, since names often differ only at one."""
    text = one_line(name)
    half = LONGEST_NAME // 2
    return text if len(text) <= LONGEST_NAME else f"{text[: half - 1]}…{text[-half:]}"


def draw_class_counts(counts: np.ndarray, names: Sequence[str] = ()) -> Figure:
    """Draw the counts (nodes, classes) as a heat map. A single row stands for all nodes."""
    from matplotlib.ticker import MaxNLocator

    shared = len(counts) == 1
    most = max(1, counts.max())
    with canvas(2.0 if shared else HEIGHT, NARROW) as (drawing, axes):
        cells = _draw_cells(axes, counts, most)
        scale = drawing.colorbar(cells, location="bottom", shrink=0.7, aspect=30, label="training labels")
        scale.outline.set_visible(False)
        scale.set_ticks([0, most])
        axes.set(xlabel="class", ylabel="node")
        for axis, size in zip((axes.yaxis, axes.xaxis), counts.shape, strict=True):
            axis.set_major_locator(MaxNLocator(size + 1 if size <= MOST_NUMBERED else 6, integer=True))
        if max(counts.shape) <= MOST_NUMBERED:
            for node, label in np.argwhere(counts):
                count = counts[node, label]
                colour = "white" if count > 0.6 * most else "black"
                axes.text(label, node, str(count), color=colour, fontsize=9, ha="center", va="center")
        if len(names) == len(counts) <= MOST_NAMED:
            axes.set_yticks(range(len(names)), [*map(short_name, names)], parse_math=False)
        caption = "Each row is the shard of one node."
        if shared:
            axes.set_yticks([0], ["all"])
            caption = "Every node draws from the whole training set."
        return rendered(drawing, "Class counts", caption)


def _draw_cells(axes: Axes, counts: np.ndarray, most: int) -> ScalarMappable:
    """Draw few cells as shapes, which stay sharp in print, and many as an image."""
    nodes, classes = counts.shape
    if max(nodes, classes) <= MOST_NUMBERED:
        axes.invert_yaxis()
        edges = np.arange(classes + 1) - 0.5, np.arange(nodes + 1) - 0.5
        return axes.pcolormesh(*edges, counts, cmap="Blues", vmin=0, vmax=most)
    # If one axis has more cells than pixels, matplotlib smooths both. Repeated cells keep the other axis sharp.
    pixels = counts.repeat(1 + PIXELS // nodes, axis=0).repeat(1 + PIXELS // classes, axis=1)
    extent = (-0.5, classes - 0.5, nodes - 0.5, -0.5)
    return axes.imshow(pixels, cmap="Blues", vmin=0, vmax=most, aspect="auto", extent=extent)


def draw_by_node(values: Sequence[float | None], quantity: str, when: str) -> Figure:
    """Plot one value for each node."""
    points = Series("", range(len(values)), values)
    caption = f"Each replica's {quantity} at {when}."
    return curves(f"{quantity.capitalize()} by node", [points], "node", quantity, caption, joined=False)
