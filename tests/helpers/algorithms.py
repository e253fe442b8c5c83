"""Algorithms for tests that combine them with everything else."""

from dsgd.algorithms import ALGORITHMS
from dsgd.gradients import GRADIENTS, AverageDirectionSam
from topologies import Static, Topology

# Any graph, schedule and optimizer suits these. tests/algorithms has the others, with the workers and batches of each.
ANYWHERE = ["consensus", "adapt_then_combine", "combine_then_adapt", "centralized", "gradient_tracking"]
assert {*ANYWHERE} < {*ALGORITHMS}

# The gradient methods that each replica applies on its own, with any graph and batch size.
PER_REPLICA = [name for name in GRADIENTS if name not in ("spectral_sam", "dp_sgd", "decor")]


OWN_NEEDS = {"streaming_diloco": {"local_steps": 2}, "sparse_loco": {"topology": Static(Topology("complete", 4))}}
OWN_NEEDS["compressed_diloco"] = OWN_NEEDS["sparse_loco"]


def fitting(name, **settings):
    """Return the settings of a run of four replicas with this algorithm, changed where the algorithm refuses them."""
    return {"algorithm": name, **settings, **OWN_NEEDS.get(name, {})}


def paired(algorithm, gradient):
    """Return the settings of a run with one of `ANYWHERE` and a gradient method, which fit every schedule."""
    if GRADIENTS[gradient] is AverageDirectionSam:  # which needs a stationary spread
        known = "centralized" if algorithm == "gradient_tracking" else algorithm
        return {"algorithm": known, "gradient": AverageDirectionSam("path")}
    return {"algorithm": algorithm, "gradient": GRADIENTS[gradient]()}
