"""Draw the figure of Zhu et al. 2023: test accuracy and loss of D-SGD, centralized SGD and SAM at each batch size."""

from __future__ import annotations

import math
from collections.abc import Sequence

from dsgd.quantities import Quantity
from dsgd.reports.digits import PERCENT, PLAIN
from dsgd.reports.figures import Figure
from dsgd.reports.measurements import AUTO, SPAN, Points, mean_curve
from dsgd.reports.paper import Panel, draw_for_page
from dsgd.reports.plots import Series
from dsgd.statistics import FEW_SEEDS
from dsgd.study.equivalence.comparison import has_accuracy
from dsgd.study.equivalence.findings import DSGD, Arm, seed_values
from dsgd.study.equivalence.plan import CENTRALIZED
from dsgd.study.equivalence.tables import has_batches

TITLE = "D-SGD, centralized SGD and SAM on the test set"
MOST_COLUMNS = 4
FRACTION = Quantity(least=0.0, most=1.0)
LOSS = Quantity(least=0.0)


def curves_of(arms: Sequence[Arm], sampled: bool = False) -> Figure:
    """Draw the panels for a page. `sampled` says that the curves use only a part of the test set."""
    sentences = ["D-SGD is the average of the nodes' models. SAM is average-direction SAM with their covariance."]
    sentences.append("Where the curves coincide, SAM's hides the others.")
    if not any(f"curve_loss_{DSGD}" in arm.course for arm in arms):
        sentences.append("These runs have only final values.")
    elif sampled:
        sentences.append("The curves use a fixed sample of the test set. The answer and the table use all of it.")
    if any(1 < arm.seeds < FEW_SEEDS for arm in arms):
        sentences.append("Thin lines and small dots are single seeds.")
    if any(arm.seeds >= FEW_SEEDS for arm in arms):
        sentences.append("Bands and bars are 95 % confidence intervals over seeds.")
        sentences.append("The answer compares the models seed by seed, so it can be decided where they overlap.")
    return draw_for_page(panels_of(arms), TITLE, " ".join(sentences))


def panels_of(arms: Sequence[Arm]) -> list[Panel]:
    """Return a column for each arm, with the accuracy above the loss.

    Many arms continue in further rows. A single arm has its two panels side by side.
    """
    names = ["accuracy", "loss"] if any(map(has_accuracy, arms)) else ["loss"]
    columns = _columns(arms)
    panels = []
    for row, name in enumerate(names):
        series = [_series(arm, name) for arm in arms]
        logarithmic = "y" if name == "loss" and _is_wide([one for some in series for one in some]) else ""
        for place, arm in enumerate(arms):
            block, column = divmod(place, columns)
            panel = Panel(
                "step",
                f"test {name}",
                series[place],
                logarithmic,
                units=(PLAIN, PERCENT if name == "accuracy" else PLAIN),
                title=_title(arm),
                group=name,
                place=(block * len(names) + row, column) if len(arms) > 1 else (0, row),
            )
            panels.append(panel)
    return panels


def _columns(arms: Sequence[Arm]) -> int:
    """Return the number of columns. In a sweep with batch sizes, each batch size has its own if they fit."""
    batches = len({arm.batch for arm in arms})
    if has_batches(arms) and batches <= MOST_COLUMNS:
        return batches
    return math.ceil(len(arms) / math.ceil(len(arms) / MOST_COLUMNS))


def _series(arm: Arm, name: str) -> list[Series]:
    models = {"D-SGD": DSGD, "centralized SGD": CENTRALIZED, "SAM": arm.twins[1]}
    # The range widens for a curve with negative values, which a custom loss may have.
    quantity = FRACTION if name == "accuracy" else LOSS
    return [mean_curve(label, _points(arm, name, model), AUTO, quantity) for label, model in models.items()]


def _points(arm: Arm, name: str, model: str) -> Points:
    """Return each seed's curve. Runs of dsgd 0.3 and 0.4 have only their last point."""
    if not arm.seeds:
        return []
    curve = f"curve_{name}_{model}"
    if curve not in arm.course:
        return [(max(arm.course["edge"]), seed_values(arm, f"test_{name}_{model}"))]
    # All models are equal at step 0, and so poor that the axis would hide how they differ later.
    steps = [step for step in arm.course[curve] if step > 0]
    return [(step, [course[curve][step] for course in arm.course_by_seed.values()]) for step in steps]


def _is_wide(series: Sequence[Series]) -> bool:
    """True if the curves need a logarithmic axis, and it can hold them."""
    values = [value for one in series for run in (one.y, *one.runs) for value in run if value is not None]
    return bool(values) and 0 < SPAN * min(values) <= max(values)


def _title(arm: Arm) -> str:
    parts = [f"{name}={value}" for name, value in arm.settings.items()]
    if has_batches([arm]) or not arm.settings:
        parts.append(f"total batch size {arm.batch}")
    if has_batches([arm]):
        parts.append(f"lr {arm.lr:.3g}")
    return ", ".join(parts)
