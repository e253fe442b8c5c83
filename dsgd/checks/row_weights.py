"""Warn of weights that are only row-stochastic, and refuse the algorithms that would ignore them."""

from __future__ import annotations

import warnings

from dsgd.algorithms import AdPsgd, RelaySgd
from dsgd.errors import KnobError
from dsgd.gossip.aggregation import Krum, Median, TrimmedMean
from dsgd.gossip.links.links import can_fail
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from topologies.shards import weighs_shards
from topologies.sums import has_row_weights, row_weights_note


def check_row_weights(run: RunSpec) -> None:
    """Raise KnobError if the weights count nodes unequally, and the algorithm would count them equally."""
    if isinstance(run.scheme, AdPsgd | RelaySgd) and has_row_weights(run.topology):
        got = f"got {name_of(run.scheme)}, which averages with equal weights, with a W whose columns do not sum to 1"
        raise KnobError("algorithm", f"{got}; expected consensus or adapt_then_combine, or topology.weights=auto")
    all_reduces = run.all_reduce or run.algorithm_traits.all_reduces
    if all_reduces and can_fail(run.links) and weighs_shards(run.topology):
        got = "got shard_size with an all-reduce and links that can fail, where it would not average the present nodes"
        raise KnobError("topology.weights", f"{got}; expected auto, or reliable links")


def warn_of_row_weights(run: RunSpec) -> None:
    """Warn if the user's own weights count nodes unequally, or if shard sizes have no effect."""
    if weighs_shards(run.topology) and (unweighted := _ignoring_weights(run)):
        warnings.warn(
            f"topology.weights: shard_size has no effect, since {unweighted} counts nodes equally", stacklevel=1
        )
    elif run.algorithm_traits.uses_graph and has_row_weights(run.topology):
        note = row_weights_note(run.topology)
        if note:
            warnings.warn(f"topology.weights: {note}", stacklevel=1)


def counts_by_shard_size(run: RunSpec) -> bool:
    """Return True if the run's averages weight the nodes by their numbers of examples."""
    return weighs_shards(run.topology) and not _ignoring_weights(run)


def _ignoring_weights(run: RunSpec) -> str:
    """Return the name of the run's component that does not read W's weights; empty if there is none."""
    if not run.algorithm_traits.uses_graph:
        return name_of(run.scheme)
    if isinstance(run.aggregation, Krum | Median | TrimmedMean):
        return name_of(run.aggregation)
    return ""
