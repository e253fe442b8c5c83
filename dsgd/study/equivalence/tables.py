"""The tables of the findings: all numbers for the report, and the main ones for the terminal and for a paper."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from functools import partial
from textwrap import wrap
from typing import NamedTuple

from dsgd.reports.pages import Table
from dsgd.reports.paper_table import Entry, PaperTable
from dsgd.statistics import Interval
from dsgd.study.equivalence.findings import DIVISORS, DSGD, MISSING, NOTHING, Arm, change_of, middle_in_words, value_of
from dsgd.study.equivalence.plan import ANTITHETIC, BASELINE, CENTRALIZED

CAPTION = (
    "The gradient difference G_D − g is D-SGD's mean gradient minus the gradient at the averaged model. Twins are "
    "single models trained on the replicas' mini-batches. The SAM twin perturbs its weights with the replicas' "
    "covariance; the SAM baseline knows only the spectrum of the graph. Sharpness is the largest Hessian eigenvalue, "
    "at the end of training. {when}, that of the training loss is compared with the stability "
    "threshold. Brackets are 95 % confidence intervals over seeds."
)
MODELS = {DSGD: "D-SGD", CENTRALIZED: "centralized", BASELINE: "SAM baseline", ANTITHETIC: "antithetic twin"}
TERM_LABELS = {"sam_term": "SAM's term", "heterogeneity_term": "heterogeneity term", "remainder_term": "remainder"}
ABSENT = "-"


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

    def add_models(label: str, name: str, text: Callable[[Interval], str], is_main: bool = False) -> None:
        for model, names in models_of(arms, antithetic=True).items():
            found = [value_of(arm, f"{name}_{own}") for arm, own in zip(arms, names, strict=True)]
            add(f"{label}: {model}", found, text, is_main and names[0] != ANTITHETIC)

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
    add_models("sharpness", "sharpness", digits, True)
    add_models("sharpness over centralized", "sharpness_ratio", hundredths)
    # Without an effect, a fraction of it is a ratio of noise.
    changed = (change_of(value_of(arm, f"sharpness_ratio_{DSGD}")) for arm in arms)
    shares = [value_of(arm, "sharpness_share") if one else MISSING for arm, one in zip(arms, changed, strict=True)]
    add("change of sharpness explained", shares, percent)
    add_models("training loss", "train_loss", digits)
    add_models("test accuracy", "test_accuracy", partial(percent, decimals=1))
    if not all(value_of(arm, f"test_accuracy_{DSGD}").n for arm in arms):
        add_models("test loss", "test_loss", digits)
    add_models("distance from D-SGD", "distance", digits)
    paths = [MISSING if arm.conclusion == NOTHING else value_of(arm, "antithetic_path_share") for arm in arms]
    add("distance explained, by the antithetic twin", paths, percent)
    add("SAM's regulariser, mean over the training", "regulariser", digits)
    add("its scaling exponent in the batch size", "power", hundredths)
    add(f"learning rate times training sharpness, {when}", "lr_training_sharpness", digits)
    add("its stability threshold", "lr_threshold", digits)
    add(f"training sharpness / stability threshold, {when}", "threshold_ratio", hundredths, True)
    add("order of SAM's term (theory: 2)", "order_correction", hundredths, True)
    add("order of the remainder (theory: 3)", "order_residual", hundredths, True)
    return quantities


def table_of(arms: Sequence[Arm]) -> tuple[Table, list[list[str]]]:
    """Return the table with a row for each measured quantity and a column for each arm, and its main rows."""
    rows, main = [["answer", *(arm.conclusion for arm in arms)]], []
    rows.append(["learning rate", *(ABSENT if arm.lr is None else f"{arm.lr:g}" for arm in arms)])
    for quantity in quantities_of(arms):
        rows.append([quantity.label, *map(quantity.text, quantity.intervals)])
        if quantity.is_main:
            main.append(rows[-1])
    if any(arm.diverged for arm in arms):
        rows.append(["seeds that diverged", *(str(len(arm.diverged)) for arm in arms)])
    return Table("The numbers", ["", *map(name_of, arms)], rows, _caption(arms)), main or rows[:1]


def overview_of(arms: Sequence[Arm]) -> PaperTable:
    """Return the main numbers. Several arms get two lines each: the estimates, and their intervals below."""
    if len(arms) == 1:
        table, main = table_of(arms)
        return PaperTable([(head,) for head in table.columns], [[*map(_entry, row)] for row in main], [table.caption])

    columns: dict[tuple[str, str], list[list[str]]] = {}  # by the two lines of the head: each arm's lines

    def add(head: tuple[str, str], names: Sequence[str], text: Callable[[Interval], str]) -> None:
        found = [*map(value_of, arms, names)]
        if any(one.n for one in found):
            columns[head] = [text(one).replace(" [", "\n[").splitlines() for one in found]

    for name in dict.fromkeys(name for arm in arms for name in arm.settings):
        columns["", name] = [[str(arm.settings.get(name, ABSENT))] for arm in arms]
    if has_batches(arms):
        columns["total", "batch"] = [[str(arm.batch)] for arm in arms]
        columns["learning", "rate"] = [[f"{arm.lr:g}"] for arm in arms]
    columns["", "answer"] = [wrap(arm.conclusion, 13) for arm in arms]
    add(("gradient", "explained"), ["share"] * len(arms), percent)
    add(("on common", "loss"), ["common_share"] * len(arms), percent)
    add(("heterogeneity", "term"), ["heterogeneity_term"] * len(arms), hundredths)
    for model, names in models_of(arms).items():
        add(("sharpness / centralized", model), [f"sharpness_ratio_{name}" for name in names], hundredths)
    if any(arm.threshold != "unknown" for arm in arms):
        columns["stability", "threshold"] = [[arm.threshold] for arm in arms]
    lines = (
        [[*cells[place], ""][line] for cells in columns.values()] for place in range(len(arms)) for line in range(2)
    )
    return PaperTable([*columns], [[*map(_entry, line)] for line in lines if any(line)], [_caption(arms)])


def _caption(arms: Sequence[Arm]) -> str:
    _, when = middle_in_words(arms)
    return CAPTION.format(when=when.capitalize())


def _entry(text: str) -> Entry:
    """Return a cell with true minus signs, which LaTeX would otherwise set as hyphens."""
    return Entry(re.sub(r"(?<!\w)-(?=\d)", "−", text))
