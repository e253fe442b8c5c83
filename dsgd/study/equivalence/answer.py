"""Put the findings into two sentences and one table."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from dsgd.reports.pages import Table
from dsgd.statistics import Interval
from dsgd.study.equivalence.findings import DSGD, MISSING, MOST, SOME, Arm, changes_explained, excludes
from dsgd.study.equivalence.plan import CENTRALIZED, SAM, Rate

QUESTION = "Does average-direction SAM explain how this run of D-SGD differs from centralized training?"
MODELS = {DSGD: "D-SGD", CENTRALIZED: "centralized twin", SAM: "SAM twin"}
DIFFERENCE = "the difference between D-SGD's mean gradient and SGD's"
CAPTION = (
    "The twins are single models that see the replicas' mini-batches. The SAM twin takes its gradients at random "
    "points with the replicas' covariance. Sharpness is the Hessian's largest eigenvalue, and the regulariser is the "
    "rise of the loss that the spread causes. Values without a step are those at the end. Brackets are 95 % intervals "
    "over seeds."
)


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
        return "not known"
    if found.lo is None or found.hi is None or found.lo == found.hi:
        return f"{text(found.estimate)}{unit}"
    return f"{text(found.estimate)}{unit} [{text(found.lo)}, {text(found.hi)}]"


def answer_of(arms: Sequence[Arm], power: Interval | None, rate: Rate) -> str:
    """Return the answer in two sentences."""
    measured = [arm for arm in arms if arm.verdict not in ("diverged", "no spread")]
    if not measured and (ended := [arm for arm in arms if arm.verdict == "diverged"]):
        return f"No answer: the runs diverged ({ended[0].diverged[0]}). Lower the learning rate."
    if not measured:
        return (
            "There is nothing to explain: the replicas were equal at every measurement. "
            "Take a graph or an algorithm that leaves them apart."
        )
    if power is None:
        return f"{_of_gradient(arms[0])} {_of_training(arms[0])}"
    return f"{_of_batches(measured)} {_of_power(power, rate)}"


def _of_gradient(arm: Arm) -> str:
    share = arm.values["share"]
    opening = "One seed cannot decide" if arm.seeds == 1 else arm.verdict.capitalize()
    if share.estimate is None:
        return f"{opening}: {DIFFERENCE} is below what the probe can resolve."
    if share.estimate <= 0:
        return f"{opening}: average-direction SAM explains nothing of {DIFFERENCE} (its share is {percent(share)})."
    return f"{opening}: average-direction SAM explains {percent(share)} of {DIFFERENCE}."


def _of_training(arm: Arm) -> str:
    """Say how sharp D-SGD ends, and what of its training the SAM twin repeats."""
    values, twin = arm.values, "a twin that trains by SAM"
    path, explained = values["path_share"], changes_explained(values)
    sam = hundredths(values[f"sharpness_ratio_{SAM}"])
    sharp = f"D-SGD ends {hundredths(values[f'sharpness_ratio_{DSGD}'])} times as sharp as centralized training"
    if arm.seeds == 1:
        return f"{sharp}, and {twin} {sam} times."
    if explained.get("sharpness", 0.0) >= SOME:
        loss = " but less clearly that of the loss" if explained.get("train_loss", 1.0) < MOST else ""
        return f"{sharp}, and {twin} {sam} times: it repeats {_much(explained['sharpness'])} of this change{loss}."
    other = ""
    if explained.get("train_loss", 0.0) >= SOME:
        other = f"repeats {_much(explained['train_loss'])} of D-SGD's change of the training loss"
    elif (path.lo or 0.0) >= SOME:
        other = f"explains {percent(path)} of the distance between the two"
    if "sharpness" not in explained:
        return (
            f"{sharp}, which is no clear change, and {twin} {other or 'shows no clear share of any other difference'}."
        )
    if other:
        return f"{sharp}; {twin} {other}, but not clearly this, with {sam}."
    return f"{sharp}, but these seeds do not show that {twin} does the same: it has {sam}."


def _much(least: float) -> str:
    return "most" if least >= MOST else "a part"


def _of_batches(arms: Sequence[Arm]) -> str:
    verdicts = {arm.verdict for arm in arms}
    opening = arms[0].verdict.capitalize() if len(verdicts) == 1 else "It depends on the batch"
    if max(arm.seeds for arm in arms) == 1:
        opening = "One seed cannot decide"
    first, last = (percent(arm.values["share"]) for arm in (arms[0], arms[-1]))
    further = f", and {last} at {arms[-1].batch}" if len(arms) > 1 else ""
    return f"{opening}: average-direction SAM explains {first} of {DIFFERENCE} at a batch of {arms[0].batch}{further}."


def _of_power(power: Interval, rate: Rate) -> str:
    opening = "At a fixed learning rate" if rate == "fixed" else "With a learning rate that grows with the batch"
    if power.estimate is None:
        return "The regulariser has no power in the batch, since no seed has a positive one at every batch."
    trend = "shows no clear change"
    if excludes(power, 0.0):
        trend = "falls" if power.estimate < 0 else "grows"
    return f"{opening}, SAM's regulariser {trend} as the batch grows: its power in the batch is {hundredths(power)}."


def table_of(arms: Sequence[Arm], power: Interval | None, twins: Sequence[str], steps: Sequence[int]) -> Table:
    """Return a row for each quantity, and a column for each batch."""
    rows = [["answer", *(arm.verdict for arm in arms)]]
    for step in steps:
        shares = (arm.course.get("share", {}).get(step, MISSING) for arm in arms)
        rows.append([f"share of the gradient explained, step {step}", *map(percent, shares)])
    for label, name, text in _quantities(arms, twins, steps):
        rows.append([label, *(text(arm.values.get(name, MISSING)) for arm in arms)])
    if power is not None:
        rows.append(["power of the regulariser in the batch", hundredths(power), *[""] * (len(arms) - 1)])
    if any(arm.diverged for arm in arms):
        rows.append(["seeds that diverged", *(str(len(arm.diverged)) for arm in arms)])
    return Table("The numbers", ["", *(f"batch {arm.batch}" for arm in arms)], rows, CAPTION)


def _quantities(
    arms: Sequence[Arm], twins: Sequence[str], steps: Sequence[int]
) -> Iterator[tuple[str, str, Callable[[Interval], str]]]:
    """Yield label, name and format of each row."""

    def known(name: str) -> bool:
        return any(arm.values.get(name, MISSING).n for arm in arms)

    models = {model: label_of(model) for model in (DSGD, *twins)}
    yield "share of the gradient explained, in all", "share", percent
    yield from ((f"sharpness: {label}", f"sharpness_{model}", digits) for model, label in models.items())
    certain = {name for arm in arms if arm.values for name in changes_explained(arm.values)}
    if "sharpness" in certain:
        yield "share of the change of sharpness explained", "sharpness_share", percent
    yield from ((f"training loss: {label}", f"train_loss_{model}", digits) for model, label in models.items())
    if "train_loss" in certain:
        yield "share of the change of loss explained", "train_loss_share", percent
    if known(f"test_accuracy_{DSGD}"):
        tenths = partial(percent, decimals=1)
        yield from ((f"test accuracy: {label}", f"test_accuracy_{model}", tenths) for model, label in models.items())
    else:
        yield from ((f"test loss: {label}", f"test_loss_{model}", digits) for model, label in models.items())
    yield from ((f"distance of D-SGD from the {models[twin]}", f"distance_{twin}", digits) for twin in twins)
    yield "share of the distance explained", "path_share", percent
    yield "regulariser, mean over the training", "regulariser", digits
    middle = min(steps, key=lambda step: abs(2 * step - steps[-1]))
    yield f"lr times D-SGD's sharpness, step {middle}", "lr_sharpness", digits
    yield "its edge of stability", "lr_edge", digits
    if any("order_residual" in arm.values for arm in arms):
        yield "order of SAM's correction (theory: 2)", "order_correction", hundredths
        yield "order of what SAM leaves (theory: 3)", "order_residual", hundredths


def label_of(model: str) -> str:
    """Return the name of D-SGD or a twin in tables and figures."""
    return MODELS.get(model, f"twin {model}")
