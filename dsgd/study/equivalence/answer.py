"""Put the findings into two sentences and one table."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from dsgd.reports.pages import Table
from dsgd.statistics import Interval
from dsgd.study.equivalence.findings import DSGD, MISSING, MOST, SOME, Arm, change_of, excludes
from dsgd.study.equivalence.plan import CENTRALIZED, Rate

QUESTION = "Does average-direction SAM explain how this run of D-SGD differs from centralized training?"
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
        return f"{opening}: {DIFFERENCE} is too small to measure."
    if share.estimate <= 0:
        return f"{opening}: average-direction SAM explains nothing of {DIFFERENCE} (its share is {percent(share)})."
    return f"{opening}: average-direction SAM explains {percent(share)} of {DIFFERENCE}."


def _of_training(arm: Arm) -> str:
    """Say how sharp D-SGD ends, and what of its training the SAM twin repeats."""
    values, twin = arm.values, "a twin that trains by SAM"
    own, sam = (values[f"sharpness_ratio_{model}"] for model in (DSGD, arm.twins[1]))
    if own.estimate is None or sam.estimate is None:
        return "The sharpness cannot be compared, since a model ends without a positive one."
    path, least = values["path_share"], values["sharpness_share"].lo or 0.0
    sharp = f"D-SGD ends {hundredths(own)} times as sharp as centralized training"
    both = f"{sharp}, and {twin} {hundredths(sam)} times"
    distance = f"explains {percent(path)} of the distance between the two" if (path.lo or 0.0) >= SOME else ""
    if arm.seeds == 1:
        return f"{both}."
    if not change_of(own):
        return f"{sharp}, which is no clear change, and {twin} {distance or 'does not clearly follow its path'}."
    if least >= SOME:
        return f"{both}: it repeats {'most' if least >= MOST else 'a part'} of this change."
    failing = "does the opposite" if change_of(sam) == -change_of(own) else "does not clearly repeat this change"
    return f"{both}: it {failing}{f', but {distance}' if distance else ''}."


def _of_batches(arms: Sequence[Arm]) -> str:
    batches = {one.verdict: [str(arm.batch) for arm in arms if arm.verdict == one.verdict] for one in arms}
    each = ", ".join(f"{verdict} at {' and '.join(totals)}" for verdict, totals in batches.items())
    opening = (arms[0].verdict if len(batches) == 1 else each.replace(" at ", " at a batch of ", 1)).capitalize()
    if max(arm.seeds for arm in arms) == 1:
        opening = "One seed cannot decide"
    first, last = (percent(arm.values["share"]) for arm in (arms[0], arms[-1]))
    where = f"at a total batch of {arms[0].batch}" + (f", and {last} at {arms[-1].batch}" if len(arms) > 1 else "")
    return f"{opening}: average-direction SAM explains {first} of {DIFFERENCE} {where}."


def _of_power(power: Interval, rate: Rate) -> str:
    opening = "At a fixed learning rate" if rate == "fixed" else "With a learning rate that grows with the batch"
    if power.estimate is None:
        return "The regulariser has no power in the batch, since no seed has a positive one at every batch."
    trend = "shows no clear change"
    if excludes(power, 0.0):
        trend = "falls" if power.estimate < 0 else "grows"
    scaling = f"it goes as the batch to the power {hundredths(power)}"
    return f"{opening}, the regulariser that SAM adds to the loss {trend} as the batch grows: {scaling}."


def table_of(arms: Sequence[Arm], power: Interval | None, twins: Sequence[str], steps: Sequence[int]) -> Table:
    """Return a row for each quantity, and a column for each batch."""
    rows = [["answer", *(arm.verdict for arm in arms)]]
    for step in steps:
        shares = (arm.course.get("share", {}).get(step, MISSING) for arm in arms)
        rows.append([f"difference in gradient explained, step {step}", *map(percent, shares)])
    for label, name, text in _quantities(arms, twins, steps):
        rows.append([label, *(text(arm.values.get(name, MISSING)) for arm in arms)])
    if power is not None:
        rows.append(["power of the regulariser in the batch", hundredths(power), *[""] * (len(arms) - 1)])
    if any(arm.diverged for arm in arms):
        rows.append(["seeds that diverged", *(str(len(arm.diverged)) for arm in arms)])
    return Table("The numbers", ["", *(f"total batch {arm.batch}" for arm in arms)], rows, CAPTION)


def _quantities(
    arms: Sequence[Arm], twins: Sequence[str], steps: Sequence[int]
) -> Iterator[tuple[str, str, Callable[[Interval], str]]]:
    """Yield label, name and format of each row."""

    def known(name: str) -> bool:
        return any(arm.values.get(name, MISSING).n for arm in arms)

    models = labels_of(twins)
    yield "difference in gradient explained, in all", "share", percent
    yield from ((f"sharpness: {label}", f"sharpness_{model}", digits) for model, label in models.items())
    if any(change_of(arm.values.get(f"sharpness_ratio_{DSGD}", MISSING)) for arm in arms):
        yield "change of sharpness explained", "sharpness_share", percent
    yield from ((f"training loss: {label}", f"train_loss_{model}", digits) for model, label in models.items())
    if known(f"test_accuracy_{DSGD}"):
        tenths = partial(percent, decimals=1)
        yield from ((f"test accuracy: {label}", f"test_accuracy_{model}", tenths) for model, label in models.items())
    else:
        yield from ((f"test loss: {label}", f"test_loss_{model}", digits) for model, label in models.items())
    yield from ((f"distance of D-SGD from the {models[twin]}", f"distance_{twin}", digits) for twin in twins)
    yield "distance explained", "path_share", percent
    yield "regulariser, mean over the training", "regulariser", digits
    middle = min(steps, key=lambda step: abs(2 * step - steps[-1]))
    yield f"lr times D-SGD's sharpness, step {middle}", "lr_sharpness", digits
    yield "the largest that is stable (the edge)", "lr_edge", digits
    if any("order_residual" in arm.values for arm in arms):
        yield "order of SAM's correction (theory: 2)", "order_correction", hundredths
        yield "order of what SAM leaves (theory: 3)", "order_residual", hundredths


def labels_of(twins: Sequence[str]) -> dict[str, str]:
    """Return the labels of D-SGD and of the twins in tables and figures, by their names."""
    ours = {DSGD: "D-SGD", CENTRALIZED: "centralized twin", twins[1]: "SAM twin"}
    return ours | {name: f"twin {name}" for name in twins[2:]}
