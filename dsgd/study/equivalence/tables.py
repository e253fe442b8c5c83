"""The tables of the findings: all numbers for the report, and the main ones for the terminal and for a paper."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import zip_longest
from textwrap import wrap
from typing import NamedTuple

from dsgd.reports.pages import Table
from dsgd.reports.paper_table import Entry, PaperTable
from dsgd.statistics import Interval, log_slope
from dsgd.study.equivalence.comparison import has_accuracy
from dsgd.study.equivalence.findings import DIVISORS, DSGD, MISSING, NOTHING, Arm, change_of, middle_in_words, value_of
from dsgd.study.equivalence.plan import ANTITHETIC, BASELINE, CENTRALIZED
from dsgd.study.equivalence.power import most_feasible

Columns = dict[tuple[str, str], list[list[str]]]  # by the two lines of the head: each arm's lines

ACCURACY_CAPTION = (
    "The final models are tested on the whole test set. The difference is D-SGD's value minus the centralized twin's, "
    "seed by seed, and its confidence interval decides which generalises better."
)
BRACKETS = "Brackets are 95 % confidence intervals over seeds."
CAPTION = (
    "The gradient difference G_D − g is D-SGD's mean gradient minus the gradient at the averaged model. Twins are "
    "single models trained on the replicas' mini-batches. The SAM twin perturbs its weights with the replicas' "
    "covariance; the SAM baseline knows only the spectrum of the graph. Sharpness is the largest Hessian eigenvalue, "
    "at the end of training. {when}, that of the training loss is compared with the stability "
    "threshold."
)
MODELS = {DSGD: "D-SGD", CENTRALIZED: "centralized", BASELINE: "SAM baseline", ANTITHETIC: "antithetic twin"}
COMPARED = ("D-SGD", "centralized", "SAM twin")  # the models whose test results are main numbers
TERM_LABELS = {"sam_term": "SAM's term", "heterogeneity_term": "heterogeneity term", "remainder_term": "remainder"}
ABSENT = "-"
EXPONENT = "exponent of SAM's regulariser"
EXPONENT_CAPTION = (
    "The regulariser is the mean rise of the loss under SAM's perturbations, and the exponent is that of the batch "
    "size. Linear theory holds only far below the stability threshold."
)
THEORY = "linear theory's exponent, far below the threshold"


def percent(found: Interval, decimals: int = 0) -> str:
    """Format a share: 87 % [82, 91]."""

    def text(value: float) -> str:
        return f"{round(100 * value, decimals) or 0.0:.{decimals}f}"

    return _formatted(found, text, " %")


def digits(found: Interval) -> str:
    """Format a number with three significant digits: 0.552 [0.510, 0.598]."""

    def text(value: float) -> str:
        if not 1e-3 <= abs(value) < 1e5:
            return f"{value:.2e}" if value else "0"
        return f"{value:.{max(0, 2 - math.floor(math.log10(abs(value))))}f}"

    return _formatted(found, text)


def hundredths(found: Interval) -> str:
    """Format a ratio or a power: 0.55 [0.51, 0.60]."""
    return _formatted(found, lambda value: f"{round(value, 2) or 0.0:.2f}" if abs(value) < 1e4 else f"{value:.1e}")


def points(found: Interval) -> str:
    """Format a difference of accuracies in percentage points: +1.2 [-0.3, +2.7]."""
    return _formatted(found, lambda value: f"{round(100 * value, 1) or 0.0:+.1f}")


def _formatted(found: Interval, text: Callable[[float], str], unit: str = "") -> str:
    if found.estimate is None:
        return ABSENT
    if found.lo is None or found.hi is None or found.lo == found.hi:
        return f"{text(found.estimate)}{unit}"
    return f"{text(found.estimate)}{unit} [{text(found.lo)}, {text(found.hi)}]"


def models_of(arms: Sequence[Arm], antithetic: bool = False) -> dict[str, list[str]]:
    """Return the name that each model has in each arm, by its label. Two replicas have another SAM twin than more."""
    names = dict.fromkeys(name for arm in arms for name in arm.twins[2:] if antithetic or name != ANTITHETIC)
    first = {MODELS[name]: [name] * len(arms) for name in (DSGD, CENTRALIZED)}
    others = {MODELS.get(name, f"twin {name}"): [name] * len(arms) for name in names}
    return first | {"SAM twin": [arm.twins[1] for arm in arms]} | others


def has_batches(arms: Sequence[Arm]) -> bool:
    """True if each setting was trained at several total batch sizes."""
    return "power" in arms[0].values


def setting_of(arm: Arm) -> str:
    """Format the swept settings of an arm, such as `topology=ring n=8`."""
    return " ".join(f"{name}={value}" for name, value in arm.settings.items())


def name_of(arm: Arm) -> str:
    """Name an arm by its swept settings and, unless these identify it, by its total batch size."""
    batch = f"total batch {arm.batch}" if has_batches([arm]) or not arm.settings else ""
    return f"{setting_of(arm)} {batch}".strip()


def linear_theory(arm: Arm, arms: Sequence[Arm]) -> float:
    """Return the exponent of lr² / batch size, over the batch sizes of an arm's setting."""
    own = [one for one in arms if one.settings == arm.settings]
    if len(own) < 2 or not all(one.lr for one in own):
        return -1.0
    slope = log_slope([float(one.batch) for one in own], [one.lr or 0.0 for one in own])
    return round(2 * slope - 1, 6) or 0.0


