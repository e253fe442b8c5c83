"""Turn the measurements of the runs into estimates with intervals over seeds."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import Any

from dsgd._pickles import restore_fields
from dsgd.analysis.histories import mean
from dsgd.reports.pages import Table
from dsgd.reports.paper_table import PaperTable
from dsgd.sam_equivalence.plan import ANTITHETIC, CENTRALIZED, Total, halfway
from dsgd.statistics import Interval, mean_over_seeds
from dsgd.training.results.result import INTERNAL

Row = Mapping[str, Any]
History = Sequence[Row]
RowsByStep = Mapping[int, Sequence[Row]]  # the rows of one step, one for each seed

MISSING = Interval(None, None, None, 0)
LEAST_CHANGE = 1.01  # a smaller factor between two models' sharpness counts as none, however narrow its interval
DSGD = "dsgd"  # stands for the mean of the replicas, beside the names of the twins
FAIR_TWIN = "fair_twin"  # the twin `centralized`, in the names of values
SAME_RATE = "centralized_x1"  # the rival with D-SGD's learning rate
REGULARISER = "regulariser"
CENTRALIZED_REGULARISER, CENTRALIZED_POWER = f"regulariser_{CENTRALIZED}", f"power_{CENTRALIZED}"
D_SGD = "D-SGD"  # the name of the replicas' algorithm in a sentence, unless it has another
NOTHING = "nothing to explain"
DIVISORS = (1, 2, 4, 16)  # of the deviations, in the columns `explained_shrunk_*`
CURVES = ("accuracy", "loss")  # on a sample of the test set, in `Arm.course` as `curve_NAME_MODEL`
SHARPNESS_COLUMNS = {"sharpness": "edge_lambda_max", "fixed_sharpness": "edge_fixed_lambda_max"}
TRAINING_COLUMN = "edge_training_lambda_max"  # the sharpness of the training loss
THRESHOLD_COLUMN = "edge_training_predicted"  # its stability threshold
VARIANCE_COLUMN = f"{CENTRALIZED}_gradient_variance"
NEXT = ("arm.values", "arm.by_seed")
TERMS = {"sam_term": "correction", "heterogeneity_term": "heterogeneity", "remainder_term": "remainder"}


@dataclass(frozen=True)
class Arm:
    """The results of `dsgd.equivalence` for one setting and total batch size.

    docs/reference/equivalence.md lists the names of all values, and the rules behind the verdicts.

    Attributes:
        settings: The values of the swept settings.
        batch: The total batch size, or "full".
        lr: The largest learning rate of the schedule.
        generalisation: D-SGD's test result against centralized training: "better" (at all centralized learning rates),
            "worse" or "equal" (at the same learning rate), "unclear", "centralized failed", "D-SGD failed",
            "both failed" or "diverged". A worse result may come from slower fitting, which the training accuracy shows.
        flatness: D-SGD's final model against centralized training's at the same learning rate: "flatter", "sharper",
            "equal", "unclear" or "unknown".
        values: The quantities by name, such as `share` (the fraction explained) and `compared_sharpness_dsgd`. Each has
            an `estimate`, the 95 % confidence limits `lo` and `hi`, and the number of seeds `n`. In these names,
            `centralized_x1` is centralized training, and `fair_twin` is the fair twin. The answer's
            sharpness ratio is `sharpness_ratio_vs_centralized_x1`.
        course: Like `values`, by name and step, for the quantities that are evaluated during training.
        by_seed: The numbers behind `values`, by seed and name.
        course_by_seed: The numbers behind `course`, by seed, name and step.
        missing: The reason why `share` or `sharpness` has no value, by these names.
        conclusion: The SAM twin's change in sharpness against D-SGD's: "matches", "overshoots", "falls short",
            "differs", "unclear", "failed", "no difference", "nothing to explain" or "diverged".
        threshold: D-SGD's sharpness relative to its stability threshold, at the evaluation nearest to halfway: "below",
            "at", "above", "unclear" or "unknown".
        scale: The scale of the weights at which the sharpness is compared. With "fixed", the weights before each
            normalization layer are rescaled to rows of root-mean-square length 1, which changes no prediction. With
            "partly fixed" only some of these layers are rescaled, and with "trained" none. "plain" is for a model
            without normalization.
        seeds_needed: For each undecided question ("generalisation", "flatness", "SAM"), the estimated total number of
            seeds that would decide it; None if no feasible number would. Below five seeds the estimate is rough.
        limited_by_test_set: True if the test result is undecided, and would probably stay so with any number of seeds.
        test_examples: The size of the test set that the confidence intervals of differences cover.
        twins: The names of the twins: the fair twin (`centralized`), the SAM twin (usually `rotated`), the run's
            `twins`, and the others that dsgd adds.
        rivals: The factor on the learning rate of each centralized model, by its name in `values`.
        compared_with: The answer's name for the model at D-SGD's learning rate, such as "centralized AdamW". It is
            "the fair twin" if no centralized model was trained, and the fair twin is not known to equal one.
        diverged: A sentence for each seed that diverged. These seeds are excluded.
        failed: The seeds in which a model failed to train, by its name in `values`.
        name: The answer's name for the replicas' algorithm: "D-SGD", or that of another algorithm.
        spectral_gap: The graph's spectral gap in a sweep over graphs; else None.

    >>> import dsgd
    >>> run = dsgd.Run(topology="ring", n=4, lr=0.5, batch_size=8, steps=4)
    >>> found = dsgd.equivalence(run, seeds=2, lr_factors=[], points=1, examples=32, progress=False)
    >>> arm = found.arms[32]  # the total batch size
    >>> explained = arm.values["share"]
    >>> explained.lo <= explained.estimate <= explained.hi
    True
    """

    batch: Total
    values: dict[str, Interval]
    course: dict[str, dict[int, Interval]]
    twins: tuple[str, ...]
    diverged: tuple[str, ...] = ()
    conclusion: str = ""
    threshold: str = "unknown"
    missing: dict[str, str] = field(default_factory=dict)
    settings: dict[str, Any] = field(default_factory=dict)
    lr: float | None = None
    by_seed: dict[int, dict[str, float | None]] = field(default_factory=dict)
    course_by_seed: dict[int, dict[str, dict[int, float | None]]] = field(default_factory=dict)
    generalisation: str = "unclear"
    flatness: str = "unknown"
    seeds_needed: dict[str, int | None] = field(default_factory=dict)
    rivals: dict[str, float] = field(default_factory=dict)
    compared_with: str = "centralized SGD"
    twin_is_centralized: bool = True
    """The step is linear in the gradients, so the fair twin is the rival at the factor 1."""
    scale: str = "plain"
    test_examples: int = 0
    limited_by_test_set: bool = False
    diverged_twins: tuple[str, ...] = ()
    """The twins that diverged in some seed, and `DSGD` if the replicas did."""
    failed: dict[str, tuple[int, ...]] = field(default_factory=dict, kw_only=True)
    name: str = field(default=D_SGD, kw_only=True)
    spectral_gap: float | None = field(default=None, kw_only=True)
    graph_setting: str = field(default="", kw_only=True)
    """The swept setting that changes the spectral gap."""
    is_plain_sgd: bool = field(default=True, kw_only=True)
    """The run takes the steps that the paper's claim on batch size is about."""
    by_loss: bool = field(default=False, kw_only=True)
    """The test result is judged by the loss even if there is an accuracy, as in next-token prediction."""
    _main_table: Table | None = field(default=None, compare=False, repr=False, metadata=INTERNAL)

    __setstate__ = restore_fields

    @property
    def seeds(self) -> int:
        """Return the number of seeds that did not diverge."""
        return self.values.get(f"train_loss_{DSGD}", MISSING).n

    def __repr__(self) -> str:
        return self._overview()._text(calls=NEXT)

    def _repr_html_(self) -> str:
        return self._overview()._html(calls=NEXT)

    def _overview(self) -> PaperTable:
        """Return the main numbers and the verdicts."""
        verdicts = [["test result", self.generalisation], ["sharpness", self.flatness]]
        return (self._main_table or Table("", ["", f"total batch {self.batch}"], verdicts))._displayed()


