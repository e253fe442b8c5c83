"""The tables of the findings: all numbers for the report, and the main ones for the terminal and for a paper."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from textwrap import wrap
from typing import NamedTuple

from dsgd.reports.pages import Table
from dsgd.reports.paper_table import Entry, PaperTable
from dsgd.statistics import Interval, log_slope
from dsgd.study.equivalence.comparison import RATIO, SHARE, TWIN_RATIO, by_accuracy, diverged_seeds, same_rate_outcome
from dsgd.study.equivalence.final_models import RESCALED, reference_of
from dsgd.study.equivalence.findings import (
    CENTRALIZED_POWER,
    CENTRALIZED_REGULARISER,
    DIVISORS,
    DSGD,
    FAIR_TWIN,
    MISSING,
    NOTHING,
    SAME_RATE,
    Arm,
    change_of,
    middle_in_words,
    value_of,
)
from dsgd.study.equivalence.plan import ANTITHETIC, BASELINE, Total
from dsgd.study.equivalence.power import most_feasible

Columns = dict[tuple[str, str], list[list[str]]]  # by the two lines of the head: each arm's lines

ACCURACY_CAPTION = (
    "The final models are tested on the whole test set. A difference is D-SGD's value minus the other model's, seed by "
    "seed. Centralized training has D-SGD's learning rate, unless a factor such as ×2 multiplies it."
)
BRACKETS = "Brackets are 95 % confidence intervals over seeds."
BOTH_ERRORS = "Brackets and ± are 95 % confidence intervals over seeds, for test differences also over test examples."
CAPTION = (
    "The gradient difference G_D − g is D-SGD's mean gradient minus the gradient at the averaged model. Twins are "
    "single models trained on the replicas' mini-batches. The fair twin, the theorem's control, is D-SGD with exact "
    "averaging, which for plain SGD is centralized training. The SAM twin also perturbs its weights with the replicas' "
    "covariance; the SAM baseline knows only the spectrum of the graph. Sharpness is the largest Hessian eigenvalue, "
    "at the end of training{scale}, on a sample whose error the intervals omit. {when}, that of the training loss is "
    "compared with the stability threshold. No twin can follow D-SGD's mini-batch noise, so distances between models "
    "say less than the sharpness."
)
MODELS = {BASELINE: "SAM baseline", ANTITHETIC: "antithetic twin"}
THE_FAIR_TWIN = "the fair twin"
SCALES = {
    "plain": "",
    "fixed": " at fixed weight scale",
    "partly fixed": " at partly fixed scale",
    "trained": " at the trained scale",
}
TERM_LABELS = {"sam_term": "SAM's term", "heterogeneity_term": "heterogeneity term", "remainder_term": "remainder"}
ABSENT = "-"
EXPONENT = "exponent of SAM's regulariser"
EXPONENT_CAPTION = (
    "The regulariser is the mean rise of the loss under SAM's perturbations, and the exponent is that of the batch "
    "size. Linear theory holds only on IID data, far below the stability threshold."
)
BATCH_CAPTION = (
    "D-SGD's regulariser is the loss that the replicas' spread adds, as in SAM. Centralized SGD's is lr / (4 B) times "
    "the gradient variance, at the total batch size B. With the exponent p, a regulariser goes as B^p."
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
    # A limit that is rounded to 0 would hide whether the interval excludes 0.
    decimals = 2 if any(limit and abs(100 * limit) < 0.05 for limit in (found.lo, found.hi)) else 1
    return _formatted(found, lambda value: f"{round(100 * value, decimals) or 0.0:+.{decimals}f}")


def _formatted(found: Interval, text: Callable[[float], str], unit: str = "") -> str:
    if found.estimate is None:
        return ABSENT
    if found.lo is None or found.hi is None or found.lo == found.hi:
        return f"{text(found.estimate)}{unit}"
    return f"{text(found.estimate)}{unit} [{text(found.lo)}, {text(found.hi)}]"


def models_of(arms: Sequence[Arm], antithetic: bool = False) -> dict[str, list[str]]:
    """Return the name that each model has in each arm, by its label. A model's place here gives its colour."""
    models = {
        "D-SGD": [DSGD] * len(arms),
        reference_label(arms): [reference_of(arm) for arm in arms],
        "SAM twin": [arm.twins[1] for arm in arms],  # two replicas have another one than more
    }
    if any(map(has_separate_twin, arms)):
        models["fair twin"] = [FAIR_TWIN] * len(arms)
    for arm in arms:
        for name in arm.twins[2:]:
            if antithetic or name != ANTITHETIC:
                models[MODELS.get(name, f"twin {name}")] = [name] * len(arms)
    return models


