"""Every rule in WEIGHTS on every graph it accepts: as stochastic as it should be, on the graph's edges, mixing."""

import importlib

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from topologies import GRAPHS, WEIGHTS, Mean, Topology, build_graph, check_mixing_matrix, slem

SIZES = {"hypercube": 16, "barbell": 10, "torus": 12, "random_regular": 11}
OPTIMAL = {"fdla", "fmmc"}


def accepted(graph, rule):
    return rule not in OPTIMAL | {"metropolis_hastings", "max_degree", "lazy"} or not graph.is_directed()


def is_regular(graph):
    return len({d for _, d in graph.degree}) == 1


def sums_by(graph, rule):
    if rule in ("uniform", "shard_size") and not is_regular(graph):
        return "rows"
    pushes = rule == "push_sum" or (rule in ("auto", "edge_weights") and graph.is_directed())
    return "columns" if pushes and not is_regular(graph) else "both"


CASES = [(g, r) for g in GRAPHS for r in WEIGHTS if accepted(build_graph(g, SIZES.get(g, 12)), r)]


def test_most_pairs_are_accepted():
    assert len(CASES) == 26 * 10 + 3 * 5  # undirected and directed graphs


@pytest.mark.slow
@pytest.mark.parametrize(("name", "rule"), CASES)
def test_laws_of_a_mixing_matrix(name, rule):
    graph = build_graph(name, SIZES.get(name, 12))
    W = WEIGHTS[rule](graph)
    dense = W.toarray()
    hears = nx.to_numpy_array(graph).T
    assert W.dtype == np.float64
    assert W.format == "csr"
    assert (np.abs(dense.sum(axis=0) - 1).max() < 1e-12) == (sums_by(graph, rule) != "rows")
    assert (np.abs(dense.sum(axis=1) - 1).max() < 1e-12) == (sums_by(graph, rule) != "columns")
    off_diagonal = (dense != 0) & ~np.eye(len(dense), dtype=bool)
    assert not (off_diagonal & (hears == 0)).any()
    if rule not in OPTIMAL:
        assert (off_diagonal == (hears == 1)).all()
    if rule != "fdla":
        assert dense.min() >= 0
    assert slem(W) < 1
    check_mixing_matrix(W, graph, sums=sums_by(graph, rule))


@pytest.mark.slow
@given(n=st.integers(1, 25), p=st.floats(0.01, 1), seed=st.integers(0, 99), rule=st.sampled_from(sorted(WEIGHTS)))
@settings(max_examples=60, deadline=None)
def test_rules_hold_on_any_undirected_graph_connected_or_not(n, p, seed, rule):
    graph = nx.fast_gnp_random_graph(n, p, seed=seed)
    if rule in OPTIMAL or not accepted(graph, rule):
        rule = "metropolis_hastings"
    check_mixing_matrix(WEIGHTS[rule](graph), graph, allow_disconnected=True, sums=sums_by(graph, rule))


def test_metropolis_hastings_on_a_path():
    third = 1 / 3
    expected = [[2 * third, third, 0], [third, third, third], [0, third, 2 * third]]
    np.testing.assert_allclose(WEIGHTS["metropolis_hastings"](nx.path_graph(3)).toarray(), expected, atol=1e-15)


def test_max_degree_on_a_star():
    W = WEIGHTS["max_degree"](nx.star_graph(3)).toarray()
    np.testing.assert_allclose(W[0], [0.25] * 4)
    np.testing.assert_allclose(W[1], [0.25, 0.75, 0, 0])


def test_lazy_is_half_way_to_the_identity():
    graph = build_graph("grid", 9)
    expected = (np.eye(9) + WEIGHTS["metropolis_hastings"](graph).toarray()) / 2
    np.testing.assert_allclose(WEIGHTS["lazy"](graph).toarray(), expected, atol=1e-15)


def test_uniform_on_the_exponential_graph_hears_ahead():
    W = WEIGHTS["uniform"](build_graph("exponential", 16)).toarray()
    np.testing.assert_allclose(W[3, [3, 4, 5, 7, 11]], 0.2)
    assert np.count_nonzero(W) == 16 * 5


def test_an_edge_of_a_digraph_points_from_sender_to_hearer():
    W = WEIGHTS["uniform"](nx.DiGraph([(0, 1), (1, 2), (2, 0)])).toarray()
    np.testing.assert_allclose(W, [[0.5, 0, 0.5], [0.5, 0.5, 0], [0, 0.5, 0.5]])


