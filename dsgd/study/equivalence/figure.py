"""Draw the answer: the share that SAM explains, beside the sharpness or the regulariser's scaling with the batch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from dsgd.reports.figures import COLOURS, INK, Figure, canvas, rendered
from dsgd.reports.plots import add_legend, floats, legend_entries, look, plain_log_ticks
from dsgd.statistics import Interval
from dsgd.study.equivalence.answer import hundredths, labels_of
from dsgd.study.equivalence.findings import DSGD, Arm

if TYPE_CHECKING:
    from matplotlib.axes import Axes

DOTTED: dict[str, Any] = {"color": INK, "linestyle": (0, (1, 2)), "linewidth": 1.2}
LOWEST = -50.0  # per cent; a share has no lower limit, and one far below 0 would flatten all others
LEFT = (
    "Left: the replicas' gradients, averaged, differ from the gradient at their mean. Average-direction SAM averages "
    "the gradient over random points with the replicas' spread; at 100 % that is the whole difference."
)
OF_SHARPNESS = (
    "Right: two single models, the twins, train on the replicas' batches. Where SAM explains D-SGD's sharpness, the "
    "SAM twin follows D-SGD."
)
OF_BATCHES = (
    "Right: the regulariser is how much higher the loss is at those points than at the mean. While noise alone spreads "
    "the replicas, its power is −1 at a fixed learning rate and +1 at a scaled one."
)


def figure_of(arms: Sequence[Arm], power: Interval | None, twins: Sequence[str]) -> Figure:
    """Draw two panels: the share explained, and either the sharpness over the training or the regulariser's power."""
    drawn = [arm for arm in arms if arm.verdict != "diverged"]
    with canvas(3.7, 8.8) as (drawing, whole):
        whole.remove()
        left, right = drawing.subplots(1, 2, gridspec_kw={"wspace": 0.08})
        _shares(left, drawn, labelled=power is not None)
        if power is not None:
            _regulariser(right, drawn, power)
        elif drawn:
            _sharpness(right, drawn[0], twins)
        for axes in (left, right):
            plain_log_ticks(axes)
            if entries := legend_entries(axes):
                add_legend(
                    axes,
                    entries,
                    loc="upper left",
                    bbox_to_anchor=(-0.05, -0.2),
                    ncols=2,
                    columnspacing=1.0,
                    fontsize=9,
                )
        caption = f"{LEFT} {OF_SHARPNESS if power is None else OF_BATCHES} Bands are 95 % intervals over seeds."
        return rendered(drawing, "How much of D-SGD average-direction SAM explains", caption)


def _shares(axes: Axes, arms: Sequence[Arm], labelled: bool) -> None:
    for place, arm in enumerate(arms):
        _curve(axes, arm.course["share"], look(place, f"total batch {arm.batch}" if labelled else ""), 100.0)
    axes.axhline(100, **DOTTED)
    axes.set(title="Difference in gradient explained", xlabel="step", ylabel="per cent")
    axes.set_xlim(left=0)
    axes.set_ylim(max(LOWEST, min(0.0, axes.get_ylim()[0])), 105)


def _sharpness(axes: Axes, arm: Arm, twins: Sequence[str]) -> None:
    for place, (model, label) in enumerate(labels_of(twins).items()):
        # The SAM twin often lies on D-SGD, which must show through.
        style = {"linewidth": 3, "markersize": 8} if model == DSGD else {"linestyle": "--", "markersize": 4}
        _curve(axes, arm.course[f"sharpness_{model}"], look(place, label) | style)
    axes.set(title="Sharpness", xlabel="step", ylabel="top Hessian eigenvalue")
    # Under a falling rate the edge rises without bound, so the models set the axis.
    means = [one.estimate or 0.0 for model in (DSGD, *twins) for one in arm.course[f"sharpness_{model}"].values()]
    top = min(axes.get_ylim()[1], 1.5 * max(means))
    edge = {step: one.estimate for step, one in arm.course["edge"].items() if one.estimate}
    if edge and min(edge.values()) < top:
        axes.plot(list(edge), list(edge.values()), label="largest stable for D-SGD", **DOTTED)
    if top > 0:
        axes.set_ylim(0, top)


def _regulariser(axes: Axes, arms: Sequence[Arm], power: Interval) -> None:
    found = {int(arm.batch): one for arm in arms if ((one := arm.values["regulariser"]).estimate or 0.0) > 0}
    axes.set(title="SAM's regulariser", xlabel="total batch", ylabel="rise of the loss")
    if not found:
        return
    axes.set(xscale="log", yscale="log")
    _curve(axes, found, look(0, f"power {hundredths(power)}") | {"color": COLOURS[-1]})
    first, start = min(found), found[min(found)].estimate or 0.0
    axes.plot(list(found), [start * first / total for total in found], label="power −1", **DOTTED)


def _curve(axes: Axes, course: Mapping[int, Interval], style: dict[str, Any], unit: float = 1.0) -> None:
    """Draw the estimates with a band of their intervals."""
    x = list(course)
    y, lo, hi = (
        [unit * value for value in floats(values)]
        for values in zip(*((one.estimate, one.lo, one.hi) for one in course.values()), strict=True)
    )
    axes.plot(x, y, **style)
    axes.fill_between(x, lo, hi, color=style["color"], alpha=0.15, linewidth=0)
