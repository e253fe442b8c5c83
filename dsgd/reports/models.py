"""The models that a figure of landscapes or spectra compares: the averaged model and the twins of several runs."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from dsgd.quantities import number_in
from dsgd.reports.figures import Figure, rendered
from dsgd.reports.paper import PRINTED, Panel
from dsgd.reports.plots import Series

if TYPE_CHECKING:
    from matplotlib.figure import Figure as Drawing

MOST_ACROSS = 4  # panels in a row
MOST_MODELS = 24  # in one figure
TWIN_NAMES = {
    "rotated": "SAM twin",
    "average_direction_sam": "SAM twin",
    "spectral_sam": "SAM baseline",
    "antithetic_rotation": "antithetic twin",
}
DSGD_ORDERS = ("consensus", "dsgd", "adapt_then_combine", "combine_then_adapt")


@dataclass(frozen=True)
class MeasuredRun:
    """The columns of one evaluation of a run, which anybody may have written.

    Args:
        label: The name of the run in a figure; empty if it is the only one.
        row: The columns.
        models: The name of each model in a figure, by the prefix of its columns. The averaged model has "".
    """

    label: str
    row: Mapping[str, Any]
    models: Mapping[str, str]

    def numbers(self, column: str, model: str = "") -> list[float | None]:
        """Return a model's column of numbers, with None for any other entry; empty if the column is no list."""
        values = self.row.get(f"{model}_{column}" if model else column)
        return [number_in(value) for value in values] if isinstance(values, list) else []

    def having(self, column: str) -> MeasuredRun:
        """Return the run with only the models that have this column."""
        return replace(self, models={model: name for model, name in self.models.items() if self.numbers(column, model)})


def model_names(algorithm: str, twins: Sequence[str]) -> dict[str, str]:
    """Return the names of a run's averaged model and of these twins in a figure, by the prefixes of their columns."""
    names = {"": "D-SGD" if algorithm in DSGD_ORDERS else "averaged model"}
    for twin in twins:
        name = TWIN_NAMES.get(twin, twin)
        names[twin] = twin if name in names.values() else name
    return names


def columns_for(count: int) -> int:
    """Return the number of panels in a row, so that the rows of so many are about equally full."""
    return math.ceil(count / math.ceil(count / MOST_ACROSS))


def curve_panels(runs: Sequence[MeasuredRun], empty: Panel, curve: Callable[[MeasuredRun, str], Series]) -> list[Panel]:
    """Return panels like `empty` with a curve for each model: one panel per run if there are twins, else one in all."""
    if all(len(run.models) == 1 for run in runs):
        series = [replace(curve(run, model), label=run.label) for run in runs for model in run.models]
        return [replace(empty, series=series, place=(0, 0))]
    across = columns_for(len(runs))
    panels = []
    for number, run in enumerate(runs):
        series = [replace(curve(run, model), label=name) for model, name in run.models.items()]
        panels.append(replace(empty, series=series, title=run.label, group=empty.ylabel, place=divmod(number, across)))
    return panels


def as_figure(drawing: Drawing, title: str, caption: str) -> Figure:
    """Convert a drawing in the style of papers to an SVG for a page."""
    import matplotlib as mpl

    style: Any = PRINTED | {"svg.fonttype": "none"}
    with mpl.rc_context(style):
        return rendered(drawing, title, caption)
