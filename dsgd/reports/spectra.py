"""Draw the spectral densities of several models' Hessians on shared axes, from the columns of the metric `spectrum`."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.reports.figures import INK
from dsgd.reports.models import SCALE, SCALE_NOTES, MeasuredRun, curve_panels, groups_of, with_twin_label
from dsgd.reports.paper import COLUMN, PAGE, Panel, drawn, given_axes
from dsgd.reports.plots import Series

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Drawing

NODES, WEIGHTS = "spectrum_nodes", "spectrum_weights"
WIDTH = 1 / 150  # of the Gaussian kernel, by the range of all eigenvalues in the figure
POINTS = 600
LISTED = 4  # values in a column of the corner
ROOM_BELOW = 30  # the factor between the lowest peak of a largest eigenvalue and the end of the axis
CAPTION = (
    "The density of the eigenvalues of the training loss's Hessian, by stochastic Lanczos quadrature. All curves have "
    "the same Gaussian smoothing. The further right a model's largest eigenvalue lies, the sharper the model is. "
) + " ".join(SCALE_NOTES)


def density(at: np.ndarray, nodes: np.ndarray, weights: np.ndarray, width: float) -> np.ndarray:
    """Return the density at some points: the sum of a Gaussian of standard deviation `width` for each node."""
    bumps = np.exp(-0.5 * ((at[:, None] - nodes) / width) ** 2)
    found: np.ndarray = bumps @ weights / (width * math.sqrt(2 * math.pi))
    return found


def quadrature_in(run: MeasuredRun, model: str) -> tuple[np.ndarray, np.ndarray]:
    """Return the nodes of a model that have a positive weight, and these weights."""
    pairs = zip(run.numbers(NODES, model), run.numbers(WEIGHTS, model), strict=False)
    usable = [(node, weight) for node, weight in pairs if node is not None and weight is not None and weight > 0]
    nodes, weights = np.array(usable, dtype=float).reshape(-1, 2).T
    return nodes, weights


def draw_spectra(
    runs: Sequence[MeasuredRun], width: float | None = None, labels: Mapping[str, str] | None = None, ax: object = None
) -> Drawing | None:
    """Draw the models of these runs; return None if none has a spectrum. `width` is in inches."""
    rules = [quadrature_in(run, model) for run in runs for model in run.models]
    rules = [(nodes, weights) for nodes, weights in rules if len(nodes)]
    if not rules:
        return None
    low = min(nodes.min() for nodes, _ in rules)
    high = max(nodes.max() for nodes, _ in rules)
    span = (float(high) - float(low)) or abs(high) or 1.0
    if not 1e-100 < span < 1e100:  # no axis can show it
        return None
    kernel = WIDTH * span
    at = np.linspace(low - 0.04 * span, high + 0.04 * span, POINTS)

    # The axis reaches down to the single outliers, whose density is about 1 / d of the bulk's.
    peaks = [density(nodes.max(keepdims=True), nodes, weights, kernel)[0] for nodes, weights in rules]
    bottom = min(peaks) / ROOM_BELOW
    top = 3 * density(np.zeros(1), np.zeros(1), np.ones(1), kernel)[0]

    def curve(run: MeasuredRun, model: str) -> Series:
        values = density(at, *quadrature_in(run, model), kernel)
        return Series("", at.tolist(), np.maximum(values, bottom / 10).tolist())

    empty = Panel(f"Hessian eigenvalue ({SCALE})", "density", [], "y", limits=((at[0], at[-1]), (bottom, top)))
    panels = curve_panels(runs, empty, curve)
    drawing = drawn(panels, width or (PAGE if len(panels) > 1 else COLUMN), labels=with_twin_label(labels), ax=ax)

    every = drawing.axes if ax is None else given_axes(ax, len(panels))
    for axes, members in zip(every, groups_of(runs).values(), strict=True):
        _mark_largest(axes, [quadrature_in(one.run, one.model)[0].max(initial=-math.inf) for one in members])
    legends = drawing.legends if ax is None else [every[0].get_legend()]
    for legend in filter(None, legends):
        for handle in legend.get_lines():
            handle.set_marker("")
    return drawing


def _mark_largest(axes: Axes, eigenvalues: Sequence[float]) -> None:
    """Mark each curve's largest eigenvalue on the axis, and list the values in the corner that outliers leave free."""
    style: dict[str, Any] = {"transform": axes.transAxes, "fontsize": 7, "ha": "right", "va": "top"}
    axes.text(1, 1, "▲ largest eigenvalue", color=INK, **style)
    for number, (line, eigenvalue) in enumerate(zip(axes.lines[-len(eigenvalues) :], eigenvalues, strict=True)):
        line.set(marker="", linewidth=0.9)
        if not math.isfinite(eigenvalue):
            continue
        colour = line.get_color()
        axes.scatter([eigenvalue], [0.025], s=12, color=colour, marker="^", transform=axes.get_xaxis_transform())
        column, row = divmod(number, LISTED)
        axes.text(1 - 0.16 * column, 0.91 - 0.09 * row, f"{eigenvalue:.3g}", color=colour, **style)
