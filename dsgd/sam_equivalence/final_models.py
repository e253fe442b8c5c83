"""Measure D-SGD's final model against its rivals and its twins, paired by seed and by test example."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from dsgd.sam_equivalence.failures import failed_models
from dsgd.sam_equivalence.findings import (
    CENTRALIZED_REGULARISER,
    CURVES,
    DSGD,
    FAIR_TWIN,
    REGULARISER,
    SAME_RATE,
    Arm,
    History,
    column_of,
    interval,
    of_fractions,
    of_positive,
    paired_interval,
)
from dsgd.sam_equivalence.intervals import difference_interval, error_of_test_set, ratio_of_means, training_interval
from dsgd.sam_equivalence.plan import CENTRALIZED
from dsgd.statistics import Interval

BySeed = Mapping[int, float | None]
Chance = Mapping[str, float | None]  # the `chance_limit` of "train" and of "test"
Mean = Callable[[Iterable[float | None]], Interval]

RESCALED = ("fixed", "partly fixed")
EXAMPLE_COLUMNS = {"accuracy": "test_example_accuracies", "loss": "test_example_losses"}
COURSES: dict[str, tuple[str, Mean]] = {
    "curve_accuracy": ("test_sample_accuracy", interval),
    "curve_loss": ("test_sample_loss", interval),
    "sharpness": ("sharpness", of_positive),
}
EXPLODED = 100  # a rival's test loss over the larger of D-SGD's first and last
UNSEEN = 3  # the rule of three: what no test example shows may still concern this many per test set, with 95 %


@dataclass(frozen=True)
class _Model:
    """A model's histories by seed, and its `owner` in their columns: a twin, or `DSGD` for a run's own model.

    The seeds that are `left_out` have no sharpness and no regulariser. Those of a collapsed model mean nothing.
    """

    histories: Mapping[int, History]
    owner: str = DSGD
    left_out: Collection[int] = ()

    def final(self, quantity: str) -> BySeed:
        column = column_of(quantity, self.owner)
        return {seed: history[-1].get(column) for seed, history in self.histories.items()}

    def sharpness(self, scale: str) -> BySeed:
        finals = self.final("fixed_sharpness" if scale in RESCALED else "sharpness")
        return {seed: value for seed, value in finals.items() if seed not in self.left_out}

    def least_loss(self, seed: int) -> float | None:
        """Return the lower of the final training and test loss: overfitting raises one, and noisy labels the other."""
        losses = (self.final(quantity).get(seed) for quantity in ("train_loss", "test_sample_loss"))
        return min((loss for loss in losses if loss is not None), default=None)

    def is_at_chance(self, seed: int, chance: Chance) -> bool:
        """True if neither the final training accuracy nor the test accuracy is above chance."""
        for split in ("train", "test"):
            accuracy = self.final(f"{split}_accuracy").get(seed)
            limit = chance.get(split)
            if accuracy is None or limit is None or accuracy > limit:
                return False
        return True

    def example_scores(self, measure: str, seeds: Iterable[int]) -> np.ndarray:
        """Return the accuracy or loss on each test example, (seeds, examples)."""
        column = column_of(EXAMPLE_COLUMNS[measure], self.owner)
        return np.array([self.histories[seed][-1][column] for seed in seeds], dtype=float)


def with_final_models(
    arm: Arm, histories: Mapping[int, History], rivals: Mapping[float, Mapping[int, History]], chance: Chance
) -> Arm:
    """Return the arm with the values of its final models, and with D-SGD's differences from them.

    Args:
        arm: The result of `arm_of`, with its `twin_is_centralized` and `test_examples`.
        histories: The histories of the arm's finished runs, by seed.
        rivals: Those of the centralized runs that did not diverge, by the factor on the learning rate and by seed.
        chance: The highest accuracy that counts as chance, for the splits that have one.
    """
    twin = _Model(histories, CENTRALIZED)
    by_factor = {factor: _Model(_comparable(own, histories)) for factor, own in rivals.items()}
    if arm.twin_is_centralized:
        by_factor[1.0] = twin
    factors = {f"{CENTRALIZED}_x{factor:g}": factor for factor in sorted(by_factor)}
    arm = replace(arm, rivals=factors)
    if not histories:
        return arm

    references = {name: by_factor[factor] for name, factor in factors.items()} | {FAIR_TWIN: twin}
    models = {name: _Model(histories, name) for name in (DSGD, *arm.twins[1:])} | references
    arm = replace(arm, scale=_common_scale(models.values()), failed=_failed_seeds(arm, models, chance))
    if not is_untrained(arm):  # a short trial keeps its numbers, and gets no verdict
        for name, failed in arm.failed.items():
            models[name] = replace(models[name], left_out=failed)

    for name, owner in ((REGULARISER, DSGD), (CENTRALIZED_REGULARISER, FAIR_TWIN)):
        if name in arm.values:
            kept = {seed: own[name] for seed, own in arm.by_seed.items() if seed not in models[owner].left_out}
            arm = _with_value(arm, name, kept, of_positive)
    for name, model in models.items():
        for split in ("test", "train"):
            arm = _with_value(arm, f"{split}_accuracy_{name}", model.final(f"{split}_accuracy"), of_fractions)
            arm = _with_value(arm, f"{split}_loss_{name}", model.final(f"{split}_loss"), interval)
        arm = _with_value(arm, f"sharpness_{name}", model.sharpness("trained"), of_positive)
        arm = _with_value(arm, f"compared_sharpness_{name}", model.sharpness(arm.scale), of_positive)
        if name != reference_of(arm):
            ratios = _sharpness_ratios(model, models[reference_of(arm)], arm.scale)
            arm = _with_value(arm, f"compared_ratio_{name}", ratios, of_positive)
        arm = _with_curves(arm, name, model)
    for name in (*references, arm.twins[1]):
        arm = _with_differences(arm, models[DSGD], name, models[name])

    twin = models[FAIR_TWIN]
    of_dsgd = _sharpness_ratios(models[DSGD], twin, arm.scale)
    of_sam = _sharpness_ratios(models[arm.twins[1]], twin, arm.scale)
    seeds = [seed for seed in of_dsgd if seed in of_sam]
    share = ratio_of_means([math.log(of_sam[seed]) for seed in seeds], [math.log(of_dsgd[seed]) for seed in seeds])
    return replace(arm, values=arm.values | {"compared_sharpness_share": share})


def reference_of(arm: Arm) -> str:
    """Return the name of the model with which the answer compares D-SGD at the same learning rate."""
    return SAME_RATE if SAME_RATE in arm.rivals else FAIR_TWIN


def peers_of(arm: Arm) -> tuple[str, ...]:
    """Return the names of the three models that the answer is about."""
    return DSGD, reference_of(arm), arm.twins[1]


def untrained_seeds(arm: Arm) -> set[int]:
    """Return the seeds in which all three of them failed to train."""
    return set.intersection(*({*arm.failed.get(model, ())} for model in peers_of(arm)))


def is_untrained(arm: Arm) -> bool:
    """True if they failed in every seed."""
    return untrained_seeds(arm) == {*arm.by_seed}


def _failed_seeds(arm: Arm, models: Mapping[str, _Model], chance: Chance) -> dict[str, tuple[int, ...]]:
    failed: dict[str, tuple[int, ...]] = {}
    for seed, history in models[DSGD].histories.items():
        if initial := history[0].get(column_of("test_sample_loss", DSGD)):
            losses = {name: model.least_loss(seed) for name, model in models.items()}
            at_chance = [name for name, model in models.items() if model.is_at_chance(seed, chance)]
            for name in failed_models(initial, losses, peers_of(arm), at_chance):
                failed[name] = (*failed.get(name, ()), seed)
    return failed


def ratio_change(first: Arm, last: Arm, name: str = f"compared_ratio_{DSGD}") -> Interval:
    """Return the factor by which a value, by default D-SGD's sharpness ratio, grows between arms, paired by seed."""
    factors = []
    for seed, values in first.by_seed.items():
        before = values.get(name)
        after = last.by_seed.get(seed, {}).get(name)
        if before and after:
            factors.append(after / before)
    return of_positive(factors)


