"""What is known of a measured column by its name: the better direction, the range, the unit, and where it is shown.

Tables, figures and the choice of the best model all ask here.

>>> quantity_of("test_accuracy_mean_model").better, quantity_of("centralized_test_loss").better
(1, -1)
>>> quantity_of("lambda_max").better
0
"""

from __future__ import annotations

import math
import re
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

HIGHER, LOWER = 1, -1
# The columns that count the progress of a run beside its steps, each with the setting that gives a length in it.
ALIKE_LENGTHS = 1.1  # the largest ratio of the lengths of runs that are compared as equally long
UNITS = {"epoch": "epochs", "round": "rounds", "tokens": "tokens"}
SPLITS = ("train", "validation", "test")
SAMPLE, SHARE = "{}_examples", "{}_examples_per_replica"  # of a split, in a row that has estimates on it
SAMPLE_SIZES = tuple(size.format(split) for split in SPLITS for size in (SAMPLE, SHARE))
BESIDE_METRICS = ("step", "diverged", *SAMPLE_SIZES)  # the columns of a row that measure no model
BEST = "best."  # before a column's name: its value at the best step
FULL_EPSILON = "full_length_epsilon"
TRAINING_SECONDS = "training_seconds"  # the measured time, from a run's summary
MESSAGE_AGE = "message_age"
SPECTRAL_GAP = "spectral_gap"  # no column: figures find it from each run's topology
DISTANCE, SUBOPTIMALITY = "distance_to_optimum_replicas_mean", "suboptimality_mean_model"
ERRORS = ("distance_to_optimum", "suboptimality")  # the quantities of the metric `optimum`
OPTIMUM_COLUMNS = (DISTANCE, "distance_to_optimum_mean_model", SUBOPTIMALITY)

# The main columns of each view, in the order shown. A dict also gives their labels.
RESULT_COLUMNS = (  # a printed `Result`
    *OPTIMUM_COLUMNS,
    "train_loss_mean_model",
    "test_loss_mean_model",
    "test_accuracy_mean_model",
    "perplexity_mean_model",
    "consensus_distance",
    "epsilon",
)
OWN_TEST_COLUMNS = (  # added with `own_tests`
    "own_test_loss_replicas_mean",
    "own_test_accuracy_replicas_mean",
)
PROGRESS_COLUMNS = {  # a progress line
    SUBOPTIMALITY: "suboptimality",
    "test_accuracy_mean_model": "test accuracy",
    "perplexity_mean_model": "perplexity",
    "train_loss_mean_model": "train loss",
    "running_loss": "running loss",
}
LIVE_COLUMNS = {  # the live view in a terminal
    DISTANCE: "squared distance to the optimum",
    SUBOPTIMALITY: "suboptimality",
    "train_loss_mean_model": "train loss",
    "running_loss": "running loss",
    "test_loss_mean_model": "test loss",
    "test_accuracy_mean_model": "test accuracy",
    "test_accuracy_replicas_worst": "worst replica's",
    "perplexity": "perplexity",
    "lambda_max": "sharpness, lambda_max",
    "consensus_distance": "consensus distance",
}
SUMMARY_COLUMNS = (  # the summary of a run or a comparison on the command line
    *OPTIMUM_COLUMNS,
    "perplexity_mean_model",
    "train_loss_mean_model",
    "test_loss_mean_model",
    "test_accuracy_mean_model",
    "test_accuracy_replicas_mean",
    "test_accuracy_replicas_worst",
    "own_test_accuracy_replicas_mean",
    "own_test_accuracy_replicas_worst",
    "consensus_distance",
    "trace_xi",
    "epsilon",
    "bytes_sent",
)
SWEEP_COLUMNS = (  # the table of a sweep
    DISTANCE,
    SUBOPTIMALITY,
    "perplexity_mean_model",
    "train_loss_mean_model",
    "test_accuracy_mean_model",
    "test_accuracy_replicas_worst",
    "consensus_distance",
    "lambda_max",
    "epsilon",
    "simulated_seconds",
)
LISTING_COLUMNS = {  # `dsgd runs`
    SUBOPTIMALITY: "suboptimality",
    "perplexity_mean_model": "perplexity",
    "test_accuracy_mean_model": "test accuracy",
    "train_loss_mean_model": "train loss",
    "consensus_distance": "consensus distance",
    "simulated_seconds": "simulated seconds",
}
REPORT_CARDS = (  # the top of a run's report: label, column and caption
    ("squared distance to the optimum", DISTANCE, "mean over the replicas"),
    ("suboptimality", SUBOPTIMALITY, "averaged model"),
    ("perplexity", "perplexity_mean_model", "averaged model, on the test text"),
    ("test accuracy", "test_accuracy_mean_model", "averaged model"),
    ("test loss", "test_loss_mean_model", "averaged model"),
    ("worst replica", "test_accuracy_replicas_worst", "test accuracy"),
    ("consensus distance", "consensus_distance", "root mean square"),
    ("train loss", "train_loss_mean_model", "averaged model"),
    ("generalization gap", "generalization_gap_mean_model", "test loss minus train loss"),
    ("epsilon", "epsilon", "largest of any node"),
)
MAIN_COLUMNS = (  # where only one column is shown, it is the first of these that a run has
    "test_accuracy_mean_model",
    "perplexity_mean_model",
    "test_loss_mean_model",
    "train_loss_mean_model",
    DISTANCE,
    SUBOPTIMALITY,
)
REPLICA_ACCURACIES = "replica_test_accuracies"