def arm_of(
    batch: Total,
    histories: Mapping[int, History],
    twins: Sequence[str],
    diverged: Sequence[str] = (),
    pool: int = 0,
    points: int = 1,
) -> Arm:
    """Return the measurements that were taken during one batch's finished runs.

    `final_models.with_final_models` adds the final models, and `comparison.compared` the verdicts that follow.

    Args:
        batch: The total batch size.
        histories: The histories by seed.
        twins: The names of the twins.
        diverged: A sentence for each other seed.
        pool: The number of examples from which the total batch is drawn without replacement; 0 for other sampling.
        points: The number of a run's comparisons of the gradients. One of equal replicas has left no columns.
    """
    if not histories:
        return Arm(batch, {}, {}, tuple(twins), tuple(diverged), "diverged")
    by_seed, course_by_seed = {}, {}
    for seed, history in histories.items():
        own_values, own_course = _estimates([history], twins, batch, pool, points)
        by_seed[seed] = {name: one.estimate for name, one in own_values.items()}
        course_by_seed[seed] = {
            name: {step: one.estimate for step, one in curve.items()} for name, curve in own_course.items()
        }

    values, course = _estimates([*histories.values()], twins, batch, pool, points)
    compared = [row for history in histories.values() for row in history if "explained_drift" in row]
    reasons = [history[-1]["edge_missing"] for history in histories.values() if history[-1].get("edge_missing")]
    missing = {"sharpness": reasons[0]} if reasons else {}
    if compared and not values["share"].n:
        missing["share"] = min({row["explained_unresolved"] for row in compared} - {"zero"}, default="zero")
    has_equal_replicas = points > 0 and not compared
    conclusion = NOTHING if has_equal_replicas or missing.get("share") == "zero" else ""
    side = side_of(values["threshold_ratio"])
    arm = Arm(batch, values, course, tuple(twins), tuple(diverged), conclusion, side, missing)
    return replace(arm, by_seed=by_seed, course_by_seed=course_by_seed)


