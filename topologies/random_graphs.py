"""Random graphs: random regular, Erdos-Renyi, small world, geometric and directed. All are connected.

The seed that gave the graph is stored as `graph.graph["seed"]`. With this seed the first draw succeeds.
"""

from __future__ import annotations

from math import log, pi, sqrt
from typing import TYPE_CHECKING

import networkx as nx

from topologies.arguments import KnobError, bad_value, finite_number, whole_number
from topologies.randomness import generator, stream_key
from topologies.sizes import MAX_EDGES, check_edges, check_size

if TYPE_CHECKING:
    from collections.abc import Callable

RETRIES = 100
MOST_DRAWN = MAX_EDGES  # nodes and edges in all repeated draws of one graph


def random_regular(n: int, *, degree: int = 4, seed: int = 0) -> nx.Graph[int]:
    """Give every node `degree` neighbours, otherwise uniformly at random; n * degree must be even.

    - `degree`: the number of each node's neighbours
    - `seed`: the seed of the graph
    """
    whole_number("degree", degree, least=2)
    needs = f"n above degree = {degree} with n * degree even"
    check_size("random_regular", n, needs, lambda m: m > degree and m * degree % 2 == 0)
    edges = n * min(degree, n - 1 - degree) / 2  # of the graph that is drawn, which may be the complement
    check_edges("random_regular", n, n * degree / 2, "n or degree")
    # The pairing model almost never succeeds near the complete graph, so a dense graph is drawn as a complement.
    if 2 * degree >= n:
        return connected(
            "random_regular", seed, "raise degree", lambda s: nx.complement(_regular(n, n - 1 - degree, s)), n + edges
        )
    return connected("random_regular", seed, "raise degree", lambda s: _regular(n, degree, s), n + edges)


def _regular(n: int, degree: int, seed: int) -> nx.Graph[int]:
    graph: nx.Graph[int] = nx.empty_graph(n)  # networkx leaves the nodes in the order of the edges drawn
    graph.add_edges_from(nx.random_regular_graph(degree, n, seed=seed).edges)
    return graph


def erdos_renyi(n: int, *, p: float | None = None, seed: int = 0) -> nx.Graph[int]:
    """Connect each pair of nodes with probability `p`, by default 2 ln(n) / n, twice the connectivity threshold.

    - `p`: the probability of each edge
    - `seed`: the seed of the graph
    """
    check_size("erdos_renyi", n)
    chance = min(1.0, 2 * log(n) / n) if p is None else edge_probability("p", p)
    edges = chance * n * (n - 1) / 2
    check_edges("erdos_renyi", n, edges, "n or p")
    return connected("erdos_renyi", seed, "raise p", lambda s: nx.fast_gnp_random_graph(n, chance, seed=s), n + edges)


def watts_strogatz(n: int, *, k: int = 4, p: float = 0.1, seed: int = 0) -> nx.Graph[int]:
    """Connect each node of a ring to its `k` nearest, then rewire each edge with probability `p` (small world).

    - `k`: the even number of each node's neighbours on the ring
    - `p`: the probability that an edge is rewired
    - `seed`: the seed of the graph
    """
    check_ring_lattice("watts_strogatz", n, k)
    check_edges("watts_strogatz", n, n * k / 2, "n or k")
    chance = probability("p", p)
    return connected(
        "watts_strogatz",
        seed,
        "raise k or lower p",
        lambda s: nx.watts_strogatz_graph(n, k, chance, seed=s),
        n + n * k / 2,
    )


def check_ring_lattice(name: str, n: int, k: int) -> None:
    """Raise KnobError unless each node of a ring of n can be connected to its `k` nearest."""
    if whole_number("k", k, least=2) % 2:
        raise bad_value("k", k, f"an even number, k/2 neighbours on either side: try {k - 1} or {k + 1}")
    check_size(name, n, f"more than k = {k}", lambda m: m > k)


def random_geometric(n: int, *, radius: float | None = None, seed: int = 0) -> nx.Graph[int]:
    """Connect random points of the unit square that are within `radius` of each other.

    The node attribute `pos` is the point.

    - `radius`: the longest edge; by default sqrt(2 ln(n) / (pi n)), for a mean degree of about 2 ln(n)
    - `seed`: the seed of the graph
    """
    check_size("random_geometric", n)
    reach = sqrt(2 * log(n) / (pi * n)) if radius is None else finite_number("radius", radius)
    if reach < 0:
        raise bad_value("radius", radius, "at least 0, a distance in the unit square")
    edges = min(1.0, pi * reach * reach) * n * (n - 1) / 2
    check_edges("random_geometric", n, edges, "n or radius")
    return connected(
        "random_geometric", seed, "raise radius", lambda s: nx.random_geometric_graph(n, reach, seed=s), n + edges
    )


def random_directed(n: int, *, degree: int = 2, seed: int = 0) -> nx.DiGraph[int]:
    """Let node i receive from i - 1 and `degree` - 1 random others. Out-degrees differ, so it needs push_sum.

    - `degree`: the number of nodes from which each node receives
    - `seed`: the seed of the graph
    """
    whole_number("degree", degree, least=2)
    check_size("random_directed", n, f"n above degree = {degree}", lambda m: m > degree)
    check_edges("random_directed", n, n * degree, "n or degree")
    stream = generator(whole_number("seed", seed), "random_directed", 0)
    graph: nx.DiGraph[int] = nx.cycle_graph(n, nx.DiGraph)  # which connects it, whatever is drawn
    for i in range(n):
        hops = 1 + stream.choice(n - 2, degree - 1, replace=False)
        graph.add_edges_from(((i + hop) % n, i) for hop in hops.tolist())
    graph.graph["seed"] = seed
    return graph


def connected(
    name: str, seed: int, advice: str, draw: Callable[[int], nx.Graph[int]], size: float = 1.0
) -> nx.Graph[int]:
    """Return the first connected graph among `draw(seed)` and up to RETRIES further keyed draws.

    `size` is the number of nodes and edges: large graphs get fewer draws. Raise KnobError with the `advice` if none is
    connected.
    """
    whole_number("seed", seed)
    draws = 1 + min(RETRIES, int(MOST_DRAWN // size))
    for attempt in range(draws):
        tried = seed if attempt == 0 else stream_key(seed, name, attempt) % 2**32
        graph = draw(tried)
        if nx.is_connected(graph):
            graph.graph["seed"] = tried
            return graph
    raise KnobError("graph", f"got no connected {name} in {draws} draws from seed = {seed}; expected one: {advice}")


def edge_probability(what: str, value: float) -> float:
    """Return a checked probability, or 0 for a tiny one: networkx divides by log(1 - p), which would round to 0."""
    chance = probability(what, value)
    return chance if chance > 1e-15 else 0.0


def probability(what: str, value: float) -> float:
    """Return `value` as a float. Raise KnobError naming `what` unless it is in [0, 1]."""
    number = finite_number(what, value)
    if not 0 <= number <= 1:
        raise bad_value(what, value, "a probability, in [0, 1]")
    return number
