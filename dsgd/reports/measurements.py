"""Convert measured columns to curves: label them, group them into plots, and add bands."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from itertools import zip_longest
from statistics import fmean
from typing import TYPE_CHECKING, Any

from dsgd.errors import one_line
from dsgd.reports.plots import Estimates, Series, runs_note, traces
from dsgd.result_columns import BESIDE_METRICS, ERRORS, UNITS, Quantity, has_estimates, number_in, sample_of
from dsgd.statistics import FEW_SEEDS, mean_over_seeds
from dsgd.storage.run_folder import unit_of
from dsgd.targets import clipped, quantity_in

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from dsgd.reports.figures import Figure
    from dsgd.targets import Row

WHOSE = {"_mean_model": "mean model", "_replicas_mean": "replicas", "_replicas": "replicas"}
WORST = "_replicas_worst"  # the end of a band that starts at the replicas' mean
BOUNDS = ("_lo", "_hi")
OF_TWINS = {"distance": "distance_to_the_mean_model"}  # quantities of twins whose columns say less
MAIN = (
    "perplexity",  # only a language model has it, and is judged by it
    *ERRORS,
    *("test_accuracy", "test_loss", "test_sample_accuracy", "running_loss", "train_accuracy", "train_loss"),
    *("consensus_distance", *OF_TWINS.values(), "lr"),
)
# Parts of columns' names that have other words in the field; all else is shown as it is, without underscores.
IN_THE_FIELD = {
    "lr": "learning rate",
    "distance_to_optimum": "squared distance to the optimum",
    "trace_xi": "Tr Xi",
    "half_trace_h_xi": "tr(H Xi) / 2",
    "xi_in_top": "share of Xi along top eigenvectors",
    "span_overlap": "share of top eigenvectors in the replicas' span",
    "alignment_normalised": "normalised alignment",
    "lambda_max": "largest Hessian eigenvalue",
    "edge_lambda_max": "largest Hessian eigenvalue (stability edge)",
    "edge_predicted": "largest stable Hessian eigenvalue",
    "edge_ratio": "Hessian eigenvalue / largest stable one",
    "edge_training_lambda_max": "largest Hessian eigenvalue in training mode",
    "edge_training_predicted": "stability threshold in training mode",
    "edge_training_ratio": "Hessian eigenvalue / stability threshold in training mode",
    "gradient_norm_squared": "squared gradient norm",
    "gauss_newton": "Gauss-Newton",
    "hessian": "Hessian",
    "lipschitz": "Lipschitz",
    "brier": "Brier",
    "xi": "Xi",
} | {word: word.upper() for word in ("auroc", "ece", "nll", "ood")}
PARTS = re.compile(rf"(?<![^_])(?:{'|'.join(sorted(IN_THE_FIELD, key=len, reverse=True))})(?![^_])")
LINEAR = re.compile(r"accuracy|^lr$|bytes|seconds|share|auroc|cosine|alignment")
SPAN = 30  # the ratio of maximum and minimum from which an axis is logarithmic
LONGEST = 100  # characters of a quantity's name in a figure
UNBOUNDED = Quantity()
AUTO = "auto"  # the band that is the 95 % confidence interval, or the single runs if these are few

Points = list[tuple[float, list[float | None]]]  # the places on the x-axis, each with a value for every run


@dataclass(frozen=True)
class Column:
    """A column of numbers: `quantity` is what is measured, `whose` names the model; `low` and `high` name its band.

    `whose` is empty if the column's name does not contain it; beside others of its quantity that means the mean model.
    """

    name: str
    quantity: str
    whose: str
    low: str = ""
    high: str = ""

    @property
    def label(self) -> str:
        return f"{self.whose} (mean to worst)" if WORST in f"{self.low} {self.high}" else self.whose


def axis_of(configs: Iterable[Mapping[str, Any]]) -> str:
    """Return the column on the x-axis of these runs' curves: the unit that all their lengths have, else the step."""
    lengths = {*map(unit_of, configs)}
    return next((unit for unit, budget in UNITS.items() if lengths == {budget}), "step")


def columns(rows: Iterable[Mapping[str, Any]], twins: Sequence[str] = (), x: str = "step") -> list[Column]:
    """Return the columns with at least two numbers, without duplicates; the ends of bands belong to their column."""
    counts: dict[str, int] = {}
    for row in rows:
        for name, value in row.items():
            counts[name] = counts.get(name, 0) + (number_in(value) is not None)
    drawn = {name for name, count in counts.items() if count > 1} - {*BESIDE_METRICS, x}
    found = [_column(name, drawn, twins) for name in counts if name in drawn]
    ends = {end for column in found for end in (column.low, column.high)}
    return [column for column in found if column.name not in ends or column.name in (column.low, column.high)]