class Quantity(NamedTuple):
    """A row of the report: its label, its interval in each arm, their format, and True if the terminal shows it."""

    label: str
    intervals: list[Interval]
    text: Callable[[Interval], str]
    is_main: bool


def quantities_of(arms: Sequence[Arm]) -> list[Quantity]:
    """Return the quantities that some arm has measured."""
    quantities = []
    when, _ = middle_in_words(arms)

    def add(label: str, of: str | list[Interval], text: Callable[[Interval], str], is_main: bool = False) -> None:
        found = [value_of(arm, of) for arm in arms] if isinstance(of, str) else of
        if any(one.n for one in found):
            quantities.append(Quantity(label, found, text, is_main))

    def add_models(label: str, name: str, text: Callable[[Interval], str], main: Collection[str] = ()) -> None:
        for model, names in models_of(arms, antithetic=True).items():
            found = [value_of(arm, f"{name}_{own}") for arm, own in zip(arms, names, strict=True)]
            add(f"{label}: {model}", found, text, model in main)

    add_models("test accuracy", "test_accuracy", partial(percent, decimals=1), COMPARED)
    add("D-SGD minus centralized, in points", "accuracy_difference", points, True)
    by_loss = not any(map(has_accuracy, arms))
    add_models("test loss", "test_loss", digits, COMPARED if by_loss else ())
    add("D-SGD minus centralized, in test loss", "loss_difference", digits, True)
    explained = "gradient difference explained"
    for step in sorted({step for arm in arms for step in arm.course.get("share", ())}):
        add(f"{explained}, step {step}", [arm.course.get("share", {}).get(step, MISSING) for arm in arms], percent)
    add(explained, "share", percent, True)
    for name, label in TERM_LABELS.items():
        add(f"length over the gradient difference: {label}", name, hundredths, True)
    add("cosine of SAM's term and the heterogeneity term", "cosine", hundredths, True)
    add("explained on the common loss", "common_share", percent, True)
    common = " on the common loss" * any("common_share" in arm.values for arm in arms)
    for by in DIVISORS:
        add(f"explained{common} {when}, deviations / {by}", f"shrunk_{by}", percent, by == DIVISORS[-1])
    add_models("sharpness", "sharpness", digits, models_of(arms))
    add_models("sharpness over centralized", "sharpness_ratio", hundredths)
    # Without an effect, a fraction of it is a ratio of noise.
    changed = (change_of(value_of(arm, f"sharpness_ratio_{DSGD}")) for arm in arms)
    shares = [value_of(arm, "sharpness_share") if one else MISSING for arm, one in zip(arms, changed, strict=True)]
    add("change of sharpness explained", shares, percent)
    add_models("training loss", "train_loss", digits)
    add_models("distance from D-SGD", "distance", digits)
    paths = [MISSING if arm.conclusion == NOTHING else value_of(arm, "antithetic_path_share") for arm in arms]
    add("distance explained, by the antithetic twin", paths, percent)
    add("SAM's regulariser, mean over the training", "regulariser", digits)
    add("its scaling exponent in the batch size", "power", hundredths)
    if any(value_of(arm, "power").n for arm in arms):
        theory = [Interval(linear_theory(arm, arms), None, None, arm.seeds) for arm in arms]
        add(THEORY, theory, hundredths)
    add(f"learning rate times training sharpness, {when}", "lr_training_sharpness", digits)
    add("its stability threshold", "lr_threshold", digits)
    add(f"training sharpness / stability threshold, {when}", "threshold_ratio", hundredths, True)
    add("order of SAM's term (theory: 2)", "order_correction", hundredths, True)
    add("order of the remainder (theory: 3)", "order_residual", hundredths, True)
    return quantities


def table_of(arms: Sequence[Arm]) -> tuple[Table, list[list[str]]]:
    """Return the table with a row for each measured quantity and a column for each arm, and its main rows."""
    rows = [
        ["D-SGD's generalisation", *(arm.generalisation for arm in arms)],
        ["D-SGD's minimum", *(arm.flatness for arm in arms)],
        ["SAM explains D-SGD", *(arm.conclusion for arm in arms)],
    ]
    main = []
    for question in dict.fromkeys(question for arm in arms for question in arm.seeds_needed):
        rows.append([f"seeds needed in all: {question}", *(_seeds_needed(arm, question) for arm in arms)])
    rows.append(["learning rate", *(ABSENT if arm.lr is None else f"{arm.lr:g}" for arm in arms)])
    for quantity in quantities_of(arms):
        rows.append([quantity.label, *map(quantity.text, quantity.intervals)])
        if quantity.is_main:
            main.append(rows[-1])
    if any(arm.threshold != "unknown" for arm in arms):
        rows.append(["side of the stability threshold", *(arm.threshold for arm in arms)])
    if any(arm.diverged for arm in arms):
        rows.append(["seeds that diverged", *(str(len(arm.diverged)) for arm in arms)])
    caption = f"{ACCURACY_CAPTION} {_caption(arms)}"
    return Table("The numbers", ["", *map(name_of, arms)], rows, caption), main or rows[:1]


