"""Edge noise halves tr H and costs 2 points. Every arm is best at lr = 1/8, and the correlated one at j = 2."""

from functools import cache

import numpy as np

from dsgd.data import Digits
from tests.helpers.planted.change import more, put, times
from topologies import Topology

PRESET = {"preset": "standard", "data": Digits(), "n": 8, "seeds": 3, "tuning_seeds": (1,)}
PRESET |= {"epsilons": (10,), "example_epsilons": (1,)}
ACCURACY, LOSS, TRACE = "test_accuracy_mean_model", "train_loss_mean_model", "hessian_trace"
TWIN = "average_direction_sam_"
ACCURACIES = {"no privacy": 0.8, "central": 0.77, "correlated": 0.74, "no edge noise": 0.76}
PARAMETERS, S = 760, 2.0


@cache
def variance(lr, c):
    """By the recursion of the covariance, without the study's eigenvalues."""
    w = Topology("hypercube", 8).matrix().sparse().toarray()
    noise, xi = S**2 * np.eye(8) + c**2 * (4 * np.eye(8) - (w > 0)), np.zeros((8, 8))
    for _ in range(30):
        xi = (w - 1 / 8) @ (xi + lr**2 * noise) @ (w - 1 / 8)
    return np.trace(xi) / 8


def rows(key, run, stream):
    arm = key["arm"]
    if key["part"] == "tuning":
        return [{"step": 10, "noise_std": S, ACCURACY: 0.7 - 0.01 * (abs(key["i"] + 3) + abs(key["j"] - 2))}]
    row = {ACCURACY: ACCURACIES.get(arm, 0.5), LOSS: 1.0, "test_loss_mean_model": 1.1, TRACE: 100.0}
    row["trace_xi"] = 1 / key["batch"]
    if arm == "correlated":
        row |= {TRACE: 50.0, LOSS: 1.25, "trace_xi": PARAMETERS * variance(1 / 8, 1.41)}
        row |= {TWIN + name.removesuffix("_mean_model"): value for name, value in row.items()}
    last = {name: value * stream.gauss(1, 1e-4) for name, value in row.items()}
    return [{"step": 0, LOSS: 2.0, TRACE: 200.0}, {"step": 10, **last}]


REFUTED = {"edge noise raises the accuracy, ε = 10"}
ESTIMATES = {
    "edge noise flattens, ε = 10": (0.5, 0.001),
    "it flattens at equal loss, ε = 10": (0.4, 0.001),
    "the replica covariance has the size v": (1, 0.001),
}
# A worse fit alone explains the lower trace: the run without edge noise was as flat when it had that loss.
UNDERFIT = put(
    {"arm": "no edge noise"},
    **{TRACE: lambda row: row[TRACE] if row["step"] else 50.0, LOSS: lambda row: min(row[LOSS], 1.26)},
)
CHANGES = [
    (change, REFUTED | {claim})
    for change, claim in (
        (UNDERFIT, "it flattens at equal loss, ε = 10"),
        (more({"arm": "local"}, **{ACCURACY: 0.3}), "correlated beats local, ε = 10"),
        (times({}, TWIN + TRACE, 2), "the twin predicts tr H, ε = 10"),
        (times({"arm": "correlated", "batch": 128}, "trace_xi", 0.5), "it does not fall with the batch size"),
        (times({"arm": "exact averaging"}, TRACE, 0.5), "with exact averaging edge noise does not flatten"),
    )
]