def _estimates(
    histories: Sequence[History], twins: Sequence[str], batch: Total, pool: int, points: int
) -> tuple[dict[str, Interval], dict[str, dict[int, Interval]]]:
    """Return an arm's `values` and `course`."""
    # Some steps have only a point of the curves.
    logged: RowsByStep = {rows[0]["step"]: rows for rows in zip(*histories, strict=True)}
    evaluated = {step: rows for step, rows in logged.items() if "edge_predicted" in rows[0]}
    compared = {step: rows for step, rows in logged.items() if step and "explained_drift" in _columns([rows])}
    middle = evaluated[halfway([step for step in evaluated if step], max(evaluated))]
    ends = evaluated[max(evaluated)]
    columns = _columns(histories)

    course = _course_of_theory(evaluated, compared)
    values = {
        "share": _at_most_one(interval(_over_training(history, "share") for history in histories)),
        REGULARISER: of_positive(_regulariser(history, points) for history in histories),
        **_of_middle(middle),
    }
    for twin in twins:
        name = FAIR_TWIN if twin == CENTRALIZED else twin  # "centralized" is kept for centralized training
        values[f"distance_{name}"] = of_positive(row[f"{twin}_distance"] for row in ends)
    for name in CURVES:
        values[f"{name}_difference"] = paired_interval(_difference(row, f"test_{name}") for row in ends)
    if VARIANCE_COLUMN in columns and pool and isinstance(batch, int):
        regularisers = (_centralized_regulariser(history, batch, pool) for history in histories)
        values[CENTRALIZED_REGULARISER] = of_positive(regularisers)
    if "equivalence_slope_residual" in columns:
        values |= _scaling_exponents(histories)
    if ANTITHETIC in twins:
        values["antithetic_path_share"] = _path_share(ends)
    for rows in compared.values():
        if "explained_shrunk_1" in _columns([rows]):
            values |= {f"shrunk_{by}": _share_at(rows, f"shrunk_{by}") for by in DIVISORS}
    if "explained_heterogeneity" in columns:
        course |= _course_of_terms(compared)
        values |= _of_terms(histories)
    return values, course


def _course_of_theory(evaluated: RowsByStep, compared: RowsByStep) -> dict[str, dict[int, Interval]]:
    """Return the fraction explained, the regulariser, the stability thresholds and the training sharpness, by step."""
    names = ("share", "regulariser", "threshold", "training_sharpness")
    course: dict[str, dict[int, Interval]] = {name: {} for name in names}
    for step, rows in compared.items():
        course["share"][step] = _share_at(rows)
        course["regulariser"][step] = of_positive(row.get("explained_regulariser") for row in rows)
    for step, rows in evaluated.items():
        course["threshold"][step] = interval(row[THRESHOLD_COLUMN] for row in rows)
        course["training_sharpness"][step] = of_positive(row.get(TRAINING_COLUMN) for row in rows)
    return course


def _course_of_terms(compared: RowsByStep) -> dict[str, dict[int, Interval]]:
    """Return the lengths of the gradient difference's terms and the fraction explained on the common loss, by step."""
    course: dict[str, dict[int, Interval]] = {}
    for name, column in TERMS.items():
        course[name] = {}
        for step, rows in compared.items():
            course[name][step] = of_positive(_length([row], column) for row in rows)
    course["common_share"] = {step: _share_at(rows, "common_share") for step, rows in compared.items()}
    return course