def _seeds_needed(arm: Arm, question: str) -> str:
    if question not in arm.seeds_needed:
        return ABSENT
    total = arm.seeds_needed[question]
    return f"about {total}" if total else f"over {most_feasible(arm.seeds + len(arm.diverged))}"


def overviews_of(arms: Sequence[Arm]) -> list[PaperTable]:
    """Return the main numbers. Several arms get separate tables of test results, of SAM, and of its scaling."""
    if len(arms) == 1:
        table, main = table_of(arms)
        entries = [[*map(_entry, row)] for row in main]
        return [PaperTable([(head,) for head in table.columns], entries, [table.caption])]

    names = _setting_columns(arms)
    if has_batches(arms):
        names["total", "batch"] = [[str(arm.batch)] for arm in arms]
    tables = [
        _by_arm(names | _test_columns(arms), f"{ACCURACY_CAPTION} {BRACKETS}"),
        _by_arm(names | _sam_columns(arms), _caption(arms)),
    ]
    one_per_setting = [*{setting_of(arm): arm for arm in arms}.values()]
    if exponents := _column(one_per_setting, (EXPONENT, "measured"), "power", hundredths):
        exponents[EXPONENT, "linear theory"] = [[f"{linear_theory(arm, arms):g}"] for arm in one_per_setting]
        tables.append(_by_arm(_setting_columns(one_per_setting) | exponents, f"{EXPONENT_CAPTION} {BRACKETS}"))
    return tables


def _setting_columns(arms: Sequence[Arm]) -> Columns:
    names = dict.fromkeys(name for arm in arms for name in arm.settings)
    return {("", name): [[str(arm.settings.get(name, ABSENT))] for arm in arms] for name in names}


def _test_columns(arms: Sequence[Arm]) -> Columns:
    columns: Columns = {}
    if has_batches(arms):
        columns["learning", "rate"] = [[f"{arm.lr:g}"] for arm in arms]
    columns["D-SGD's", "result"] = [wrap(arm.generalisation, 11) for arm in arms]
    name = "loss"
    text: Callable[[Interval], str] = digits
    if any(map(has_accuracy, arms)):
        name = "accuracy"
        text = partial(percent, decimals=1)
    models = models_of(arms)
    for model in COMPARED:
        columns |= _column(arms, (f"test {name}", model), [f"test_{name}_{own}" for own in models[model]], text)
    columns |= _column(arms, ("difference", "in points"), "accuracy_difference", points)
    return columns | _column(arms, ("difference", "in test loss"), "loss_difference", digits)


def _sam_columns(arms: Sequence[Arm]) -> Columns:
    columns: Columns = {("SAM", "explains"): [wrap(arm.conclusion, 13) for arm in arms]}
    columns |= _column(arms, ("gradient", "explained"), "share", percent)
    columns |= _column(arms, ("on common", "loss"), "common_share", percent)
    columns |= _column(arms, ("heterogeneity", "term"), "heterogeneity_term", hundredths)
    for model, names in models_of(arms).items():
        ratios = [f"sharpness_ratio_{name}" for name in names]
        columns |= _column(arms, ("sharpness / centralized", model), ratios, hundredths)
    if any(arm.threshold != "unknown" for arm in arms):
        columns["stability", "threshold"] = [[arm.threshold] for arm in arms]
    return columns


def _column(
    arms: Sequence[Arm], head: tuple[str, str], names: str | Sequence[str], text: Callable[[Interval], str]
) -> Columns:
    """Return the column of a value, whose name may differ between arms; none if no arm has it."""
    found = [*map(value_of, arms, [names] * len(arms) if isinstance(names, str) else names)]
    if not any(one.n for one in found):
        return {}
    return {head: [text(one).replace(" [", "\n[").splitlines() for one in found]}


def _by_arm(columns: Columns, caption: str) -> PaperTable:
    """Return a table with two lines for each arm: the estimates, and their intervals below."""
    entries = []
    for cells in zip(*columns.values(), strict=True):
        entries += [[*map(_entry, line)] for line in zip_longest(*cells, fillvalue="")]
    return PaperTable([*columns], entries, [caption])


def _caption(arms: Sequence[Arm]) -> str:
    _, when = middle_in_words(arms)
    return f"{CAPTION.format(when=when.capitalize())} {BRACKETS}"


def _entry(text: str) -> Entry:
    """Return a cell with true minus signs, which LaTeX would otherwise set as hyphens."""
    return Entry(re.sub(r"(?<!\w)-(?=\d)", "−", text))
