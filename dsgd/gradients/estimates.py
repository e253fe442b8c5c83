"""Check what a gradient method returns."""

from dsgd.ensemble.contracts import bad_return, is_vector_like
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.gradients.gradient import Estimate, Gradient


def checked_estimate(
    method: Gradient, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When
) -> Estimate:
    """Call the method's `estimate`. Raise KnobError unless it returns an estimate for the replicas of `p`."""
    estimate = method.estimate(objective, p, noise, memory, at)
    if not isinstance(estimate, Estimate):
        raise bad_return("gradient", method, "estimate", estimate, "dsgd.gradients.Estimate(loss, grads, memory)")
    if not is_vector_like(estimate.grads, p):
        wanted = f"a vector {p.shape} as grads in Estimate(loss, grads, memory)"
        raise bad_return("gradient", method, "estimate", estimate.grads, wanted)
    return estimate