def _column(name: str, drawn: set[str], twins: Sequence[str]) -> Column:
    for twin in sorted(twins, key=len, reverse=True):  # sam_2_distance also begins as a column of sam does
        if name.startswith(f"{twin}_"):
            quantity = name.removeprefix(f"{twin}_")
            return Column(name, OF_TWINS.get(quantity, quantity), twin.replace("_", " "), *_bounds(name, drawn))
    for ending, whose in WHOSE.items():
        if name.endswith(ending):
            quantity = name.removesuffix(ending)
            return Column(name, quantity, whose, *_replicas(name, quantity + WORST, drawn))
    return Column(name, name, "", *_bounds(name, drawn))


def _bounds(name: str, drawn: set[str]) -> tuple[str, str]:
    low, high = (name + end for end in BOUNDS)
    return (low, high) if {low, high} <= drawn else ("", "")


def _replicas(name: str, worst: str, drawn: set[str]) -> tuple[str, str]:
    """Return the band from the replicas' mean to the worst one, which has the lowest accuracy and the highest loss."""
    if not name.endswith("_replicas_mean") or worst not in drawn:
        return _bounds(name, drawn)
    return (worst, name) if "accuracy" in name else (name, worst)


def series(rows: Sequence[Mapping[str, Any]], column: Column, label: str, x: str = "step") -> Series:
    """Return a column as a curve over `x`, with a gap if a measurement gave no number."""
    measured = [row for row in rows if column.name in row and number_in(row.get(x)) is not None]

    def values(name: str) -> list[float | None]:
        return [number_in(row.get(name)) for row in measured]

    low, high = (values(column.low), values(column.high)) if column.low else (None, None)
    places = [float(row[x]) for row in measured]
    estimates = estimates_in([rows], column.name)
    return Series(label, places, values(column.name), low, high, estimates=estimates)


def estimates_in(runs: Sequence[Sequence[Row]], column: str, x: str = "step") -> Estimates:
    """Return which points of the runs' mean curve are estimates. It ends where the first run does, in `x`."""
    curves = [[row for row in rows if column in row] for rows in runs if rows and "diverged" not in rows[-1]]
    curves = [rows for rows in curves if rows]
    if not any(has_estimates(rows, column) for rows in curves):
        return "none"
    end_together = len({rows[-1].get(x) for rows in curves}) == 1
    if end_together and not any(sample_of(rows[-1], column) for rows in curves):
        return "all but the last"
    return "all"


def over_seeds(runs: Sequence[Sequence[Row]], column: Column, label: str, x: str = "step") -> Series:
    """Return the mean of a column over several runs with its 95 % interval or the few runs; one run has its band."""
    if len(runs) == 1:
        return series(runs[0], column, label, x)
    points = at_common_steps(runs, column.name, x)
    curve = mean_curve(with_count(label, runs, points), points, AUTO, quantity_in(runs, column.name))
    return replace(curve, estimates=estimates_in(runs, column.name))


def at_common_steps(runs: Sequence[Sequence[Row]], column: str, x: str) -> Points:
    """Return every run's value at the measurements that all runs have, placed at the mean of their `x`.

    A run without any measurement has None at each point.
    """
    measured = [[row for row in rows if column in row and number_in(row.get(x)) is not None] for rows in runs]
    points: Points = []
    for rows in _aligned([rows for rows in measured if rows]):
        places = [row[x] for row in rows]
        at = fmean(places) if len({*places}) > 1 else float(places[0])  # equal places stay equal to the bit
        values = (number_in(row[column]) for row in rows)
        points.append((at, [next(values) if own else None for own in measured]))
    return points


def _aligned(runs: Sequence[Sequence[Row]]) -> list[Sequence[Row]]:
    """Return the rows of all runs that belong together: those of one epoch or round, or else of one step."""
    if not runs:
        return []
    # An epoch's steps differ with the seed if it deals some replica less than a mini-batch.
    unit = "epoch" if any("epoch" in row for row in runs[0]) else "round"
    epochs = {tuple(int(row[unit]) if number_in(row.get(unit)) is not None else None for row in rows) for rows in runs}
    by_step = [{row["step"]: row for row in rows} for rows in runs]
    if len(epochs) == 1 and None not in (whole := epochs.pop()) and len({*whole}) >= len(whole) - 1:
        return [*zip(*runs, strict=True)]
    return [[rows[step] for rows in by_step] for step in by_step[0] if all(step in rows for rows in by_step)]


