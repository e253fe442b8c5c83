"""Refuse to train if a node may get other neighbours, data or speeds than the user meant."""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING

from dsgd.checks.listed_rows import listed_rows_doubts
from dsgd.errors import InputError
from dsgd.gossip.links import Together
from dsgd.settings.named_network import tables_in
from dsgd.settings.node_names import client_doubts, node_names
from topologies.networks import network_doubts
from topologies.node_names import graph_doubts, index_or_name

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec

NODE_LISTS = ("stragglers", "attackers", "absent_in", "present_in")  # parameters that list some nodes


def refuse_node_doubts(run: RunSpec) -> None:
    """Raise InputError for the first doubt about a run's graph, clients, network or lists of nodes."""
    doubts = [*graph_doubts(run.topology), *client_doubts(run), *listed_rows_doubts(run)]
    doubts += network_doubts(run.network, run.n)
    doubts += [doubt for table in tables_in(run.links) for doubt in table.doubts()]
    doubts += _index_doubts(run)
    if doubts:
        raise InputError(doubts[0])


def _index_doubts(run: RunSpec) -> list[str]:
    """Return a doubt for each list of nodes whose numbers are indices, and also the names of other nodes."""
    links = run.links.parts if isinstance(run.links, Together) else (run.links,)
    parts = [("network", run.network), ("attack", run.attack), *(("links", part) for part in links)]
    doubts = []
    for (setting, part), knob in product(parts, NODE_LISTS):
        if not isinstance(values := getattr(part, knob, None), tuple):
            continue
        nodes = [value[0] if isinstance(value, tuple) else value for value in values]
        numbers = [str(node) for node in nodes if not isinstance(node, str)]
        if numbers and (got := index_or_name(numbers, node_names(run))):
            doubts.append(f"{setting}.{knob}: got {got}; expected the node's name in quotes, such as '{numbers[0]}'")
    return doubts
