"""Decide which node of a run has which name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from topologies.node_names import names_of

if TYPE_CHECKING:
    from dsgd.training.spec import RunSpec


def node_names(run: RunSpec) -> tuple[str, ...]:
    """Return the name of each node; empty if the nodes have only indices."""
    return names_of(run.topology)


def node_label(run: RunSpec, node: int) -> str:
    """Return a node's index for a message, with its name if it has one, as in "2 (Tokyo)"."""
    names = node_names(run)
    return f"{node} ({names[node]})" if names else str(node)