@dataclass(frozen=True)
class Quantity:
    """The kind of a column's numbers.

    Args:
        better: 1 if higher values are better, -1 if lower ones are, 0 if neither or unknown.
        least: No value is below it.
        most: No value is above it.
        unit: "share" for what can be given in per cent, "bytes", or nothing.
    """

    better: int = 0
    least: float = -math.inf
    most: float = math.inf
    unit: Literal["", "share", "bytes"] = ""


# By whole words of the name, so that twins, splits and a user's `top5_accuracy` need no rows. The first row that fits
# counts: a gain or a gap is a difference, and has neither the range nor the direction of what it compares.
QUANTITIES = {
    "(gain|gap|drop|change|difference)_(.*_)?accuracy|accuracy_(.*_)?(gain|gap|drop|change|difference)": Quantity(
        0, -1, 1, "share"
    ),
    "generalization_gap": Quantity(LOWER),
    "gain|gap|drop|change|difference|slope|std|gauge": Quantity(),
    "explained_(share|common_share|shrunk)": Quantity(HIGHER, most=1, unit="share"),
    "explained_(heterogeneity|remainder|common_drift|rounding|cubature_error)": Quantity(0, 0),
    "accuracy|auroc|f1|drift_(base|new|harmonic)": Quantity(HIGHER, 0, 1, "share"),
    "ece": Quantity(LOWER, 0, 1, "share"),
    "perplexity": Quantity(LOWER, 1),
    "loss|nll|brier|mse|rmse|mae|distance|trace_xi|suboptimality": Quantity(LOWER, 0),
    "bytes": Quantity(LOWER, 0, unit="bytes"),
    "span_overlap|xi_in_top|tail_share|replicas_share": Quantity(0, 0, 1, "share"),
    "cosine": Quantity(0, -1, 1),
    "^(full_length_)?epsilon$": Quantity(0, 0),
    "^(round|tokens)$": Quantity(0, 0),
    "step|epoch|lr|seconds|message_age|variance|norm|residual|rank|lipschitz|temperature|information": Quantity(0, 0),
}


def quantity_of(column: str) -> Quantity:
    """Infer from a column's name whether higher or lower values are better, and their range and unit.

    An unknown name gives no direction and no limits.
    """
    column = column.removeprefix(BEST)
    fitting = (found for words, found in QUANTITIES.items() if re.search(rf"(?<![^_])(?:{words})(?![^_])", column))
    return next(fitting, Quantity())


def is_test_column(text: str) -> bool:
    """Return True if a column, or a target that names columns, is by its name a result on the test set."""
    return bool(re.search(r"(?<![a-z])(test|perplexity|generalization_gap)(?![a-z])", text))


def splits_of(text: str) -> list[str]:
    """Return the splits on which `accuracy` or `token_loss` measures a column, or the columns that a target names."""
    splits = re.findall(r"(?<![a-z])(?<!gauge_)(train|validation|test)_(?:loss|accurac)", text)
    if "generalization_gap" in text:
        splits += ["train", "test"]
    if "perplexity" in text:
        splits.append("test")
    return splits


def sample_of(row: Mapping[str, Any], column: str) -> list[int]:
    """Return the numbers of examples on which a row's column is an estimate; none if the column is exact."""
    is_of_metric_perplexity = "perplexity" in column and "train_loss_mean_model" in row  # `token_loss` lacks that
    if "own_" in column or is_of_metric_perplexity:
        return []
    size = SHARE if "replica" in column else SAMPLE
    return [row[name] for split in splits_of(column) if (name := size.format(split)) in row]


def has_estimates(rows: Sequence[Mapping[str, Any]], column: str) -> bool:
    """Return True if a run has estimated a column. A continued run may have begun or ended to do so."""
    return any(sample_of(row, column) for row in (*rows[:1], *rows[-2:]))


def main_columns(wanted: Iterable[str], measured: Container[str]) -> list[str]:
    """Return the wanted columns that were measured. A privacy budget alone is no result, and gives none."""
    found = [name for name in dict.fromkeys(wanted) if name in measured]
    return [] if found == ["epsilon"] else found


def number_in(value: Any) -> float | None:
    """Return a finite number, or None for anything else."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    try:
        return float(value) if math.isfinite(value) else None
    except OverflowError:
        return None
