"""Warn of edge weights that a run does not use."""

from __future__ import annotations

import warnings

from topologies import Explicit, RandomMatching, Schedule, Topology
from topologies.custom_graph import annotated_weights
from topologies.schedules import gossips, topology_of
from topologies.topology import has_unequal_weights
from topologies.weights import are_unequal


def warn_of_unused_weights(schedule: Schedule) -> None:
    """Warn if the graph has unequal edge weights, unless they are used or the user has chosen a rule without them."""
    inner = gossips(schedule, 0)[1]
    rules = ["auto"]
    remedy = "; set topology.weights to edge_weights to use them, or to another rule to ignore them"
    if isinstance(inner, RandomMatching):
        rules.append("edge_weights")
        remedy = " by random_matching; set topology.weights to metropolis_hastings to ignore them"

    is_unused = False
    if isinstance(inner, Explicit):
        is_unused = are_unequal(annotated_weights(inner.annotations, inner.n))
    elif isinstance(topology := topology_of(inner), Topology):
        is_unused = topology.weights in rules and has_unequal_weights(topology)
    if is_unused:
        warnings.warn(f"topology.weights: the graph's edge weights are not used{remedy}", stacklevel=1)
