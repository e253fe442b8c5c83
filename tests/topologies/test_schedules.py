"""Every schedule: W_t has its declared sums, is a function of the step alone, and repeats with the stated period."""

import pickle

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from topologies import (
    SCHEDULES,
    BaseK,
    Dense,
    EpidemicLocal,
    EpidemicOracle,
    Explicit,
    Identity,
    Mean,
    OdEquiDyn,
    OnePeerExponential,
    OnePeerRing,
    Periodic,
    Permutation,
    Permuted,
    PostLocal,
    RandomMatching,
    RandomPull,
    Static,
    Topology,
    build_graph,
    check_mixing_matrix,
    check_schedule,
    spectrum,
    sums_of,
)
from topologies.schedules import gossips, maximal_matching

GRID = Topology("grid", 12)
EXAMPLES = [
    Static(GRID),
    OnePeerExponential(8),
    OnePeerExponential(11),
    OnePeerExponential(1),
    RandomMatching(GRID, seed=3),
    RandomMatching(Topology("complete", 9), seed=3),
    RandomMatching(Topology("ring", 1)),
    Permuted(GRID, seed=3),
    Permuted(Topology("exponential", 10)),
    Periodic(Static(GRID), 4),
    Periodic(OnePeerExponential(8), 3),
    Periodic(RandomMatching(GRID), 2),
    PostLocal(OnePeerExponential(8), 3, 2),
    Explicit.of(nx.path_graph(5)),
    BaseK(14, 2),
    EpidemicOracle(8, 3, seed=3),
    EpidemicLocal(7, 3, seed=3),
    OdEquiDyn(7, 0.8, seed=3),
    RandomPull(7, 2.5, seed=3),
    *map(OnePeerRing, (1, 2, 6)),
]


def test_every_schedule_of_the_table_is_tested():
    assert {type(schedule) for schedule in EXAMPLES} == set(SCHEDULES.values())


@pytest.mark.slow
@pytest.mark.parametrize("schedule", EXAMPLES, ids=repr)
@given(step=st.integers(0, 10**9))
@settings(max_examples=8, deadline=None)
def test_laws_of_a_schedule(schedule, step):
    W = schedule(step)
    assert W.shape == (schedule.n, schedule.n)
    check_mixing_matrix(W, allow_disconnected=True, sums=sums_of(schedule))
    copy = pickle.loads(pickle.dumps(schedule))
    assert copy == schedule
    assert hash(copy) == hash(schedule)
    copy(step + 1)
    np.testing.assert_array_equal(copy(step).toarray(), W.toarray())
    if schedule.period is not None:
        np.testing.assert_array_equal(schedule(step + schedule.period).toarray(), W.toarray())


@pytest.mark.parametrize("n", [1, 2, 8, 16, 64])
def test_one_peer_exponential_averages_exactly_in_log_n_steps(n):
    schedule = OnePeerExponential(n)
    product = np.eye(n)
    for step in range(5, 5 + schedule.period):
        product = schedule(step).toarray() @ product
    np.testing.assert_allclose(product, 1 / n, atol=1e-15)
    assert schedule.period == max(1, int(np.log2(n)))


def test_one_peer_exponential_needs_all_its_steps():
    schedule = OnePeerExponential(16)
    product = schedule(2).toarray() @ schedule(1).toarray() @ schedule(0).toarray()
    assert np.abs(product - 1 / 16).max() > 0.05


def test_one_peer_exponential_uses_the_edges_of_the_exponential_graph():
    for step in range(4):
        check_mixing_matrix(OnePeerExponential(11)(step), build_graph("exponential", 11), allow_disconnected=True)
    assert OnePeerExponential(11)(2).toarray()[9, 2] == 0.5


@pytest.mark.parametrize("topology", [GRID, Topology("star", 7), Topology("complete", 9), Topology("complete", 8)])
def test_random_matching_is_a_maximal_matching_of_the_edges(topology):
    graph = topology.graph_object()
    for step in range(20):
        W = RandomMatching(topology, seed=1)(step)
        matched = {(i, int(j)) for i, j in enumerate(W.partner) if i < j}
        assert isinstance(W, Permutation)
        assert nx.is_maximal_matching(graph, matched)
        np.testing.assert_array_equal(W.partner[W.partner], np.arange(topology.n))
        np.testing.assert_array_equal(W.toarray(), W.toarray().T)


def test_random_matching_is_fresh_each_step_and_keyed_by_its_seed():
    partners = [
        tuple(RandomMatching(Topology("complete", 20), seed)(step).partner) for seed in (0, 1) for step in (0, 1)
    ]
    assert len(set(partners)) == 4


@pytest.mark.slow
def test_random_matching_of_the_complete_graph_meets_everybody_alike():
    schedule = RandomMatching(Topology("complete", 6))
    met = sum(schedule(step).toarray() for step in range(1500)) / 1500
    np.testing.assert_allclose(met, np.where(np.eye(6), 0.5, 0.1), atol=0.02)


@given(n=st.integers(2, 30), p=st.floats(0.05, 1), seed=st.integers(0, 999))
@settings(max_examples=50, deadline=None)
def test_matching_in_rounds_is_the_greedy_matching(n, p, seed):
    edges = np.array(nx.fast_gnp_random_graph(n, p, seed=seed).edges, dtype=int).reshape(-1, 2)
    edges = np.random.default_rng(seed).permutation(edges)
    taken, greedy = set(), set()
    for i, j in edges.tolist():
        if not {i, j} & taken:
            taken |= {i, j}
            greedy.add((i, j))
    assert {tuple(pair) for pair in maximal_matching(edges, n).tolist()} == greedy


