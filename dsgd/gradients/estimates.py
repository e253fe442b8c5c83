"""Check what a gradient method returns."""

from dsgd.ensemble.contracts import bad_return, is_vector_like
from dsgd.ensemble.params import Params
from dsgd.gradients.gradient import Estimate, Gradient


def checked_estimate(method: Gradient, estimate: object, p: Params) -> Estimate:
    """Return the result of the method's `estimate`. Raise KnobError unless it is one for the replicas of `p`."""
    if not isinstance(estimate, Estimate):
        raise bad_return("gradient", method, "estimate", estimate, "dsgd.gradients.Estimate(loss, grads, memory)")
    if not is_vector_like(estimate.grads, p):
        wanted = f"a vector {p.shape} as grads in Estimate(loss, grads, memory)"
        raise bad_return("gradient", method, "estimate", estimate.grads, wanted)
    return estimate
