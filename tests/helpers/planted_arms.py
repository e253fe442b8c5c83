"""Histories of `dsgd equivalence` with planted results, and the arms that follow from them."""

import math
from dataclasses import replace
from itertools import product

from dsgd.sam_equivalence.comparison import compared
from dsgd.sam_equivalence.final_models import EXAMPLE_COLUMNS, with_final_models
from dsgd.sam_equivalence.findings import DSGD, arm_of, column_of
from dsgd.sam_equivalence.trends import with_exponents

TWINS = ("centralized", "rotated")
WOBBLE = (-0.02, 0.0, 0.01, 0.02, -0.01)
INITIAL_LOSS = 2.3


def history(
    seed,
    *,
    accuracy=0.8,
    gain=0.0,
    loss=0.5,
    trained=(0.3, 0.3),
    classes=True,
    share=0.9,
    sharp=0.5,
    twin=0.5,
    terms=None,
    spread=True,
    scatter=1.0,
    label_noise=0.0,
    fit=0.0,
    disagreement=0.0,
    regulariser=1.0,
    sam=None,
):
    """The twins end with `accuracy` and a test loss of 0.5, and D-SGD with `accuracy + gain` and `loss`.

    `trained` has the training losses of D-SGD and of the twins. D-SGD is `sharp` times as sharp as the centralized
    twin, and the SAM twin `twin` times. `terms` are the lengths of SAM's term, heterogeneity term and remainder.
    No test loss is below the training loss, to which noisy labels then add `label_noise`.
    D-SGD's training accuracy is higher by `fit`. `disagreement` is the standard deviation of its gain over examples.
    `sam` has the SAM twin's accuracy, test loss and training loss, if they are not the other twin's.
    """
    off = scatter * WOBBLE[seed % len(WOBBLE)]
    ends = {"{}_mean_model": (accuracy + gain, loss + off / 100, trained[0])}
    ends |= {f"{name}_{{}}": (accuracy, 0.5, trained[1]) for name in TWINS}
    if sam:
        ends["rotated_{}"] = sam
    rows = []
    for step in range(0, 21, 2):
        row = {"step": step, "lr": 0.5}
        for column, (final_accuracy, final_loss, train_loss) in ends.items():
            final_loss = max(final_loss, train_loss)
            left = 1 - step / 20
            row[column.format("test_sample_accuracy")] = final_accuracy * (1 - left / 2) if classes else None
            row[column.format("test_sample_loss")] = final_loss + left * (INITIAL_LOSS - final_loss)
            if step == 20:
                row[column.format("test_accuracy")] = final_accuracy if classes else None
                row |= {column.format("test_loss"): final_loss, column.format("train_loss"): train_loss + label_noise}
        if step % 10 == 0:
            row |= {"consensus_distance": 0.3, "edge_predicted": 4 / 3, "edge_residual": 0.0}
            row |= {"edge_lambda_max": 2 * sharp * math.exp(off), "centralized_edge_lambda_max": 2.0}
            row |= {"rotated_edge_lambda_max": 2 * twin * math.exp(-off)}
            row |= {"centralized_distance": 1.0, "rotated_distance": 1.2 * math.exp(off)}
        if step in (10, 20) and spread:
            row |= {"explained_share": min(1.0, share + off), "explained_drift": 1.0}
            row |= {"explained_regulariser": regulariser * (0.1 + off), "explained_shrunk_1": share - 10 * abs(off)}
            for name, length in zip(("correction", "heterogeneity", "remainder"), terms or (), strict=False):
                row[f"explained_{name}"] = length * math.exp(off)
        rows.append(row)
    row |= {"test_example_losses_mean_model": [loss] * 2, "centralized_test_example_losses": [0.5] * 2}
    if classes:
        row |= {"train_accuracy_mean_model": 0.9 + fit + off / 10, "centralized_train_accuracy": 0.9}
        row["test_example_accuracies_mean_model"] = [accuracy + gain + side * disagreement for side in (-1, 0, 1)]
        row["centralized_test_example_accuracies"] = [accuracy] * 3
    return rows


def completed(history):
    """Add the columns that follow from the planted ones for a model without normalization."""
    rows = []
    for row in history:
        unresolved = "sampling" if row.get("explained_own_shards") else "rounding"
        usual = {"edge_scale": "plain", "explained_unresolved": unresolved}
        usual["edge_training_predicted"] = row.get("edge_predicted")
        usual["edge_training_lambda_max"] = row.get("edge_lambda_max")
        rows.append(usual | row)
    for model, (measure, scores) in product((DSGD, TWINS[0]), EXAMPLE_COLUMNS.items()):
        rows[-1].setdefault(column_of(scores, model), [rows[-1][column_of(f"test_{measure}", model)]] * 2)
    return rows


def arm(histories, diverged=(), rivals=None, batch=64, twins=TWINS, seeds=(), pool=0, chance=None, **fields):
    """`rivals` has the histories by factor, with None for a seed that diverged."""
    histories = [*map(completed, histories)]
    by_seed = dict(zip(seeds or range(len(histories)), histories, strict=True))
    finished = {
        factor: {seed: completed(rows) for seed, rows in enumerate(own) if rows}
        for factor, own in (rivals or {}).items()
    }
    found = replace(arm_of(batch, by_seed, twins, diverged, pool), lr=0.5, **{"test_examples": 360} | fields)
    return compared(with_final_models(found, by_seed, finished, {"train": chance, "test": chance}))


def in_sweep(arms, settings, batches):
    """Give the arms each combination of swept settings and batch size."""
    pairs = zip(arms, product(settings, batches), strict=True)
    return with_exponents([replace(one, settings=setting, batch=batch, lr=0.5) for one, (setting, batch) in pairs])