def _comparable(rival: Mapping[int, History], dsgd: Mapping[int, History]) -> dict[int, History]:
    """Return a rival's histories of D-SGD's seeds. One whose loss has exploded has diverged too, although finite."""
    column = column_of("test_loss", DSGD)
    histories = {}
    for seed, own in dsgd.items():
        loss = rival[seed][-1][column] if seed in rival else None
        initial = own[0].get(column_of("test_sample_loss", DSGD))
        usual = max(abs(initial or 0.0), abs(own[-1][column] or 0.0))
        if loss is not None and loss <= EXPLODED * usual:
            histories[seed] = rival[seed]
    return histories


def _common_scale(models: Iterable[_Model]) -> str:
    """Return the scale at which all these models have a sharpness."""
    scales = {history[-1]["edge_scale"] for model in models for history in model.histories.values()}
    return scales.pop() if len(scales) == 1 else "trained"


def _with_value(arm: Arm, name: str, numbers: BySeed, mean: Mean) -> Arm:
    by_seed = {seed: values | {name: numbers.get(seed)} for seed, values in arm.by_seed.items()}
    return replace(arm, values=arm.values | {name: mean(numbers.values())}, by_seed=by_seed)


def _with_differences(arm: Arm, dsgd: _Model, name: str, other: _Model) -> Arm:
    for measure in CURVES:
        in_training = _differences(dsgd, other, f"train_{measure}")
        arm = _with_value(arm, f"train_{measure}_difference_vs_{name}", in_training, training_interval)

        in_test = _differences(dsgd, other, f"test_{measure}")
        mean: Mean = paired_interval
        if other.owner not in (DSGD, CENTRALIZED):  # its scores on single examples are not recorded
            mean = training_interval
        elif in_test:
            by_example = dsgd.example_scores(measure, in_test) - other.example_scores(measure, in_test)
            unseen = UNSEEN / arm.test_examples if measure == "accuracy" else 0.0
            mean = partial(difference_interval, error=error_of_test_set(by_example, arm.test_examples), unseen=unseen)
        arm = _with_value(arm, f"{measure}_difference_vs_{name}", in_test, mean)
    return _with_value(arm, f"sharpness_ratio_vs_{name}", _sharpness_ratios(dsgd, other, arm.scale), of_positive)


