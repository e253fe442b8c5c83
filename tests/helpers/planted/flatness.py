"""At its edge a graph is flatter than C-SGD, and so are the SAM twins. Noise feeds the spread only below the edge."""

from math import exp

from tests.helpers.planted.change import put, times

PRESET = {"preset": "standard", "seeds": 3}
FLATNESS = {"ring": -0.6, "GELU": -0.6, "complete graph": -0.4, "lazy ring": -0.2, "ring, ATC": 0.0, "momentum": -0.2}


def rows(key, run, stream):
    below, lr = key["lr"] == 0.025, key["lr"] / 2
    flatness = 0.0 if below else FLATNESS[key["variant"]]
    regulariser = (2.5 / key["batch"] if below else 0.04) * stream.gauss(1, 0.005)
    twins = {"": flatness, "centralized_": 0.0, "own_spread_": flatness, "average_direction_sam_": 0.0}
    twins["rotated_"] = 0.0 if key["lr"] == 0.4 else flatness
    halfway = {"step": 46, "lr": lr, "edge_lambda_max": 0.75 / lr, "centralized_edge_lambda_max": 1.8 / lr}
    halfway |= {"edge_predicted": 0.67 / lr, "explained_share": 0.9}
    halfway |= {f"{whose}regulariser": regulariser for whose in twins}
    last = {f"{whose}edge_lambda_max": 20 * exp(stream.gauss(one, 0.001)) for whose, one in twins.items()}
    last |= {f"{whose}test_accuracy": 0.8 for whose in twins} | {"step": 91, "test_accuracy_mean_model": 0.8}
    return [{"step": 0, "lr": lr / 10, "edge_lambda_max": 1.0, "regulariser": 0.0}, halfway, last]


def by_batch(lr, power):
    """The regulariser has this power in the batch at one rate."""
    return lambda key, row: put({"lr": lr}, regulariser=key["batch"] ** power)(key, row)


AT_THE_EDGE = {"variant": "ring", "lr": 0.1}
LOST = times(AT_THE_EDGE | {"batch": 512}, "rotated_edge_lambda_max", 1.5)
ESTIMATES = {
    "below the edge the regulariser falls as 1 / |B|": (-1, 0.05),
    "the ring is flatter, |B| = 512": (-0.6, 0.02),
}
CHANGES = [
    (LOST, {"AD-SAM has its flatness, |B| = 512"}),
    (by_batch(0.1, -1.0), {"at the edge the batch does not matter"}),
    (times({"lr": 0.2, "variant": "ring"}, "lr", 2), {"the ring sits at its edge, lr 0.2"}),
    (times({"lr": 0.4}, "own_spread_edge_lambda_max", 1.5), {"with its own spread also at lr 0.4"}),
    (times({"variant": "lazy ring"}, "edge_lambda_max", 0.5), {"μ_min counts, not the spectral gap"}),
    (
        times(AT_THE_EDGE, "average_direction_sam_edge_lambda_max", 0.5),
        {"isotropic noise of Ξ's trace does not flatten"},
    ),
]
GAPS = [({"variant": "GELU"}, "rotated_edge_lambda_max", "GELU: AD-SAM has its flatness")]