def _of_middle(rows: Sequence[Row]) -> dict[str, Interval]:
    """Return the sharpness, the stability thresholds and the consensus distance in the middle of the training."""
    return {
        "lr_sharpness": of_positive(_product(row["lr"], row["edge_lambda_max"]) for row in rows),
        "lr_edge": of_positive(_product(row["lr"], row["edge_predicted"]) for row in rows),
        "lr_training_sharpness": of_positive(_product(row["lr"], row.get(TRAINING_COLUMN)) for row in rows),
        "lr_threshold": of_positive(_product(row["lr"], row[THRESHOLD_COLUMN]) for row in rows),
        "threshold_ratio": of_positive(_ratio(row.get(TRAINING_COLUMN), row[THRESHOLD_COLUMN]) for row in rows),
        "consensus_distance": of_positive(row["consensus_distance"] for row in rows),
    }


def _scaling_exponents(histories: Sequence[History]) -> dict[str, Interval]:
    """Return the orders of the correction and of the residual, from each run's mean slope."""
    values = {}
    for order in ("correction", "residual"):
        slopes = []
        for history in histories:
            slopes.append(mean(row.get(f"equivalence_slope_{order}") for row in history))
        values[f"order_{order}"] = interval(slopes)
    return values


def _of_terms(histories: Sequence[History]) -> dict[str, Interval]:
    """Return the lengths of the gradient difference's terms, the cosine, and the common loss's fraction explained."""
    values = {}
    for name, column in TERMS.items():
        lengths = of_positive(_length(history, column) for history in histories)
        values[name] = _mapped(lengths, lambda value: max(0.0, value))  # a sampled length can be 0
    cosine = interval(_over_training(history, "cosine") for history in histories)
    values["cosine"] = _mapped(cosine, lambda value: min(1.0, max(-1.0, value)))
    common = interval(_over_training(history, "common_share", "common_drift") for history in histories)
    values["common_share"] = _at_most_one(common)
    return values


def middle_in_words(arms: Sequence[Arm]) -> str:
    """Say when the sharpness nearest to the middle of the training was measured."""
    middles = set()
    for arm in arms:
        if steps := [step for step in arm.course.get("threshold", ()) if step]:
            middles.add((halfway(steps, steps[-1]), steps[-1]))
    if all(0.4 <= step / last <= 0.6 for step, last in middles):
        return "halfway"
    if all(step == last for step, last in middles):
        return "at the end"
    return f"at step {' or '.join(map(str, sorted({step for step, _ in middles})))}"


def value_of(arm: Arm, name: str) -> Interval:
    """Return a value of an arm, or the empty interval if the arm has none of that name."""
    return arm.values.get(name, MISSING)


def seed_values(arm: Arm, name: str) -> list[float | None]:
    """Return each seed's number behind a value of an arm."""
    return [values.get(name) for values in arm.by_seed.values()]


def side_of(ratio: Interval) -> str:
    """Place a sharpness by its ratio to the stability threshold. A run at the threshold oscillates around it."""
    # A sharpness of 0 is no sign of stability: too large a learning rate can saturate every unit.
    if ratio.lo is None or ratio.hi is None or ratio.lo <= 0:
        return "unclear" if ratio.n else "unknown"
    if excludes(ratio, 1.0) and not 0.9 <= (ratio.estimate or 0.0) <= 1.1:
        return "below" if ratio.hi < 1 else "above"
    return "at" if ratio.lo > 2 / 3 and ratio.hi < 3 / 2 else "unclear"


def change_of(ratio: Interval) -> int:
    """Return 1 for a ratio that is clearly above 1, -1 for one clearly below, else 0."""
    if ratio.lo is None or ratio.hi is None:
        return 0
    return (ratio.lo > LEAST_CHANGE) - (ratio.hi < 1 / LEAST_CHANGE)


def excludes(found: Interval, value: float) -> bool:
    """True if there is an interval, and the value lies outside it."""
    return found.lo is not None and found.hi is not None and not found.lo <= value <= found.hi


def _regulariser(history: History, points: int) -> float | None:
    """Return the mean of E L(w + e) - L(w) over the points of a run. It is 0 where the replicas are equal."""
    rises = [row["explained_regulariser"] for row in history if row.get("explained_regulariser") is not None]
    return sum(rises) / max(points, len(rises)) if rises else None