def test_auto_is_metropolis_hastings_or_uniform():
    ring, exponential = build_graph("ring", 8), build_graph("exponential", 8)
    assert (WEIGHTS["auto"](ring) != WEIGHTS["metropolis_hastings"](ring)).nnz == 0
    assert (WEIGHTS["auto"](exponential) != WEIGHTS["uniform"](exponential)).nnz == 0
    assert Topology("ring", 8).weights_used() == "metropolis_hastings"
    assert Topology("exponential", 8).weights_used() == "uniform"


@pytest.mark.parametrize("rule", ["metropolis_hastings", "max_degree", "lazy", "fdla", "fmmc"])
def test_undirected_rules_refuse_digraphs(rule):
    with pytest.raises(ValueError, match=f"expected an undirected one for {rule} weights"):
        WEIGHTS[rule](build_graph("exponential", 8))


def test_uniform_averages_what_a_node_receives():
    assert WEIGHTS["uniform"](nx.DiGraph([(0, 1)])).toarray().tolist() == [[1, 0], [0.5, 0.5]]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["path", "star", "grid", "barbell", "binary_tree", "ring"])
def test_optimal_weights_are_no_slower(name):
    graph = build_graph(name, 10)
    plain = slem(WEIGHTS["metropolis_hastings"](graph))
    fastest, chain = slem(WEIGHTS["fdla"](graph)), slem(WEIGHTS["fmmc"](graph))
    assert fastest <= chain + 1e-6
    assert chain <= plain + 1e-6


def test_fastest_weights_of_a_star():
    # Xiao and Boyd 2004: the best constant edge weight 2 / (lambda_1 + lambda_{n-1}) of L, which has 1 and n.
    assert slem(WEIGHTS["fdla"](build_graph("star", 9))) == pytest.approx(8 / 10, abs=1e-6)


def test_fastest_weights_of_a_path_of_three_are_known():
    # One weight w: W - J has eigenvalues 1 - w and 1 - 3w, equal in modulus at w = 1/2.
    W = WEIGHTS["fdla"](nx.path_graph(3)).toarray()
    np.testing.assert_allclose(W, [[0.5, 0.5, 0], [0.5, 0, 0.5], [0, 0.5, 0.5]], atol=1e-5)


def test_optimal_weights_have_a_limit():
    with pytest.raises(ValueError, match="got n = 101"):
        WEIGHTS["fdla"](build_graph("ring", 101))


def test_optimal_weights_without_cvxpy_name_the_extra(monkeypatch):
    real = importlib.import_module

    def missing(name, *rest):
        if name == "cvxpy":
            raise ImportError(name)
        return real(name, *rest)

    monkeypatch.setattr("topologies.optimal_weights.import_module", missing)
    with pytest.raises(ValueError, match="need cvxpy: pip install cvxpy"):
        WEIGHTS["fmmc"](build_graph("ring", 5))


def test_named_nodes_are_sorted():
    assert (WEIGHTS["auto"](nx.path_graph("bac")) != WEIGHTS["auto"](nx.star_graph(2))).nnz == 0


def test_self_loops_and_parallel_edges_do_not_count():
    clean, messy = nx.path_graph(3), nx.MultiGraph([(0, 1), (0, 1), (1, 2), (2, 2)])
    difference = WEIGHTS["auto"](clean) - WEIGHTS["auto"](messy)
    assert abs(difference).max() == 0


@pytest.mark.parametrize("rule", sorted(set(WEIGHTS) - {"lazy", "shard_size"}))
def test_every_other_rule_is_the_mean_on_the_complete_graph(rule):
    np.testing.assert_allclose(WEIGHTS[rule](build_graph("complete", 6)).toarray(), 1 / 6, atol=1e-6)
    assert Topology("complete", 6, rule).matrix() == Mean(6)


def test_a_fastest_chain_has_no_negative_entry_where_the_solver_oversteps():
    W = WEIGHTS["fmmc"](nx.complete_bipartite_graph(2, 5)).toarray()
    assert W.min() >= -1e-15
    assert slem(W) == pytest.approx(0.6, abs=1e-6)


def test_a_solver_that_fails_is_told(monkeypatch):
    cvxpy = pytest.importorskip("cvxpy")

    def failing(*arguments, **options):
        raise cvxpy.SolverError("no luck")

    monkeypatch.setattr(cvxpy.Problem, "solve", failing)
    with pytest.raises(ValueError, match=r"the solver found no optimal weights \(it failed\): use weights = 'auto'"):
        WEIGHTS["fdla"](build_graph("path", 4))
