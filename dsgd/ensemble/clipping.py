"""Limit the norm of each row of gradients."""

from dsgd.ensemble.params import Params, norm


def clipped(grads: Params, longest: float, spare: bool = False) -> Params:
    """Scale each replica's gradient down to a length of `longest`, as torch's `clip_grad_norm_`; 0 sets no limit.

    `spare` gradients are overwritten.
    """
    if not longest:
        return grads
    factor = (longest / (norm(grads) + 1e-6)).clamp(max=1)
    return grads.like(grads.matrix.mul_(factor.unsqueeze(1))) if spare else grads * factor
