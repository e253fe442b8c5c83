"""The tables of the findings: all numbers for the report, and the main ones for the terminal and for a paper."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from dsgd.reports.pages import Table
from dsgd.reports.paper_table import Entry, PaperTable
from dsgd.sam_equivalence.clauses import place_text
from dsgd.sam_equivalence.comparison import RATIO, SHARE, TWIN_RATIO, by_accuracy, same_rate_outcome
from dsgd.sam_equivalence.final_models import RESCALED, reference_of
from dsgd.sam_equivalence.findings import (
    CENTRALIZED_REGULARISER,
    D_SGD,
    DIVISORS,
    DSGD,
    FAIR_TWIN,
    MISSING,
    NOTHING,
    REGULARISER,
    SAME_RATE,
    Arm,
    change_of,
    middle_in_words,
    value_of,
)
from dsgd.sam_equivalence.plan import ANTITHETIC, BASELINE, CENTRALIZED
from dsgd.sam_equivalence.power import most_feasible
from dsgd.sam_equivalence.trends import BATCH, places_of, trend_through, trends_of
from dsgd.statistics import Interval

Columns = dict[tuple[str, str], list[str]]  # by the two lines of the head: each row's cell

BOTH_ERRORS = "Brackets and ± are 95 % confidence intervals over seeds, for test differences also over test examples."
CAPTION = (
    "Sharpness is the final model's largest Hessian eigenvalue{scale}, without the seeds in which it failed to train. "
    "A difference is {name}'s value minus the other model's. Centralized training has the same learning rate, unless "
    "a factor such as ×2 multiplies it. The SAM twin is one model that takes its gradients at weights perturbed like "
    "the replicas."
)
DETAILS = (
    "The gradient difference G_D − g is the replicas' mean gradient minus the gradient at the averaged model. The "
    "fair twin takes the replicas' steps with exact averaging, and the SAM baseline knows only the spectrum of the "
    "graph. SAM's regulariser is the loss that its perturbations add. Centralized SGD's is (N − B) / (N − 1) · lr / "
    "(4 B) times the gradient variance, for B of N examples. Gradients and sharpness are measured on one sample "
    "without augmentation, whose error the intervals omit."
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


def difference(found: Interval, measure: str) -> str:
    """Format a difference of accuracies or losses, with enough digits to show if its interval excludes 0."""
    estimate = found.estimate or 0.0
    reach = found.half_width
    if measure == "loss":
        return f"{estimate:+.3g}" if reach is None else f"{estimate:+.3g} ± {reach:.3g}"
    if reach is None:
        return f"{round(100 * estimate, 1) or 0.0:+.1f} points"
    decimals = 2 if round(100 * reach, 1) in (0, round(100 * abs(estimate), 1)) else 1
    return f"{round(100 * estimate, decimals) or 0.0:+.{decimals}f} ± {100 * reach:.{decimals}f} points"


def spanned(values: Sequence[Interval], text: Callable[[Interval], str]) -> str:
    """Format one value with its interval, or the least and the greatest estimate of several; nothing for none."""
    known = sorted((value for value in values if value.n), key=lambda value: value.estimate or 0.0)
    if len(known) < 2:
        return "".join(map(text, known))
    least, greatest = (text(replace(value, lo=None, hi=None)) for value in (known[0], known[-1]))
    return least if least == greatest else f"{least.split()[0]} to {greatest}"


def _formatted(found: Interval, text: Callable[[float], str], unit: str = "") -> str:
    if found.estimate is None:
        return ABSENT
    if found.lo is None or found.hi is None or found.lo == found.hi:
        return f"{text(found.estimate)}{unit}"
    return f"{text(found.estimate)}{unit} [{text(found.lo)}, {text(found.hi)}]"


def models_of(arms: Sequence[Arm], antithetic: bool = False) -> dict[str, list[str]]:
    """Return the name that each model has in each arm, by its label. A model's place here gives its colour."""
    models = {
        own_label(arms): [DSGD] * len(arms),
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


def common_name(arms: Sequence[Arm]) -> str:
    """Return a name that suits each arm's algorithm."""
    names = {arm.name for arm in arms}
    return names.pop() if len(names) == 1 else "decentralized training"


def own_label(arms: Sequence[Arm]) -> str:
    """Return the label of the replicas' averaged model."""
    return common_name(arms).removesuffix(" training")


def model_in_words(arm: Arm, model: str) -> str:
    """Name one of an arm's models in a sentence."""
    names = {FAIR_TWIN: THE_FAIR_TWIN, CENTRALIZED: THE_FAIR_TWIN if has_separate_twin(arm) else arm.compared_with}
    names |= {name: f"centralized training at {factor:g} times the rate" for name, factor in arm.rivals.items()}
    names |= {DSGD: arm.name, reference_of(arm): arm.compared_with, arm.twins[1]: "the SAM twin"}
    return names.get(model, f"the {MODELS.get(model, f'twin {model}')}")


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


def names_of(arms: Sequence[Arm]) -> list[str]:
    """Name each arm by its swept settings and, unless these identify it, by its total batch size."""
    return [place_text(place or {BATCH: arm.batch}) for arm, place in zip(arms, places_of(arms), strict=True)]


class Quantity(NamedTuple):
    """A row of the report: its label, its interval in each arm, and their format."""

    label: str
    intervals: list[Interval]
    text: Callable[[Interval], str]


def _all_models(arms: Sequence[Arm], antithetic: bool = False) -> dict[str, list[str]]:
    return models_of(arms, antithetic) | {label: [name] * len(arms) for label, name in other_rivals(arms).items()}


def quantities_of(arms: Sequence[Arm]) -> list[Quantity]:
    """Return the quantities that some arm has measured."""
    quantities = []
    own, reference, when = own_label(arms), reference_label(arms), middle_in_words(arms)
    models = _all_models(arms, antithetic=True)

    def add(label: str, of: str | list[Interval], text: Callable[[Interval], str]) -> None:
        found = [value_of(arm, of) for arm in arms] if isinstance(of, str) else of
        if any(one.n for one in found):
            quantities.append(Quantity(label, found, text))

    def add_models(label: str, name: str, text: Callable[[Interval], str]) -> None:
        for model, names in models.items():
            found = [value_of(arm, f"{name}_{suffix}") for arm, suffix in zip(arms, names, strict=True)]
            add(label.replace("MODEL", model), found, text)

    def add_test_losses() -> None:
        add_models("test loss: MODEL", "test_loss", digits)
        add_models(f"{own} minus MODEL, in test loss", "loss_difference_vs", digits)

    by_loss = not any(map(by_accuracy, arms))
    if by_loss:
        add_test_losses()
    add_models("test accuracy: MODEL", "test_accuracy", _tenths)
    add_models(f"{own} minus MODEL, in points", "accuracy_difference_vs", points)
    add_models("training accuracy: MODEL", "train_accuracy", _tenths)
    add_models(f"{own} minus MODEL, in training points", "train_accuracy_difference_vs", points)
    if not by_loss:
        add_test_losses()
    explained = "gradient difference explained"
    for step in sorted({step for arm in arms for step in arm.course.get("share", ())}):
        add(f"{explained}, step {step}", [arm.course.get("share", {}).get(step, MISSING) for arm in arms], percent)
    add(explained, "share", percent)
    for name, label in TERM_LABELS.items():
        add(f"length over the gradient difference: {label}", name, hundredths)
    add("cosine of SAM's term and the heterogeneity term", "cosine", hundredths)
    add("explained on the common loss", "common_share", percent)
    common = " on the common loss" * any("common_share" in arm.values for arm in arms)
    for by in DIVISORS:
        add(f"explained{common}, deviations / {by}", f"shrunk_{by}", percent)
    add_models("sharpness: MODEL", "compared_sharpness", digits)
    add_models(f"sharpness over {reference}: MODEL", "compared_ratio", hundredths)
    for label, names in models.items():
        if label != reference:
            ratios = [value_of(arm, f"sharpness_ratio_vs_{name}") for arm, name in zip(arms, names, strict=True)]
            add(f"sharpness over {label}: {own}", ratios, hundredths)
    add("change of sharpness explained", [*map(_share, arms)], percent)
    if any(arm.scale in RESCALED for arm in arms):
        add_models("sharpness at the trained scale: MODEL", "sharpness", digits)
    add_models("training loss: MODEL", "train_loss", digits)
    add_models(f"{own} minus MODEL, in training loss", "train_loss_difference_vs", digits)
    if "fair twin" not in models:
        add(f"distance from {own}: {reference}", f"distance_{FAIR_TWIN}", digits)
    add_models(f"distance from {own}: MODEL", "distance", digits)
    paths = [MISSING if arm.conclusion == NOTHING else value_of(arm, "antithetic_path_share") for arm in arms]
    add("distance explained, by the antithetic twin", paths, percent)
    add("SAM's regulariser, mean over the training", REGULARISER, digits)
    add("centralized SGD's regulariser, mean over the training", CENTRALIZED_REGULARISER, digits)
    for quantity in _exponents(arms):
        add(*quantity)
    add(f"learning rate times training sharpness, {when}", "lr_training_sharpness", digits)
    add("its stability threshold", "lr_threshold", digits)
    add(f"training sharpness / stability threshold, {when}", "threshold_ratio", hundredths)
    add("order of SAM's term (theory: 2)", "order_correction", hundredths)
    add("order of the remainder (theory: 3)", "order_residual", hundredths)
    return quantities


def _exponents(arms: Sequence[Arm]) -> Iterator[Quantity]:
    """Yield the regularisers' exponents along each axis. An arm has those of its trend."""
    for axis, trends in trends_of(arms).items():
        own, centralized, theory = ([MISSING] * len(arms) for _ in range(3))
        for index, arm in enumerate(arms):
            if trend := trend_through(arm, trends):
                own[index] = trend.power()
                if trend.changes_centralized:
                    centralized[index] = trend.power(CENTRALIZED_REGULARISER)
                if axis == BATCH and "common_share" not in arm.values:  # the theory is that of IID data
                    theory[index] = Interval(trend.linear_theory, None, None, own[index].n)
        yield Quantity(f"exponent in {axis}: SAM's regulariser", own, hundredths)
        yield Quantity(f"exponent in {axis}: centralized SGD's regulariser", centralized, hundredths)
        yield Quantity(THEORY, theory, hundredths)


def _tenths(found: Interval) -> str:
    return percent(found, decimals=1)


def _share(arm: Arm) -> Interval:
    """Return SAM's fraction of the change in sharpness; none where it is only noise, or has no bounds."""
    share = value_of(arm, SHARE)
    return share if change_of(value_of(arm, TWIN_RATIO)) and share.lo is not None else MISSING


def _verdicts(arm: Arm) -> dict[str, str]:
    """Return the three verdicts in the answer's words."""
    test_result = arm.generalisation.replace(D_SGD, arm.name)
    if same_rate_outcome(arm) != arm.generalisation:
        test_result = "better at the same lr"
    verdicts = {"test result": test_result, "final model": arm.flatness, "SAM twin": arm.conclusion}
    return {question: verdict.replace("unclear", "undecided") for question, verdict in verdicts.items()}


def table_of(arms: Sequence[Arm]) -> Table:
    """Return the table with a row for each measured quantity and a column for each arm."""
    rows = [[question, *(_verdicts(arm)[question] for arm in arms)] for question in _verdicts(arms[0])]
    for question in dict.fromkeys(question for arm in arms for question in arm.seeds_needed):
        rows.append([f"seeds needed in all: {question}", *(_seeds_needed(arm, question) for arm in arms)])
    rows.append(["learning rate", *(ABSENT if arm.lr is None else f"{arm.lr:g}" for arm in arms)])
    for quantity in quantities_of(arms):
        rows.append([quantity.label, *map(quantity.text, quantity.intervals)])
    if any(arm.threshold != "unknown" for arm in arms):
        rows.append(["side of the stability threshold", *(arm.threshold for arm in arms)])
    if any(arm.diverged for arm in arms):
        rows.append(["seeds that diverged", *(str(len(arm.diverged)) for arm in arms)])
    for label, names in _all_models(arms, antithetic=True).items():
        cells = [*map(_failed, arms, names)]
        if {*cells} != {ABSENT}:
            rows.append([f"seeds that failed: {label}", *cells])
    return Table("The numbers", ["", *names_of(arms)], rows, f"{_caption(arms)} {DETAILS}")


def _failed(arm: Arm, model: str) -> str:
    """Count the seeds in which a model failed to train or diverged."""
    return f"{len(arm.failed[model])} of {arm.seeds}" if model in arm.failed else ABSENT


def _seeds_needed(arm: Arm, question: str) -> str:
    if question not in arm.seeds_needed:
        return ABSENT
    if question == "generalisation" and arm.limited_by_test_set:
        return "limited by the test set"
    total = arm.seeds_needed[question]
    return f"about {total}" if total else f"over {most_feasible(arm.seeds + len(arm.diverged))}"


def models_table(arms: Sequence[Arm], width: float = math.inf) -> PaperTable:
    """Return the final models' test result and sharpness, with a row for each arm and model."""
    rows = []
    for index in range(len(arms)):
        rows += [(index, label, names[index]) for label, names in _all_models(arms).items()]
    columns: Columns = {}
    if len(arms) > 1:
        columns = {head: [cells[index] for index, _, _ in rows] for head, cells in _place_columns(arms).items()}
    columns["", "model"] = [label for _, label, _ in rows]

    def add(head: tuple[str, str], name: str, text: Callable[[Interval], str]) -> None:
        columns[head] = [text(value_of(arms[index], f"{name}_{model}")) for index, _, model in rows]

    measure, text = ("accuracy", _tenths) if any(map(by_accuracy, arms)) else ("loss", digits)
    add((measure, "test"), f"test_{measure}", text)
    add((measure, "training"), f"train_{measure}", lambda value: text(replace(value, lo=None)))
    heading = f"sharpness{scale_of(arms)}"
    add((heading, "mean"), "compared_sharpness", digits)
    add((heading, f"over {reference_label(arms)}"), "compared_ratio", hundredths)
    columns["failed", "seeds"] = [_failed(arms[index], model) for index, _, model in rows]
    if _width(_paper_table(columns, arms)) > width:
        del columns[measure, "training"]
    return _paper_table(columns, arms)


def settings_table(arms: Sequence[Arm], width: float = math.inf) -> PaperTable:
    """Return the main numbers with a row for each arm, without the last columns if they exceed this `width`."""
    own, reference = own_label(arms), reference_label(arms)
    columns = _place_columns(arms)
    least = len(columns) + 2
    columns[f"{own}'s sharpness", f"over {reference}"] = [hundredths(value_of(arm, RATIO)) for arm in arms]
    columns["SAM twin's part", "of the change"] = [percent(_share(arm)) for arm in arms]
    measure = "accuracy" if any(map(by_accuracy, arms)) else "loss"
    scores = [value_of(arm, f"{measure}_difference_vs_{reference_of(arm)}") for arm in arms]
    cells = [difference(score, measure).removesuffix(" points") if score.n else ABSENT for score in scores]
    columns[f"test {measure}", "in points" if measure == "accuracy" else "difference"] = cells

    trends = next(iter(trends_of(arms).values()), [])
    for label, name in ((own, REGULARISER), ("centralized", CENTRALIZED_REGULARISER)):
        shown = [trend for trend in trends if name == REGULARISER or trend.changes_centralized]
        means = [trend.mean(arm, name) if (trend := trend_through(arm, shown)) else MISSING for arm in arms]
        columns["regulariser of", label] = [digits(replace(mean, lo=None)) for mean in means]
    columns["gradient", "explained"] = [percent(value_of(arm, "share")) for arm in arms]

    while len(columns) > least and _width(_paper_table(columns, arms)) > width:
        columns.popitem()
    return _paper_table(columns, arms)


def _width(table: PaperTable) -> int:
    return max(map(len, lines_of_table(table)))


def lines_of_table(table: PaperTable) -> list[str]:
    """Return the heads and rows for a terminal."""
    return str(replace(table, notes=())).rstrip().replace("−", "-").splitlines()


def _place_columns(arms: Sequence[Arm]) -> Columns:
    """Return the swept settings, and the numbers that follow from them."""
    names = dict.fromkeys(name for arm in arms for name in arm.settings)
    columns = {("", name): [str(arm.settings.get(name, ABSENT)) for arm in arms] for name in names}
    if arms[0].graph_setting:
        columns["spectral", "gap"] = [f"{arm.spectral_gap:.3g}" for arm in arms]
    if len({arm.batch for arm in arms}) > 1:
        columns["total", "batch"] = [str(arm.batch) for arm in arms]
    rates = [f"{arm.lr:.3g}" for arm in arms]
    is_swept = any(all(arm.settings.get(name) == arm.lr for arm in arms) for name in names)
    if len({*rates}) > 1 and not is_swept:
        columns["learning", "rate"] = rates
    return columns


def _paper_table(columns: Columns, arms: Sequence[Arm]) -> PaperTable:
    """Return the table of the columns that have a value."""
    kept = {head: cells for head, cells in columns.items() if {*cells} != {ABSENT}} or columns
    entries = [[*map(_entry, cells)] for cells in zip(*kept.values(), strict=True)]
    return PaperTable([*kept], entries, [_caption(arms)])


def _caption(arms: Sequence[Arm]) -> str:
    return f"{CAPTION.format(name=common_name(arms), scale=scale_of(arms))} {BOTH_ERRORS}"


def _entry(text: str) -> Entry:
    """Return a cell with true minus signs, which LaTeX would otherwise set as hyphens."""
    return Entry(re.sub(r"(?<!\w)-(?=\d)", "−", text))


def with_main_table(arm: Arm) -> Arm:
    """Return an arm that displays its models and its verdicts."""
    table = models_table([arm])
    verdicts = [f"{question[0].upper()}{question[1:]}: {verdict}." for question, verdict in _verdicts(arm).items()]
    return replace(arm, _main_table=Table("", table.columns, table.rows, " ".join([*verdicts, BOTH_ERRORS])))
