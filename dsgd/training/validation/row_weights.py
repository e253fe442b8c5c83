"""Warn of weights that are only row-stochastic, and refuse the algorithms that would ignore them."""

from __future__ import annotations

import warnings

from dsgd.algorithms import AdPsgd, RelaySgd
from dsgd.errors import KnobError
from dsgd.training.settings.registry import name_of
from dsgd.training.spec import RunSpec
from topologies.sums import has_row_weights, row_weights_note


def check_row_weights(run: RunSpec) -> None:
    """Raise KnobError if the weights count nodes unequally, and the algorithm would count them equally."""
    if isinstance(run.scheme, AdPsgd | RelaySgd) and has_row_weights(run.topology):
        got = f"got {name_of(run.scheme)}, which averages with equal weights, with a W whose columns do not sum to 1"
        raise KnobError("algorithm", f"{got}; expected consensus or adapt_then_combine, or topology.weights=auto")


def warn_of_row_weights(run: RunSpec) -> None:
    """Warn if the weights count nodes unequally."""
    if run.algorithm_traits.uses_graph and has_row_weights(run.topology):
        warnings.warn(f"topology.weights: {row_weights_note(run.topology)}", stacklevel=1)
