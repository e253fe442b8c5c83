"""Draw the figure of Zhu et al. 2023: test accuracy and loss of D-SGD, centralized training and SAM, by batch size."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

from dsgd.reports.digits import PERCENT, PLAIN
from dsgd.reports.figures import Figure
from dsgd.reports.measurements import AUTO, SPAN, Points, mean_curve
from dsgd.reports.paper import CUT_BAND, Panel, draw_for_page, drawn, explanations, save
from dsgd.reports.plots import Series
from dsgd.result_columns import Quantity
from dsgd.sam_equivalence.comparison import by_accuracy
from dsgd.sam_equivalence.findings import Arm, value_of
from dsgd.sam_equivalence.tables import common_name, models_of, own_label
from dsgd.sam_equivalence.trends import has_batches
from dsgd.statistics import FEW_SEEDS

TITLE = "{}, centralized training and SAM on the test set"
MOST_COLUMNS = 4
DRAWN = ("centralized", "SAM twin", "fair twin")  # after D-SGD, as in `models_of`, so they keep their colours
FRACTION = Quantity(least=0.0, most=1.0)
LOSS = Quantity(least=0.0)


def curves_of(arms: Sequence[Arm], sampled: bool = False) -> Figure:
    """Draw the panels for a page. `sampled` says that the curves use only a part of the test set."""
    sentences = ["The first curve is the average of the nodes' models. The SAM twin perturbs with their covariance."]
    sentences.append("Where the curves coincide, the last in the legend hides the others.")
    if sampled:
        sentences.append("The curves use a fixed sample of the test set. The answer and the table use all of it.")
    if any(1 < arm.seeds < FEW_SEEDS for arm in arms):
        sentences.append("Thin lines and small dots are single seeds.")
    if any(arm.seeds >= FEW_SEEDS for arm in arms):
        sentences.append("Bands and bars are 95 % confidence intervals over seeds.")
        sentences.append("The answer compares the models seed by seed, so it can be decided where they overlap.")
    panels = panels_of(arms, sampled)
    if CUT_BAND in explanations(panels):
        sentences.append(CUT_BAND)
    return draw_for_page(panels, TITLE.format(common_name(arms)), " ".join(sentences), explained=[CUT_BAND])


def save_curves(arms: Sequence[Arm], path: Path, sampled: bool = False) -> None:
    """Save the panels for a paper, without the sentences that belong in its caption."""
    save(drawn(panels_of(arms, sampled)), path)


def panels_of(arms: Sequence[Arm], sampled: bool = False) -> list[Panel]:
    """Return a column for each arm, with the accuracy and the loss. The test result comes first.

    Many arms continue in further rows. A single arm has its two panels side by side.
    """
    names = ["loss"]
    if any(value_of(arm, "accuracy_difference").n for arm in arms):
        names = ["accuracy", "loss"] if any(map(by_accuracy, arms)) else ["loss", "accuracy"]
    columns = columns_for(arms)
    panels = []
    for row, name in enumerate(names):
        series = [_series(arms, place, name) for place in range(len(arms))]
        logarithmic = "y" if name == "loss" and _is_wide([one for some in series for one in some]) else ""
        for place, arm in enumerate(arms):
            block, column = divmod(place, columns)
            panel = Panel(
                "step",
                f"{name} on a test sample" if sampled else f"test {name}",
                series[place],
                logarithmic,
                units=(PLAIN, PERCENT if name == "accuracy" else PLAIN),
                title=title_of(arm, arms),
                group=name,
                place=(block * len(names) + row, column) if len(arms) > 1 else (0, row),
            )
            panels.append(panel)
    return panels


def columns_for(arms: Sequence[Arm]) -> int:
    """Return the number of columns. In a sweep with batch sizes, each batch size has its own if they fit."""
    batches = len({arm.batch for arm in arms})
    if has_batches(arms) and batches <= MOST_COLUMNS:
        return batches
    return math.ceil(len(arms) / math.ceil(len(arms) / MOST_COLUMNS))


def _series(arms: Sequence[Arm], place: int, name: str) -> list[Series]:
    arm = arms[place]
    models = {label: names[place] for label, names in models_of(arms).items() if label in (own_label(arms), *DRAWN)}
    # The range widens for a curve with negative values, which a custom loss may have.
    quantity = FRACTION if name == "accuracy" else LOSS
    return [mean_curve(label, _points(arm, name, model), AUTO, quantity) for label, model in models.items()]


def _points(arm: Arm, name: str, model: str) -> Points:
    """Return each seed's curve; none for a model that has diverged in all seeds."""
    curve = f"curve_{name}_{model}"
    if curve not in arm.course:
        return []
    # All models are equal at step 0, and so poor that the axis would hide how they differ later.
    steps = [step for step in arm.course[curve] if step > 0]
    return [(step, [course.get(curve, {}).get(step) for course in arm.course_by_seed.values()]) for step in steps]


def _is_wide(series: Sequence[Series]) -> bool:
    """True if the curves need a logarithmic axis, and it can hold them."""
    values = [value for one in series for run in (one.y, *one.runs) for value in run if value is not None]
    return bool(values) and 0 < SPAN * min(values) <= max(values)


def title_of(arm: Arm, arms: Sequence[Arm]) -> str:
    parts = [f"{name}={value}" for name, value in arm.settings.items()]
    if has_batches(arms) or not arm.settings:
        parts.append(f"total batch size {arm.batch}")
    if has_batches(arms):
        parts.append(f"lr {arm.lr:.3g}")
    return ", ".join(parts)
