"""Replicas that synchronise rarely end half as sharp as one model; DiLoCo with one worker does not."""

from math import log

from tests.helpers.planted.change import times

PRESET = {"preset": "standard"}


def rows(key, run, stream):
    sharpness = 1.0 if run.n == 1 else 0.5
    last = {
        "lambda_max": 4 * sharpness,
        "preconditioned_lambda_max": 900 * sharpness,
        "test_loss_mean_model": 2.0,
        "test_accuracy_mean_model": 0.4,
        "consensus_distance": 0.01 * (run.n - 1),
    }
    noisy = {name: value * stream.gauss(1, 1e-3) for name, value in last.items()}
    return [{"step": 0, "consensus_distance": 0.0}, {"step": run.steps} | noisy]


ESTIMATES = {"NoLoCo: λ_max": (log(0.5), 0.01)}
CHANGES = [
    (times({"method": "NoLoCo"}, "preconditioned_lambda_max", 3), {"NoLoCo: λ_max in AdamW's units"}),
    (
        times({"method": "DiLoCo, one worker"}, "lambda_max", 0.3),
        {"DiLoCo, one worker: λ_max", "DiLoCo beside one worker: λ_max"},
    ),
]