def other_rivals(arms: Sequence[Arm]) -> dict[str, str]:
    """Return the names of the rivals at other learning rates than D-SGD's, by their labels."""
    return {f"centralized ×{factor:g}": name for name, factor in arms[0].rivals.items() if name != SAME_RATE}


def has_separate_twin(arm: Arm) -> bool:
    """True if the answer compares D-SGD with centralized training, and the fair twin is another model."""
    return reference_of(arm) == SAME_RATE and not arm.twin_is_centralized


def common_reference(arms: Sequence[Arm]) -> str:
    """Return a name that suits each arm's `compared_with`."""
    names = {arm.compared_with for arm in arms}
    if THE_FAIR_TWIN in names:
        return THE_FAIR_TWIN
    return names.pop() if len(names) == 1 else "centralized training"


def reference_label(arms: Sequence[Arm]) -> str:
    """Return the reference's label."""
    return "fair twin" if common_reference(arms) == THE_FAIR_TWIN else "centralized"


def scale_of(arms: Sequence[Arm]) -> str:
    """Return the words after "sharpness" that name the weights' scale; none for models without normalization."""
    scales = {arm.scale for arm in arms} - {"plain"}
    if len(scales) > 1:
        return " at mixed weight scales"
    return SCALES[min(scales, default="plain")]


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


def batches_of(arm: Arm, arms: Sequence[Arm]) -> list[Arm]:
    """Return the arms with this arm's setting, by ascending batch size."""
    return [other for other in arms if other.settings == arm.settings]


def rate_exponent(arm: Arm, arms: Sequence[Arm]) -> float:
    """Return the exponent of the learning rate in the batch size, at an arm's setting: 1 for linear scaling."""
    series = batches_of(arm, arms)
    if len(series) < 2 or not all(other.lr for other in series):
        return 0.0
    return round(log_slope([float(other.batch) for other in series], [other.lr or 0.0 for other in series]), 6)


def common_rates(arms: Sequence[Arm]) -> dict[Total, float | None] | None:
    """Return the learning rate by total batch size; None if it differs between the settings."""
    rates = {arm.batch: arm.lr for arm in arms}
    return rates if all(rates[arm.batch] == arm.lr for arm in arms) else None


def linear_theory(arm: Arm, arms: Sequence[Arm]) -> float:
    """Return the exponent of lr² / batch size, over the batch sizes of an arm's setting."""
    return 2 * rate_exponent(arm, arms) - 1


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
    reference = reference_label(arms)
    rivals = other_rivals(arms)
    models = models_of(arms, antithetic=True) | {label: [name] * len(arms) for label, name in rivals.items()}

    def add(label: str, of: str | list[Interval], text: Callable[[Interval], str], is_main: bool = False) -> None:
        found = [value_of(arm, of) for arm in arms] if isinstance(of, str) else of
        if any(one.n for one in found):
            quantities.append(Quantity(label, found, text, is_main))

    def add_models(label: str, name: str, text: Callable[[Interval], str], main: Collection[str] = ()) -> None:
        for model, names in models.items():
            found = [value_of(arm, f"{name}_{own}") for arm, own in zip(arms, names, strict=True)]
            add(f"{label}: {model}", found, text, model in main)

    def add_differences(label: str, name: str, text: Callable[[Interval], str], main: Collection[str] = ()) -> None:
        for model, names in models.items():
            found = [value_of(arm, f"{name}_vs_{own}") for arm, own in zip(arms, names, strict=True)]
            add(label.format(model), found, text, model in main)

    tenths = partial(percent, decimals=1)
    tested = ("D-SGD", reference, "SAM twin", *rivals)
    by_loss = not any(map(by_accuracy, arms))

    def add_test_losses(main: Collection[str]) -> None:
        add_models("test loss", "test_loss", digits, main)
        add_differences("D-SGD minus {}, in test loss", "loss_difference", digits, [reference])

    if by_loss:
        add_test_losses(tested)
    add_models("test accuracy", "test_accuracy", tenths, () if by_loss else tested)
    add_differences(
        "D-SGD minus {}, in points", "accuracy_difference", points, () if by_loss else (reference, "fair twin")
    )
    add_models("training accuracy", "train_accuracy", tenths, () if by_loss else ("D-SGD", reference))
    add_differences("D-SGD minus {}, in training points", "train_accuracy_difference", points)
    if not by_loss:
        add_test_losses(())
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
    add_models("sharpness", "compared_sharpness", digits, [*models_of(arms), *rivals])
    add_models(f"sharpness over {reference}", "compared_ratio", hundredths)
    for label, name in rivals.items():
        add(f"sharpness over {label}: D-SGD", f"sharpness_ratio_vs_{name}", hundredths)
    if any(map(has_separate_twin, arms)):
        add("sharpness over fair twin: D-SGD", TWIN_RATIO, hundredths)
    add("D-SGD's sharpness ratio, largest over smallest batch size", "compared_ratio_change", hundredths)
    add("change of sharpness explained", [value_of(arm, _share_name(arm)) for arm in arms], percent)
    if any(arm.scale in RESCALED for arm in arms):
        add_models("sharpness at the trained scale", "sharpness", digits)
    add_models("training loss", "train_loss", digits, ("D-SGD", reference) if by_loss else ())
    add_differences("D-SGD minus {}, in training loss", "train_loss_difference", digits)
    twin = "fair twin" if "fair twin" in models else reference
    add(f"distance from D-SGD: {twin}", f"distance_{FAIR_TWIN}", digits)
    for model, names in models.items():
        if model != twin:
            distances = [value_of(arm, f"distance_{name}") for arm, name in zip(arms, names, strict=True)]
            add(f"distance from D-SGD: {model}", distances, digits)
    paths = [MISSING if arm.conclusion == NOTHING else value_of(arm, "antithetic_path_share") for arm in arms]
    add("distance explained, by the antithetic twin", paths, percent)
    add("SAM's regulariser, mean over the training", "regulariser", digits)
    add("its scaling exponent in the batch size", "power", hundredths)
    if any(value_of(arm, "power").n for arm in arms):
        theory = [Interval(linear_theory(arm, arms), None, None, arm.seeds) for arm in arms]
        add(THEORY, theory, hundredths)
    add("centralized SGD's regulariser, mean over the training", CENTRALIZED_REGULARISER, digits)
    add("scaling exponent of centralized SGD's regulariser", CENTRALIZED_POWER, hundredths)
    add(f"learning rate times training sharpness, {when}", "lr_training_sharpness", digits)
    add("its stability threshold", "lr_threshold", digits)
    add(f"training sharpness / stability threshold, {when}", "threshold_ratio", hundredths, True)
    add("order of SAM's term (theory: 2)", "order_correction", hundredths, True)
    add("order of the remainder (theory: 3)", "order_residual", hundredths, True)
    return quantities


