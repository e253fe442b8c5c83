"""Compress the pseudo-gradient of an outer step, with error feedback.

    e = decay e + (s - w);  q = Q(e);  e = e - q;  delta = mean of q

Sarfi et al. 2025, arXiv 2508.15706, and Thérien et al. 2025, arXiv 2505.23725. The latter's code multiplies by the
outer learning rate before Q. Here the outer step does so, as it does without compression.
"""

from __future__ import annotations

from dsgd.algorithms.algorithm import Step
from dsgd.algorithms.needs import Needs
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.perturbations import Noise
from dsgd.errors import bad_value
from dsgd.gossip.compression.compressor import Compressor, check_compressor, compress

# Only changes are sent, so replicas that have different s once never come together again.
NEEDS = Needs("complete", gossip="once", every_message=True, same_start=True, instead="sparta or diloco")


def average_compressed(
    compressor: Compressor, decay: float, slow: Params, fast: Params, error: Params, step: Step
) -> tuple[Params, Params]:
    """Return the mean of the replicas' messages, and their new errors. It may overwrite `fast`."""
    delta = slow + Scaled(fast, -1.0, spare=True)
    error = delta + Scaled(error, decay, room=delta.matrix)
    q = compress(compressor, error, Noise(step.at.step, step.rows))
    return step.average(q), error + Scaled(q, -1.0)


def check_feedback(compressor: Compressor, decay: float) -> None:
    """Raise KnobError for an invalid compressor or decay."""
    check_compressor("compressor", compressor)
    if not 0 <= decay <= 1:
        raise bad_value("decay", decay, "a number in [0, 1]")
