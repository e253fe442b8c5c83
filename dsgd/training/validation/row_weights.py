"""Warn of weights that are only row-stochastic, and refuse the algorithms that would ignore them."""

from __future__ import annotations

import warnings

from dsgd.algorithms import AdPsgd, RelaySgd
from dsgd.errors import KnobError
from dsgd.training.settings.registry import name_of
from dsgd.training.spec import RunSpec
from topologies.sums import has_row_weights, row_weights_note


def check_row_weights(run: RunSpec) -> None:
    """Warn that nodes count unequally. Raise KnobError if the algorithm would count them equally all the same."""
    if not (run.algorithm_traits.uses_graph and has_row_weights(run.topology)):
        return
    if isinstance(run.scheme, AdPsgd | RelaySgd):
        got = f"got {name_of(run.scheme)}, which averages with equal weights, with a W whose columns do not sum to 1"
        raise KnobError("algorithm", f"{got}; expected consensus or adapt_then_combine, or topology.weights=auto")
    warnings.warn(f"topology.weights: {row_weights_note(run.topology)}", stacklevel=1)