def _share_name(arm: Arm) -> str:
    """Return the name of SAM's fraction of the change in sharpness; none without a change, where it is only noise."""
    return SHARE if change_of(value_of(arm, TWIN_RATIO)) else ""


def _test_result(arm: Arm) -> str:
    if same_rate_outcome(arm) != arm.generalisation:
        return "better at the same lr"
    return arm.generalisation


def table_of(arms: Sequence[Arm]) -> tuple[Table, list[list[str]]]:
    """Return the table with a row for each measured quantity and a column for each arm, and its main rows."""
    rows = [["D-SGD's test result", *map(_test_result, arms)], ["D-SGD's final model", *(arm.flatness for arm in arms)]]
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
    for rival, factor in arms[0].rivals.items():
        counts = [len(diverged_seeds(arm, rival)) if rival in arm.rivals else 0 for arm in arms]
        if any(counts):
            rows.append([f"seeds that diverged: centralized ×{factor:g}", *map(str, counts)])
    caption = f"{ACCURACY_CAPTION} {_caption(arms)}"
    return Table("The numbers", ["", *map(name_of, arms)], rows, caption), main or rows[:1]


def _seeds_needed(arm: Arm, question: str) -> str:
    if question not in arm.seeds_needed:
        return ABSENT
    if question == "generalisation" and arm.limited_by_test_set:
        return "limited by the test set"
    total = arm.seeds_needed[question]
    return f"about {total}" if total else f"over {most_feasible(arm.seeds + len(arm.diverged))}"


def overviews_of(arms: Sequence[Arm]) -> list[PaperTable]:
    """Return the main numbers. Several arms get separate tables: test results, differences, SAM and its scaling."""
    if len(arms) == 1:
        table, main = table_of(arms)
        entries = [[*map(_entry, row)] for row in main]
        return [PaperTable([(head,) for head in table.columns], entries, [table.caption])]

    names = _setting_columns(arms)
    if has_batches(arms):
        names["total", "batch"] = [[str(arm.batch)] for arm in arms]
    tables = [
        _by_arm(names | _test_columns(arms), f"{ACCURACY_CAPTION} {BOTH_ERRORS}"),
        _by_arm(names | _difference_columns(arms), f"{ACCURACY_CAPTION} {BOTH_ERRORS}"),
        _by_arm(names | _sam_columns(arms), _caption(arms)),
    ]
    one_per_setting = [*{setting_of(arm): arm for arm in arms}.values()]
    if exponents := _column(one_per_setting, (EXPONENT, "measured"), "power", hundredths):
        exponents[EXPONENT, "linear theory"] = [[f"{linear_theory(arm, arms):g}"] for arm in one_per_setting]
        exponents |= _column(one_per_setting, ("centralized SGD's", "measured"), CENTRALIZED_POWER, hundredths)
        tables.append(_by_arm(_setting_columns(one_per_setting) | exponents, f"{EXPONENT_CAPTION} {BRACKETS}"))
    return tables