def _differences(model: _Model, other: _Model, quantity: str) -> BySeed:
    others = other.final(quantity)
    differences = {}
    for seed, own in model.final(quantity).items():
        if own is not None and (theirs := others.get(seed)) is not None:
            differences[seed] = own - theirs
    return differences


def _sharpness_ratios(model: _Model, other: _Model, scale: str) -> dict[int, float]:
    others = other.sharpness(scale)
    ratios = {}
    for seed, own in model.sharpness(scale).items():
        theirs = others.get(seed)
        if own and theirs and min(own, theirs) > 0:
            ratios[seed] = own / theirs
    return ratios


def _with_curves(arm: Arm, name: str, model: _Model) -> Arm:
    course = dict(arm.course)
    by_seed = {seed: dict(curves) for seed, curves in arm.course_by_seed.items()}
    for prefix, (quantity, mean) in COURSES.items():
        column = column_of(quantity, model.owner)
        curve = f"{prefix}_{name}"
        by_step: dict[int, list[float]] = {}
        for seed, history in model.histories.items():
            if quantity == "sharpness" and seed in model.left_out:
                continue
            for row in history:
                if row.get(column) is not None:
                    by_seed[seed].setdefault(curve, {})[row["step"]] = row[column]
                    by_step.setdefault(row["step"], []).append(row[column])
        if by_step:
            course[curve] = {step: mean(values) for step, values in by_step.items()}
    return replace(arm, course=course, course_by_seed=by_seed)
