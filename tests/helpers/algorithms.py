"""Algorithms for tests that combine them with everything else."""

from dsgd.algorithms import ALGORITHMS
from dsgd.gradients import GRADIENTS, AverageDirectionSam

# Any graph, schedule and optimizer suits these. tests/algorithms has the others, with the workers and batches of each.
ANYWHERE = ["consensus", "adapt_then_combine", "combine_then_adapt", "centralized", "gradient_tracking"]
assert {*ANYWHERE} < {*ALGORITHMS}


def paired(algorithm, gradient):
    """Return the settings of a run with one of `ANYWHERE` and a gradient method, which fit every schedule."""
    if GRADIENTS[gradient] is AverageDirectionSam:  # which needs a stationary spread
        known = "centralized" if algorithm == "gradient_tracking" else algorithm
        return {"algorithm": known, "gradient": AverageDirectionSam("path")}
    return {"algorithm": algorithm, "gradient": GRADIENTS[gradient]()}
