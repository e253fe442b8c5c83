"""The generators of networkx by name."""

import json
import zlib

import networkx as nx
import pytest

from topologies import KnobError, build_graph
from topologies.networkx_graphs import NETWORKX_GRAPHS, planted_partition_graph

CALLS = {
    "barabasi_albert": ({"m": 3}, nx.barabasi_albert_graph(12, 3, seed=5)),
    "powerlaw_cluster": ({"m": 3, "p": 0.9}, nx.powerlaw_cluster_graph(12, 3, 0.9, seed=5)),
    "newman_watts_strogatz": ({"k": 2, "p": 0.7}, nx.newman_watts_strogatz_graph(12, 2, 0.7, seed=5)),
    "gnm_random": ({"m": 25}, nx.gnm_random_graph(12, 25, seed=5)),
    "planted_partition": ({"groups": 3, "p_in": 0, "p_out": 1}, nx.planted_partition_graph(3, 4, 0, 1, seed=5)),
    "random_labeled_tree": ({}, nx.random_labeled_tree(12, seed=5)),
    "full_rary_tree": ({"r": 4}, nx.full_rary_tree(4, 12)),
    "ring_of_cliques": ({"groups": 3}, nx.ring_of_cliques(3, 4)),
    "connected_caveman": ({"groups": 3}, nx.connected_caveman_graph(3, 4)),
    "lollipop": ({"m": 5}, nx.lollipop_graph(5, 7)),
    "ladder": ({}, nx.ladder_graph(6)),
    "circular_ladder": ({}, nx.circular_ladder_graph(6)),
}


@pytest.mark.parametrize("name", [graph.__name__ for graph in NETWORKX_GRAPHS])
def test_a_name_gives_the_graph_of_networkx(name):
    knobs, expected = CALLS[name]
    assert nx.utils.edges_equal(build_graph(name, 12, 5, **knobs).edges, expected.edges)


def test_this_networkx_draws_the_graphs_of_stored_runs():
    """A run stores only name and seed. The checksum is that of networkx 3.2 to 3.6."""
    edges = [[*build_graph(name, 32).edges] for name in CALLS]
    assert zlib.crc32(json.dumps(edges).encode()) == 1014565596


def test_a_seed_gives_the_planted_partition_of_stored_runs():
    """The checksum is that of networkx 3.6. The set of the sixth group's nodes, 30 to 35, is not ascending."""
    graphs = [planted_partition_graph(7, 6, p_in, p_out, seed=1) for p_in in (0, 0.5, 1) for p_out in (0, 0.2, 1)]
    edges = [sorted(map(sorted, graph.edges)) for graph in graphs]
    assert zlib.crc32(json.dumps(edges).encode()) == 1497690901


def test_a_disconnected_graph_is_drawn_again():
    assert not nx.is_connected(nx.gnm_random_graph(20, 22, seed=0))
    assert nx.is_connected(build_graph("gnm_random", 20, m=22))


@pytest.mark.parametrize(
    ("name", "n", "knobs", "message"),
    [
        ("barabasi_albert", 8, {"m": 0}, "m: "),
        ("barabasi_albert", 8, {"m": 8}, "n: .* 9"),
        ("barabasi_albert", 10_000, {"m": 500}, "n: .* edges"),
        ("powerlaw_cluster", 8, {"p": 2}, "p: "),
        ("newman_watts_strogatz", 8, {"k": 3}, "k: "),
        ("gnm_random", 8, {"m": 29}, "m: .* 7 to 28"),
        ("gnm_random", 8, {"m": 9.5}, "m: "),
        ("planted_partition", 4, {"p_out": 1e-300}, "graph: .* p_out"),
        ("planted_partition", 4096, {}, "n: .* 2048"),
        ("full_rary_tree", 8, {"r": 0}, "r: "),
        ("ring_of_cliques", 10, {}, "n: .* 8 or 12"),
        ("ring_of_cliques", 8, {"groups": 1}, "groups: "),
        ("connected_caveman", 8, {}, "n: .* 12"),
        ("lollipop", 8, {"m": 9}, "n: .* 9"),
        ("lollipop", 6000, {}, "n: .* edges"),
    ],
)
def test_wrong_parameters_are_named(name, n, knobs, message):
    with pytest.raises(KnobError, match=f"^{message}"):
        build_graph(name, n, **knobs)