def batch_table(arms: Sequence[Arm]) -> PaperTable:
    """Return the short table below the answer, with one line for each setting and batch size."""
    columns = _setting_columns(arms)
    columns["total", "batch"] = [[str(arm.batch)] for arm in arms]
    columns["learning", "rate"] = [[f"{arm.lr:.3g}"] for arm in arms]
    for model, name in (("D-SGD", "regulariser"), ("centralized", CENTRALIZED_REGULARISER)):
        columns |= _column(arms, ("regulariser of", model), name, lambda value: digits(replace(value, lo=None)))
    columns |= _column(arms, ("D-SGD's sharpness", f"over {reference_label(arms)}"), RATIO, hundredths)
    columns |= _column(arms, ("explained by", "the SAM twin"), [*map(_share_name, arms)], percent)
    columns["D-SGD's", "test result"] = [[_test_result(arm)] for arm in arms]
    on_one_line = {head: [[" ".join(lines)] for lines in cells] for head, cells in columns.items()}
    return _by_arm(on_one_line, BATCH_CAPTION)


def _setting_columns(arms: Sequence[Arm]) -> Columns:
    names = dict.fromkeys(name for arm in arms for name in arm.settings)
    return {("", name): [[str(arm.settings.get(name, ABSENT))] for arm in arms] for name in names}


def _test_columns(arms: Sequence[Arm]) -> Columns:
    columns: Columns = {}
    if has_batches(arms):
        columns["learning", "rate"] = [[f"{arm.lr:g}"] for arm in arms]
    columns["D-SGD's", "result"] = [wrap(_test_result(arm), 11) for arm in arms]
    name = "loss"
    text: Callable[[Interval], str] = digits
    if any(map(by_accuracy, arms)):
        name = "accuracy"
        text = partial(percent, decimals=1)
    models = models_of(arms)
    for model in ("D-SGD", reference_label(arms), "SAM twin"):
        columns |= _column(arms, (f"test {name}", model), [f"test_{name}_{own}" for own in models[model]], text)
    return columns


def _difference_columns(arms: Sequence[Arm]) -> Columns:
    measure, unit, text = "loss", "loss", digits
    if any(map(by_accuracy, arms)):
        measure, unit, text = "accuracy", "points", points

    def same_rate(label: str, name: str, text: Callable[[Interval], str]) -> Columns:
        names = [f"{name}_difference_vs_{reference_of(arm)}" for arm in arms]
        return _column(arms, (f"D-SGD minus {reference_label(arms)}", label), names, text)

    columns = same_rate(f"test {unit}", measure, text)
    columns |= same_rate(f"training {unit}", f"train_{measure}", text)
    columns |= same_rate("test loss", "loss", digits)
    for name in other_rivals(arms).values():
        head = f"minus ×{arms[0].rivals[name]:g}", f"test {unit}"
        columns |= _column(arms, head, f"{measure}_difference_vs_{name}", text)
    return columns


def _sam_columns(arms: Sequence[Arm]) -> Columns:
    columns = _column(arms, ("sharpness", "explained"), [*map(_share_name, arms)], percent)
    columns |= _column(arms, ("gradient", "explained"), "share", percent)
    columns |= _column(arms, ("on common", "loss"), "common_share", percent)
    columns |= _column(arms, ("heterogeneity", "term"), "heterogeneity_term", hundredths)
    for model, names in models_of(arms).items():
        ratios = [f"compared_ratio_{name}" for name in names]
        columns |= _column(arms, (f"sharpness / {reference_label(arms)}", model), ratios, hundredths)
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
    return f"{CAPTION.format(when=when.capitalize(), scale=scale_of(arms))} {BOTH_ERRORS}"


def _entry(text: str) -> Entry:
    """Return a cell with true minus signs, which LaTeX would otherwise set as hyphens."""
    return Entry(re.sub(r"(?<!\w)-(?=\d)", "−", text))


def with_main_table(arm: Arm) -> Arm:
    """Return an arm that displays its two verdicts and its main numbers."""
    table, main = table_of([arm])
    return replace(arm, _main_table=Table("", table.columns, [*table.rows[:2], *main], BOTH_ERRORS))
