"""Common generators of networkx, named as there without `_graph`: scale-free graphs, communities, trees and ladders.

Each function checks its parameters and counts its edges for `_generate`. Unlike in networkx, `n` is always the number
of nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import combinations
from math import ceil, floor, log
from random import Random
from typing import Any

import networkx as nx

from topologies.arguments import bad_value, whole_number
from topologies.random_graphs import check_ring_lattice, connected, edge_probability, probability
from topologies.sizes import check_edges, check_size

MAX_PLANTED = 2048  # nodes: all pairs of groups, and of nodes in a group, are visited, however few edges there are


def barabasi_albert(n: int, *, m: int = 2, seed: int = 0) -> nx.Graph[int]:
    """Attach each new node to `m` earlier ones, preferring those of high degree (scale-free).

    - `m`: the number of edges of each new node
    - `seed`: the seed of the graph
    """
    whole_number("m", m, least=1)
    check_size("barabasi_albert", n, f"more than m = {m}", lambda size: size > m)
    return _generate(nx.barabasi_albert_graph, (n, m), n, edges=m * (n - m), seed=seed)


def powerlaw_cluster(n: int, *, m: int = 2, p: float = 0.5, seed: int = 0) -> nx.Graph[int]:
    """Grow a scale-free graph by `m` edges per node, closing triangles with probability `p` (Holme-Kim).

    - `m`: the number of edges of each new node
    - `p`: the probability of closing a triangle after an edge
    - `seed`: the seed of the graph
    """
    whole_number("m", m, least=1)
    check_size("powerlaw_cluster", n, f"more than m = {m}", lambda size: size > m)
    return _generate(nx.powerlaw_cluster_graph, (n, m, probability("p", p)), n, edges=m * (n - m), seed=seed)


def newman_watts_strogatz(n: int, *, k: int = 4, p: float = 0.1, seed: int = 0) -> nx.Graph[int]:
    """Connect each node of a ring to its `k` nearest, then add a shortcut per edge with probability `p`.

    - `k`: the even number of each node's neighbours on the ring
    - `p`: the probability that an edge gets a shortcut
    - `seed`: the seed of the graph
    """
    check_ring_lattice("newman_watts_strogatz", n, k)
    edges = (1 + probability("p", p)) * n * k / 2
    return _generate(nx.newman_watts_strogatz_graph, (n, k, p), n, edges, seed)


def gnm_random(n: int, *, m: int | None = None, seed: int = 0) -> nx.Graph[int]:
    """Choose `m` edges uniformly at random, by default n ln(n), twice the connectivity threshold.

    - `m`: the number of edges
    - `seed`: the seed of the graph
    """
    check_size("gnm_random", n)
    pairs = n * (n - 1) // 2
    edges = min(pairs, ceil(n * log(n))) if m is None else whole_number("m", m)
    if not n - 1 <= edges <= pairs:
        raise bad_value("m", m, f"{n - 1} to {pairs} edges for a connected graph of {n} nodes")
    return _generate(nx.gnm_random_graph, (n, edges), n, edges, seed, advice="raise m")


def planted_partition(
    n: int, *, groups: int = 2, p_in: float = 0.8, p_out: float = 0.1, seed: int = 0
) -> nx.Graph[int]:
    """Connect nodes with probability `p_in` within equal `groups`, and `p_out` between (stochastic block model).

    - `groups`: the number of groups, a divisor of n
    - `p_in`: the probability of an edge within a group
    - `p_out`: the probability of an edge between two groups
    - `seed`: the seed of the graph
    """
    if whole_number("n", n) > MAX_PLANTED:
        raise bad_value("n", n, f"at most {MAX_PLANTED} nodes for planted_partition; give a larger graph as a file")
    size = _group_size("planted_partition", n, groups, least=2)
    p_in, p_out = edge_probability("p_in", p_in), edge_probability("p_out", p_out)
    edges = n * (p_in * (size - 1) + p_out * (n - size)) / 2
    arguments = (groups, size, p_in, p_out)
    return _generate(planted_partition_graph, arguments, n, edges, seed, advice="raise p_in or p_out")


def planted_partition_graph(groups: int, size: int, p_in: float, p_out: float, seed: int) -> nx.Graph[int]:
    """Draw the graph that a seed gives in networkx 3.2 to 3.6. In 3.7 it gives another, and runs store only the seed.

    That fixes the order of the draws: a group's nodes come in the order of their set, and one draw is unused.
    """
    random = Random(seed)
    members = [list(set(range(start, start + size))) for start in range(0, groups * size, size)]
    graph: nx.Graph[int] = nx.Graph()
    for index, group in enumerate(members):
        graph.add_edges_from(pair for pair in combinations(group, 2) if random.random() < p_in)
        if 0 < p_in < 1:
            random.random()
        for other in members[index + 1 :]:
            places = _successes(size * size, p_out, random)
            graph.add_edges_from((group[place // size], other[place % size]) for place in places)
    return graph


def _successes(trials: int, p: float, random: Random) -> Iterator[int]:
    """Yield the numbers of the trials that succeed, by drawing the geometric gaps between them."""
    if p in (0, 1):
        yield from range(trials if p else 0)
        return
    place = -1
    while (place := place + 1 + floor(log(random.random()) / log(1 - p))) < trials:
        yield place


def random_labeled_tree(n: int, *, seed: int = 0) -> nx.Graph[int]:
    """Choose one of all trees on n nodes, uniformly at random.

    - `seed`: the seed of the graph
    """
    check_size("random_labeled_tree", n)
    return _generate(nx.random_labeled_tree, (n,), n, edges=n - 1, seed=seed)


def full_rary_tree(n: int, *, r: int = 3) -> nx.Graph[int]:
    """Fill a tree level by level, with `r` children per node.

    - `r`: the number of each node's children
    """
    check_size("full_rary_tree", n)
    children = min(whole_number("r", r, least=1), n)
    return _generate(nx.full_rary_tree, (children, n), n, edges=n - 1)


def ring_of_cliques(n: int, *, groups: int = 4) -> nx.Graph[int]:
    """Join `groups` equal cliques in a ring, by one more edge from each to the next.

    - `groups`: the number of cliques, a divisor of n
    """
    size = _group_size("ring_of_cliques", n, groups, least=2)
    return _generate(nx.ring_of_cliques, (groups, size), n, edges=n * (size - 1) / 2 + groups)


def connected_caveman(n: int, *, groups: int = 4) -> nx.Graph[int]:
    """Join `groups` equal cliques in a ring, by rewiring one edge of each.

    - `groups`: the number of cliques, a divisor of n
    """
    size = _group_size("connected_caveman", n, groups, least=3)  # a clique of two would lose its only edge
    return _generate(nx.connected_caveman_graph, (groups, size), n, edges=n * (size - 1) / 2)


def lollipop(n: int, *, m: int | None = None) -> nx.Graph[int]:
    """Attach a path to a clique of `m` nodes, by default half of all nodes.

    - `m`: the number of nodes in the clique
    """
    least = 2 if m is None else whole_number("m", m, least=2)
    check_size("lollipop", n, f"at least the clique's {least} nodes", lambda size: size >= least)
    clique = m or max(2, n // 2)
    return _generate(nx.lollipop_graph, (clique, n - clique), n, edges=clique * (clique - 1) / 2 + n - clique)


def ladder(n: int) -> nx.Graph[int]:
    """Join two paths of n/2 nodes, node by node."""
    check_size("ladder", n, "an even number", lambda size: size % 2 == 0)
    return _generate(nx.ladder_graph, (n // 2,), n, edges=3 * n / 2 - 2)


def circular_ladder(n: int) -> nx.Graph[int]:
    """Join two rings of n/2 nodes, node by node: 3 neighbours each."""
    check_size("circular_ladder", n, "an even number, at least 6", lambda size: size >= 6 and size % 2 == 0)
    return _generate(nx.circular_ladder_graph, (n // 2,), n, edges=3 * n / 2)


def _group_size(name: str, n: int, groups: int, least: int) -> int:
    """Return the number of nodes per group. Raise KnobError unless n divides into groups of at least `least`."""
    whole_number("groups", groups, least=2)
    needs = f"a multiple of groups = {groups}, at least {least * groups}"
    check_size(name, n, needs, lambda size: size >= least * groups and size % groups == 0)
    return n // groups


def _generate(
    generator: Callable[..., Any],
    arguments: tuple[float, ...],
    n: int,
    edges: float,
    seed: int | None = None,
    advice: str = "use another seed",
) -> nx.Graph[int]:
    """Call a networkx generator unless it would create too many `edges`. With a seed, redraw a disconnected graph."""
    name = generator.__name__.removesuffix("_graph")
    check_edges(name, n, edges, "n, or parameters that give fewer edges")

    def create(**options: int) -> nx.Graph[int]:
        # Random matchings depend on the order of the edges, which networkx does not promise.
        graph: nx.Graph[int] = nx.empty_graph(n)
        graph.add_edges_from(sorted((min(edge), max(edge)) for edge in generator(*arguments, **options).edges))
        return graph

    if seed is None:
        return create()
    return connected(name, seed, advice, lambda key: create(seed=key), n + edges)


NETWORKX_GRAPHS: tuple[Callable[..., nx.Graph[int]], ...] = (
    barabasi_albert,
    powerlaw_cluster,
    newman_watts_strogatz,
    gnm_random,
    planted_partition,
    random_labeled_tree,
    full_rary_tree,
    ring_of_cliques,
    connected_caveman,
    lollipop,
    ladder,
    circular_ladder,
)
