"""Refuse a comparison of graphs whose sizes differ only because some have the default number of nodes."""

from collections.abc import Collection

from dsgd.errors import ConfigError
from dsgd.settings.length import COPIED
from dsgd.settings.spec import RunSpec

GRAPH_KEYS = {"topology", "topology.graph", "topology.graph.name", "topology.schedule", "topology.schedule.name"}


def has_default_n(run: RunSpec) -> bool:
    """Return True if neither the user nor the graph has given the run's number of nodes."""
    return "n" in vars(run).get(COPIED, ())


def check_graph_sizes(runs: Collection[RunSpec], swept: Collection[str]) -> None:
    """Raise ConfigError if a sweep over graphs has a default size beside another size."""
    if GRAPH_KEYS.isdisjoint(swept):
        return
    defaults = {run.topology.n for run in runs if has_default_n(run)}
    others = {run.topology.n for run in runs} - defaults
    if defaults and others:
        default, other = min(defaults), min(others)
        got = f"got none, so a graph of {other} nodes would be compared with one of the default {default} nodes"
        remedy = f"to compare sizes, give each named graph its own, as in {{graph: ring, n: {default}}}"
        raise ConfigError(f"n: {got}; expected n={other}; {remedy}")
