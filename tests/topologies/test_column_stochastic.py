"""Weights whose columns alone sum to 1: where they come from, their checks and their spectral facts."""

import networkx as nx
import numpy as np
import pytest

from topologies import (
    Explicit,
    Periodic,
    Permuted,
    RandomMatching,
    Static,
    Topology,
    column_stochastic,
    facts,
    perron_vector,
    slem,
    stationary_consensus,
    sums_of,
)

EDGES = [(0, 1), (1, 2), (2, 0), (0, 2)]
P = np.array([[1 / 3, 0, 1 / 2], [1 / 3, 1 / 2, 0], [1 / 3, 1 / 2, 1 / 2]])


def test_a_graph_a_file_and_a_matrix_give_the_same_weights(tmp_path):
    nx.write_graphml(nx.DiGraph(EDGES), graph := str(tmp_path / "g.graphml"))
    np.savetxt(digits := str(tmp_path / "w.csv"), P, "%.4f", ",")
    given = (nx.DiGraph(EDGES), P, P.astype(np.float32))
    for schedule in (*map(Explicit.of, given), Static(Topology(graph, 3)), Static(Topology(graph, 3, digits))):
        np.testing.assert_allclose(schedule(0).toarray(), P, rtol=0, atol=1e-15)
        assert sums_of(schedule) == "columns"


def test_the_sums_are_those_of_the_matrices_that_a_schedule_uses():
    star = Topology("star", 5, "push_sum")
    assert sums_of(Periodic(Permuted(star), 2)) == "columns"
    assert sums_of(RandomMatching(star)) == sums_of(Topology("ring", 5, "push_sum")) == "both"


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (P * [1, 1, 0.9], "row . sums to"),
        ([[0, 0.5], [1, 0.5]], r"W\[0, 0\] = 0; expected a positive diagonal"),
        ([[1.1, 0.5], [-0.1, 0.5]], r"W\[1, 0\] = -0.1; expected no negative weight"),
        (nx.DiGraph([(0, 1), (1, 0), (1, 2)]), r"components \{0, 1\}, \{2\}"),
    ],
)
def test_a_matrix_on_which_push_sum_fails_is_refused(given, said):
    with pytest.raises(ValueError, match=said):
        Explicit.of(given)


def test_the_facts_of_a_star_are_known():
    """On an undirected graph a node's mass is proportional to its degree + 1."""
    found = facts(star := Topology("star", 5, "push_sum"))
    assert [found[name] for name in ("least_mass", "most_mass", "imbalance")] == pytest.approx([10 / 13, 25 / 13, 2.5])
    assert (found["slem"], found["effective_neighbours"]) == (pytest.approx(0.5), None)
    with pytest.raises(ValueError, match="rows do not sum to 1"):
        stationary_consensus(star.matrix())


def test_both_ways_to_the_perron_vector_agree_with_lapack(monkeypatch):
    W = Topology("random_directed", 30, knobs=(("degree", 3),)).matrix()
    assert np.diff(W.sparse().indptr).tolist() == [4] * 30
    values, vectors = np.linalg.eig(W.toarray())
    second, first = np.argsort(abs(values))[-2:]
    assert slem(W) == pytest.approx(abs(values[second]), abs=1e-12)
    for most in (30, 0):
        monkeypatch.setattr(column_stochastic, "MOST_SOLVED", most)
        np.testing.assert_allclose(perron_vector(W), vectors[:, first] / vectors[:, first].sum(), rtol=1e-11)
