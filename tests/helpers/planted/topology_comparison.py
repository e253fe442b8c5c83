"""Linear theory for the spread, n_W for losses and accuracies, both papers for the rest."""

from functools import cache

import topologies
from dsgd.study.runner import find_study
from tests.helpers.planted.change import put

CURVATURE = find_study("topology_comparison").CURVATURE
GRAPHS = ("ring", "path", "star", "grid", "torus", "hypercube", "exponential", "binary_tree", "complete", "barbell")
PRESET = {"preset": "standard", "seeds": 5, "seed": 0, "sizes": (16,), "graphs": GRAPHS}
PRESET |= {"rules": ("metropolis_hastings", "lazy")}


@cache
def numbers(schedule, gamma):
    """The spectral gap, n_W and S(P)."""
    if isinstance(schedule, topologies.OnePeerExponential):
        return 0.5, 2.0, 1.0
    W = schedule(0)
    return topologies.spectral_gap(W), topologies.effective_neighbours(W, gamma), topologies.stationary_consensus(W)


def rows(key, run, stream):
    gamma = (1 - run.learning_rate.lr * CURVATURE[key["setting"]]) ** 2
    gap, neighbours, consensus = numbers(run.topology, gamma)
    spread = consensus * stream.gauss(1, 1e-3)
    last = {
        "trace_xi": spread,
        "train_loss_mean_model": -neighbours + stream.gauss(0, 0.1),
        "test_accuracy_mean_model": neighbours + stream.gauss(0, 0.1),
        "test_accuracy_replicas_mean": neighbours + stream.gauss(0, 0.1),
        "generalization_gap_mean_model": -gap + stream.gauss(0, 0.1),
        "lambda_max": 1.0,
        "hessian_trace": -spread + stream.gauss(0, 0.1),
        "bytes_sent": 1e6,
        "gap": gap,
    }
    return [{"step": 0, "trace_xi": spread}, {"step": run.steps} | last]


REFUTED = {"large lr: distance tests better"}  # accuracy is planted with the connection
UNDECIDED = {"shared data: Tr Xi, by n_W", "skewed data: Tr Xi, by n_W"}  # n_W too is only near to S(P)
SHARED = {"setting": "shared data"}
CHANGES = [
    (
        put(SHARED, train_loss_mean_model=lambda row: -row["gap"]),
        REFUTED | {"shared data: training loss, mean model, by n_W"},
    ),
    (
        put(SHARED | {"graph": "torus"}, trace_xi=lambda row: 1.5 * row["trace_xi"]),
        REFUTED | {"shared data: one graph, two names"},
    ),
]
GAPS = [  # metrics that are unavailable, and a claim that is then open
    ({}, "hessian_trace", "large lr: distance flattens")
]
