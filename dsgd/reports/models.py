"""The models that a figure of landscapes or spectra compares: the averaged model and the twins of several runs."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from dsgd.reports.figures import NARROW, Figure, rendered
from dsgd.reports.paper import PRINTED, Panel
from dsgd.reports.plots import Series
from dsgd.result_columns import number_in

if TYPE_CHECKING:
    from matplotlib.figure import Figure as Drawing

MOST_ACROSS = 4  # panels in a row
MOST_MODELS = 24  # in one figure
SETTINGS = re.compile(r", (?=[\w. ]+ = )")  # between those of a label
TWIN_NAMES = {
    "rotated": "SAM twin",
    "average_direction_sam": "SAM twin",
    "spectral_sam": "SAM baseline",
    "antithetic_rotation": "antithetic twin",
}
CENTRALIZED, FAIR_TWIN = "centralized", "fair twin"
SCALE = "trained scale"  # in the label of an axis
SCALE_NOTES = (
    f"Each model's weights are at their {SCALE}, with the model's own running statistics, if any.",
    "With normalization layers, sharpness depends on that scale; dsgd equivalence fixes the scale where it can.",
)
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

    def value(self, column: str, model: str = "") -> Any:
        """Return a model's entry in a column; None if it has none."""
        return self.row.get(f"{model}_{column}" if model else column)

    def numbers(self, column: str, model: str = "") -> list[float | None]:
        """Return a model's column of numbers, with None for any other entry; empty if the column is no list."""
        values = self.value(column, model)
        return [number_in(value) for value in values] if isinstance(values, list) else []

    def having(self, column: str) -> MeasuredRun:
        """Return the run with only the models that have this column."""
        return replace(self, models={model: name for model, name in self.models.items() if self.numbers(column, model)})


def model_names(algorithm: str, twins: Sequence[str], fair_twins: bool = False) -> dict[str, str]:
    """Return the names of a run's averaged model and of these twins in a figure, by the prefixes of their columns."""
    names = {"": "D-SGD" if algorithm in DSGD_ORDERS else "averaged model"}
    for twin in twins:
        name = TWIN_NAMES.get(twin, twin)
        # With an optimizer for each replica, this twin need not equal centralized training.
        if fair_twins and twin == CENTRALIZED:
            name = FAIR_TWIN
        names[twin] = twin if name in names.values() else name
    return names


def with_twin_label(labels: Mapping[str, str] | None) -> dict[str, str]:
    """Return the user's labels, of which that for the twin `centralized` also applies where it is a fair twin."""
    labels = dict(labels or {})
    if CENTRALIZED in labels:
        labels.setdefault(FAIR_TWIN, labels[CENTRALIZED])
    return labels


def columns_for(count: int) -> int:
    """Return the number of panels in a row, so that the rows of so many are about equally full."""
    return math.ceil(count / math.ceil(count / MOST_ACROSS))


class Member(NamedTuple):
    """A model among those that are compared: its name there, its run, and the prefix of its columns."""

    name: str
    run: MeasuredRun
    model: str


def groups_of(runs: Sequence[MeasuredRun]) -> dict[str, list[Member]]:
    """Return the models that belong side by side, by their common title.

    These are a run and its twins. Without twins, they are the runs that differ only in the first setting of the labels.
    """
    has_twins = any(len(run.models) > 1 for run in runs)
    groups: dict[str, list[Member]] = {}
    for run in runs:
        first, *others = SETTINGS.split(run.label)
        for model, name in run.models.items():
            if has_twins:
                groups.setdefault(run.label, []).append(Member(name, run, model))
            else:
                groups.setdefault(", ".join(others), []).append(Member(first, run, model))
    return groups


def curve_panels(runs: Sequence[MeasuredRun], empty: Panel, curve: Callable[[MeasuredRun, str], Series]) -> list[Panel]:
    """Return a panel like `empty` for each group of models, with a curve for each model."""
    groups = groups_of(runs)
    across = columns_for(len(groups))
    panels = []
    for number, (title, members) in enumerate(groups.items()):
        series = [replace(curve(member.run, member.model), label=member.name) for member in members]
        panels.append(replace(empty, series=series, title=title, group=empty.ylabel, place=divmod(number, across)))
    return panels


def as_figure(drawing: Drawing, title: str, caption: str) -> Figure:
    """Convert a drawing in the style of papers to an SVG for a page."""
    import matplotlib as mpl

    style: Any = PRINTED | {"svg.fonttype": "none"}
    with mpl.rc_context(style):
        return replace(rendered(drawing, title, caption), wide=drawing.get_figwidth() > NARROW)