def _centralized_regulariser(history: History, batch: int, pool: int) -> float | None:
    """Return the mean of (N - B) / (N - 1) lr / (4 B) tr Cov over the same points (Smith et al. 2021)."""
    without_replacement = max(0, pool - batch) / max(1, pool - 1)
    rows = [row for row in history if row["step"] and row.get(VARIANCE_COLUMN) is not None]
    return mean(without_replacement * row["lr"] / (4 * batch) * row[VARIANCE_COLUMN] for row in rows)


def interval(values: Iterable[float | None]) -> Interval:
    """Return the mean of the values that are there, with its interval."""
    return mean_over_seeds(values, "study").interval


def paired_interval(differences: Iterable[float | None]) -> Interval:
    """Return the mean with Student's interval. The bootstrap's would claim a difference too often at 20 seeds."""
    return mean_over_seeds(differences, "ci").interval


def of_positive(values: Iterable[float | None]) -> Interval:
    """Return the geometric mean, whose interval stays above 0; the plain mean if a value is not positive."""
    there = [value for value in values if value is not None]
    least = min(there, default=0.0)
    if least < 0:
        return interval(there)
    if least == 0:
        return _mapped(interval(there), lambda value: max(0.0, value))
    # Two seeds give limits of 13 standard errors, which may be beyond a float.
    return _mapped(interval(map(math.log, there)), lambda value: math.exp(min(value, 700.0)))


def of_fractions(values: Iterable[float | None]) -> Interval:
    """Return the mean of fractions, with an interval that stays between 0 and 1."""
    return _mapped(interval(values), lambda value: min(1.0, max(0.0, value)))


def _share_at(rows: Sequence[Row], name: str = "share") -> Interval:
    """Return the share at one point; for a single seed with the interval of its draws, if the probe has sampled."""
    found = interval(row.get(f"explained_{name}") for row in rows)
    if len(rows) == 1 and found.n:
        found = replace(found, lo=rows[0].get(f"explained_{name}_lo"), hi=rows[0].get(f"explained_{name}_hi"))
    return _at_most_one(found)


def _over_training(history: History, name: str, by: str = "drift") -> float | None:
    """Weigh the points by |G_D - g|: where a falling rate has closed the spread, a share near 1 says little."""
    column, weight = f"explained_{name}", f"explained_{by}"
    rows = [row for row in history if row.get(column) is not None and row.get(weight)]
    return fmean([row[column] for row in rows], [row[weight] for row in rows]) if rows else None


def _length(history: History, term: str) -> float | None:
    """Return a term's length over |G_D - g|, both summed over the points at which that difference is resolved."""
    column = f"explained_{term}"
    rows = [row for row in history if row.get(column) is not None and row.get("explained_share") is not None]
    return _ratio(sum(row[column] for row in rows), sum(row["explained_drift"] for row in rows))


def _ratio(one: float | None, other: float | None) -> float | None:
    return one / other if one is not None and other else None


def _difference(row: Row, name: str) -> float | None:
    """Return D-SGD's value minus the centralized twin's."""
    own, centralized = (row[column_of(name, model)] for model in (DSGD, CENTRALIZED))
    return None if own is None or centralized is None else float(own - centralized)


def _path_share(ends: Sequence[Row]) -> Interval:
    """Return the fraction of D-SGD's distance from the fair twin that the antithetic twin explains."""
    # A distance that has overflowed is None.
    left = of_positive(_ratio(row[f"{ANTITHETIC}_distance"], row[f"{CENTRALIZED}_distance"]) for row in ends)
    return _mapped(replace(left, lo=left.hi, hi=left.lo), lambda value: 1 - value)


def column_of(name: str, model: str) -> str:
    """Return the column of a quantity of D-SGD's mean model, or of a twin."""
    if name in SHARPNESS_COLUMNS:
        return SHARPNESS_COLUMNS[name] if model == DSGD else f"{model}_{SHARPNESS_COLUMNS[name]}"
    return f"{name}_mean_model" if model == DSGD else f"{model}_{name}"


def _columns(histories: Sequence[History]) -> set[str]:
    return {name for history in histories for row in history for name in row}


def _product(one: float, other: float | None) -> float | None:
    return None if other is None else one * other


def _at_most_one(found: Interval) -> Interval:
    return _mapped(found, lambda value: min(1.0, value))


def _mapped(found: Interval, function: Callable[[float], float]) -> Interval:
    estimate, lo, hi = (None if value is None else function(value) for value in (found.estimate, found.lo, found.hi))
    return Interval(estimate, lo, hi, found.n)