def mean_curve(label: str, points: Points, method: str | None, quantity: Quantity = UNBOUNDED) -> Series:
    """Return the mean over seeds at each point, with a band that stays within the quantity's range.

    Points with fewer than FEW_SEEDS values have the single runs too. `method` is one of `mean_over_seeds`, or "auto":
    Student's interval, but none where the single runs are shown. None gives the mean alone.
    """
    x = [at for at, _ in points]
    means = [mean_over_seeds(values, _method_for(values, method)).interval for _, values in points]
    y = [mean.estimate for mean in means]
    runs = _single_runs(points) if method else ()
    if all(mean.lo is None for mean in means):
        return Series(label, x, y, runs=runs)
    # Rounding may leave a mean itself a little outside the range.
    drawn = [value for value in y if value is not None]
    bounds = Quantity(least=min(quantity.least, *drawn), most=max(quantity.most, *drawn))
    lo = [clipped(mean.lo, bounds) for mean in means]
    hi = [clipped(mean.hi, bounds) for mean in means]
    return Series(label, x, y, lo, hi, runs=runs)


def _count(values: Sequence[float | None]) -> int:
    return sum(value is not None for value in values)


def _method_for(values: Sequence[float | None], method: str | None) -> str | None:
    if method != AUTO:
        return method
    return "ci" if _count(values) >= FEW_SEEDS else None


def _single_runs(points: Points) -> Sequence[Sequence[float | None]]:
    """Return each run's values at the points that have few; nothing if no mean there has several runs."""
    few = [values if _count(values) < FEW_SEEDS else [] for _, values in points]
    if all(_count(values) < 2 for values in few):
        return ()
    return [[*run] for run in zip_longest(*few) if _count(run)]


def means_caption(*plots: Sequence[Series]) -> str:
    """Return the sentences that say what stands beside the means of these plots; empty if nothing does."""
    runs = runs_note(*plots)
    if any(curve.lo for series in plots for curve in series):
        return f"Means over seeds, with 95 % confidence intervals. {runs}".strip()
    return f"Means over seeds. {runs}" if runs else ""


def with_count(label: str, runs: Sequence[Sequence[Row]], points: Points) -> str:
    """Add "(k of n)" to a curve's label if some runs diverged or lack a value. The point with the fewest decides."""
    diverged = sum("diverged" in rows[-1] for rows in runs if rows)
    missing = max((values.count(None) for _, values in points if {*values} != {None}), default=0)
    used = len(runs) - diverged - missing
    return label if used == len(runs) else f"{label} ({used} of {len(runs)})".strip()


def grouped(found: Iterable[Column]) -> dict[str, list[Column]]:
    """Group the columns by quantity, the main ones first."""
    groups: dict[str, list[Column]] = {}
    for column in found:
        groups.setdefault(column.quantity, []).append(column)
    first = {name: groups[name] for name in MAIN if name in groups}
    return first | groups


def constants(groups: Mapping[str, Sequence[Column]], rows: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the quantities that have one value in all rows, which need no curve, with that value."""
    found = {}
    for quantity, some in groups.items():
        names = {name for column in some for name in (column.name, column.low, column.high)}
        values = {value for row in rows for name in names if (value := number_in(row.get(name))) is not None}
        if len(values) == 1:
            found[quantity] = values.pop()
    return found


def labels(columns: Sequence[Column]) -> list[str]:
    """Return the labels for the curves of one quantity; empty if a single curve needs none."""
    alone = len(columns) == 1
    found = [column.label or ("" if alone else "mean model") for column in columns]
    # Titles keep "mean model", since exported files are named after them.
    return [label.replace("mean model", "averaged model") for label in found]


def in_words(quantity: str) -> str:
    """Return a readable name for a quantity; a column's name may be any text."""
    words = one_line(PARTS.sub(lambda found: IN_THE_FIELD[found[0]], quantity).replace("_", " "))
    return (words if len(words) <= LONGEST else f"{words[: LONGEST - 3]}...") or "unnamed"


def title(quantity: str) -> str:
    """Return a quantity's name with a capital letter, unless it begins with a formula."""
    words = in_words(quantity)
    return words if words.startswith("tr(") else words[0].upper() + words[1:]


def trace(title: str, quantity: str, curves: Sequence[Series], caption: str = "", x: str = "step") -> Figure:
    """Plot the curves of a quantity over steps, or over epochs.

    The axis is logarithmic if the values are positive and have a wide range.
    """
    logarithmic = is_wide(quantity, curves)
    zeros = (
        "Zeros are not shown on the logarithmic axis." if logarithmic and any(0.0 in one.y for one in curves) else ""
    )
    said = " ".join(part for part in (caption, zeros) if part)
    return traces(title, curves, x, in_words(quantity), said, logarithmic="y" if logarithmic else "")


def is_wide(quantity: str, curves: Sequence[Series]) -> bool:
    """True if a logarithmic axis suits the values: none is negative, and their range is wide."""
    shown = [value for curve in curves for value in curve.y if value is not None]
    positive = [value for value in shown if value > 0]
    span = 1 if quantity.startswith(ERRORS) else SPAN  # papers draw these errors so, whatever their range
    wide = bool(positive) and min(shown) >= 0 and max(positive) >= span * min(positive)
    return wide and not LINEAR.search(quantity)