def test_random_matching_refuses_a_digraph():
    with pytest.raises(ValueError, match="graph: "):
        RandomMatching(Topology("exponential", 8))(0)


@pytest.mark.parametrize("topology", [GRID, Topology("exponential", 10)])
def test_permuted_keeps_the_spectrum_and_the_diagonal(topology):
    W = topology.matrix().toarray()
    first, second = (Permuted(topology, seed=2)(step).toarray() for step in (0, 1))
    assert (first != second).any()
    for shuffled in (first, second):
        np.testing.assert_allclose(np.sort(np.diag(shuffled)), np.sort(np.diag(W)), atol=1e-15)
        distances = np.abs(spectrum(shuffled)[:, None] - spectrum(W)[None, :])
        assert distances.min(axis=0).max() < 1e-9
        assert distances.min(axis=1).max() < 1e-9
        np.testing.assert_allclose(np.trace(shuffled @ shuffled), np.trace(W @ W), atol=1e-12)


def test_permuted_mean_is_the_mean():
    assert Permuted(Topology("complete", 5))(7) == Mean(5)


@pytest.mark.slow
def test_permuted_ring_contracts_like_a_random_relabelling():
    """dsgd-sam.md 1.6, third column: S_AWC = 1.318, from E tr(W Pi W^T) = (||W||_F^2 - 1) / (m - 1) a step."""
    schedule = Permuted(Topology("ring", 16))
    X, total = np.eye(16) - 1 / 16, 0.0
    for step in range(600):
        W = schedule(step).toarray()
        X = W @ X @ W.T + np.eye(16) - 1 / 16
        total += np.trace(X) / 16
    assert total / 600 == pytest.approx(1.318, abs=0.005)


def test_periodic_gossips_at_the_end_of_each_period():
    schedule = Periodic(OnePeerExponential(8), 3)
    kinds = [type(schedule(step)) for step in range(6)]
    assert kinds == [Identity, Identity, Permutation] * 2
    assert schedule.period == 9
    for turn in range(3):
        np.testing.assert_array_equal(schedule(3 * turn + 2).partner, OnePeerExponential(8)(turn).partner)
    assert Periodic(RandomMatching(GRID), 2).period is None


def test_post_local_gossips_at_every_step_before_its_start_and_then_seldom():
    schedule = PostLocal(OnePeerExponential(8), 3, start=4)
    kinds = [type(schedule(step)) for step in range(9)]
    assert kinds == [Permutation] * 4 + [Identity, Permutation, Identity, Identity, Permutation]
    assert gossips(schedule, 9) == (6, OnePeerExponential(8))
    assert gossips(Periodic(schedule, 2), 18) == (6, OnePeerExponential(8))


def test_post_local_checks_its_graph_at_once_although_it_begins_with_local_steps():
    class Doubled:
        n, period = 4, 1

        def __call__(self, step):
            return Dense(2 * np.eye(4))

    with pytest.raises(ValueError, match="sum"):
        check_schedule(PostLocal(Doubled(), 2, 0))


@pytest.mark.parametrize(
    ("make", "sentence"),
    [
        (lambda: Periodic(Static(GRID), 0), "every: "),
        (lambda: PostLocal(Static(GRID), 2, -1), "start: "),
        (lambda: Periodic(Static(GRID), 2.5), "every: "),
        (lambda: OnePeerExponential(0), "n: "),
        (lambda: RandomMatching(GRID, seed="a"), "seed: "),
        (lambda: Permuted(GRID, seed=1.5), "seed: "),
        (lambda: BaseK(8, 0), "k: got 0; "),
        (lambda: BaseK(2**20, 1000), "n: .* edges"),
        (lambda: EpidemicOracle(7, 3), "neighbours: got 3; expected an even number with the odd n = 7: try 2 or 4"),
        (lambda: EpidemicOracle(8, 0), "neighbours: got 0; "),
        (lambda: EpidemicLocal(4), "neighbours: got 4; expected at most 3"),
        (lambda: EpidemicLocal(8, seed="a"), "seed: "),
        (lambda: RandomPull(8, 0), "neighbours: got 0; "),
        (lambda: RandomPull(8, float("nan")), "neighbours: "),
        (lambda: RandomPull(8, 7.5), "neighbours: got 7.5; expected at most 7"),
        (lambda: RandomPull(2**20, 10), "n: .* edges"),
        (lambda: OnePeerRing(7), "n: got 7; .* 6 or 8"),
        (lambda: OdEquiDyn(8, 0), "share: "),
        (lambda: OdEquiDyn(8, float("nan")), "share: "),
    ],
)
def test_wrong_numbers_are_refused_at_once(make, sentence):
    with pytest.raises(ValueError, match=sentence):
        make()


class Own:
    """A schedule of the user's own, with an identity in the first step."""

    n, period = 4, 2

    def __init__(self, second):
        self.second = second

    def __call__(self, step):
        return self.second if step % 2 else Identity(4)


@pytest.mark.parametrize(
    ("second", "sentence"),
    [
        (Dense(2 * np.eye(4)), "got a mixing matrix whose row 0 sums to 2; "),
        (Dense(np.eye(3)), r"got Dense of shape \(3, 3\) in step 1; expected .* of shape \(4, 4\)"),
        (np.eye(4), "got ndarray of shape"),
    ],
)
def test_a_schedule_of_one_s_own_must_average(second, sentence):
    check_schedule(Own(Permutation([1, 0, 3, 2])))
    with pytest.raises(ValueError, match=sentence):
        check_schedule(Own(second))
