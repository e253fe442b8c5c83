"""The laws of Base-(k+1), Epidemic Learning and OD-EquiDyn, and the rates of all schedules."""

import hashlib
import math
from itertools import combinations, permutations, product

import numpy as np
import pytest
import torch

import dsgd
from dsgd.checks.fit import check
from dsgd.ensemble.params import as_rows
from dsgd.gossip import Local
from dsgd.gossip.local import KEPT
from dsgd.sam_equivalence.assumptions import broken
from topologies import (
    BaseK,
    EpidemicLocal,
    EpidemicOracle,
    Explicit,
    Identity,
    Mean,
    OdEquiDyn,
    OnePeerExponential,
    OnePeerRing,
    Periodic,
    Permuted,
    PostLocal,
    RandomMatching,
    RandomPull,
    Sparse,
    Static,
    Topology,
    rates,
    schedule_facts,
    slem,
)

# From the authors' code, yukiTakezawa/BaseGraph at c89b116: the periods at SIZES for each k, and `digest` of its
# matrices for k from 1 to 4 and n from k + 1 to 26.
SIZES = 5, 6, 12, 16, 25, 100
PERIODS = {1: [5, 4, 5, 4, 9, 11], 2: [3, 2, 3, 4, 6, 8], 3: [3, 2, 2, 2, 5, 6], 4: [1, 2, 2, 2, 2, 3]}
DIGEST = "d701d7b3f1f1223a"


def digest(matrices):
    """The factor puts no weight near a half, where the authors' float32 could round the other way."""
    return hashlib.sha256(b"".join(np.rint(w * 997.13579).astype("<i8").tobytes() for w in matrices)).hexdigest()[:16]


def waves(n):
    return np.sin(np.outer(np.arange(1, n + 1), [1, 2]))


def spread(x):
    """Of each ensemble in (..., n, d)."""
    return x.var(axis=-2).sum(axis=-1)


def mixed(schedule, x, steps):
    """Return what a run's communicator makes of x in each of these steps alone."""
    local, p = Local(schedule.n), as_rows(torch.from_numpy(x))
    found = np.array([local.mix(p, schedule(step)).matrix.numpy() for step in steps])
    assert len(local._kept) <= KEPT
    return found


def assert_mean(values, expected):
    """Within four standard errors."""
    assert np.all(np.abs(values.mean(axis=0) - expected) < 4 * values.std(axis=0) / math.sqrt(len(values)))


def gossiped(small, schedule, steps, **fields):
    """Return the replicas (n, d) of a run that starts them apart and learns nothing."""
    run = small(topology=schedule, steps=steps, starts="own", learning_rate=Still(), **fields)
    return torch.cat([leaf.flatten(1) for leaf in dsgd.train(run, device="cpu").params.values()], dim=1).numpy()


class Still:
    def at(self, step, steps):
        return 1e-300


class Own:
    """A schedule without what it knows of itself."""

    def __init__(self, inner, sums="both"):
        self.inner, self.n, self.period, self.sums = inner, inner.n, inner.period, sums

    def __call__(self, step):
        return self.inner(step)


@pytest.mark.slow
@pytest.mark.parametrize("k", PERIODS)
def test_base_k_reaches_the_mean_with_k_neighbours_in_the_authors_period(k):
    assert [BaseK(n, k).period for n in SIZES] == PERIODS[k]
    for n in range(1, 41):
        schedule, local, p = BaseK(n, k), Local(n), as_rows(torch.eye(n, dtype=torch.float64))
        assert schedule.period <= 2 * math.log(n, k + 1) + 2
        for step in range(schedule.period):
            w = schedule(step).toarray()
            assert np.array_equal(w, w.T)
            assert w.min() >= 0
            assert (w > 0).sum(axis=1).max() <= k + 1
            p = local.mix(p, schedule(step))
        assert (p.matrix - 1 / n).abs().max() < 1e-15


@pytest.mark.slow
def test_base_k_has_the_authors_matrices():
    schedules = [BaseK(n, k) for k in range(1, 5) for n in range(k + 1, 27)]
    assert digest(one(step).toarray() for one in schedules for step in range(one.period)) == DIGEST


@pytest.mark.slow
@pytest.mark.parametrize(("n", "k"), [(4999, 1), (5000, 2), (4999, 40)])
def test_base_k_of_thousands_is_sparse(n, k):
    schedule, x = BaseK(n, k), waves(n)
    for step in range(schedule.period):
        assert schedule(step).csr.nnz <= n * (k + 1)
        assert schedule(step) is schedule(step + schedule.period)
        x = schedule(step).csr @ x
    np.testing.assert_allclose(x - waves(n).mean(axis=0), 0, atol=1e-15)
    assert BaseK(n, n - 1)(0) == Mean(n)


@pytest.mark.slow
def test_a_run_with_local_steps_has_the_exact_mean_after_a_period_of_rounds(small):
    schedule = BaseK(5)  # of 5 matrices; if 5 local steps counted, every round would take the last one
    start = gossiped(small, schedule, 1, local_steps=5)
    before, after = (gossiped(small, schedule, steps, local_steps=5) for steps in (24, 25))
    assert spread(before) > 1e-3 * spread(start)
    np.testing.assert_allclose(after - start.mean(axis=0), 0, atol=1e-15)


@pytest.mark.slow
@pytest.mark.parametrize(
    "schedule", [EpidemicOracle(6, 3), EpidemicLocal(6, 2), OdEquiDyn(6, 0.7), RandomPull(6, 0.2)], ids=repr
)
def test_a_run_takes_one_matrix_for_each_round(small, schedule):
    x = gossiped(small, schedule, 1, local_steps=2)
    for turn in range(3):
        x = schedule(turn).toarray() @ x
    np.testing.assert_allclose(gossiped(small, schedule, 6, local_steps=2), x, atol=1e-15, rtol=0)


@pytest.mark.parametrize(("n", "s"), [(6, 1), (6, 2), (6, 3), (7, 4), (8, 6)])
def test_epidemic_oracle_is_regular_and_symmetric(n, s):
    w = EpidemicOracle(n, s)(3).toarray()
    np.testing.assert_array_equal(w, w.T)
    np.testing.assert_array_equal(np.sort(w), [[0] * (n - s - 1) + [1 / (s + 1)] * (s + 1)] * n)
    assert w.diagonal().all()


PUSHED = Permuted(Topology("random_directed", 6))  # only its columns sum to 1


@pytest.mark.parametrize(
    "schedule", [EpidemicOracle(6, 2), EpidemicOracle(6, 3), Permuted(Topology("star", 6)), PUSHED]
)
def test_the_rate_of_a_permuted_matrix_is_its_mean_over_all_orders(schedule):
    orders, x = np.array([*permutations(range(6))]), waves(6) - waves(6).mean(axis=0)
    every = schedule(0).toarray()[orders[:, :, None], orders[:, None, :]]
    assert spread(every @ x).mean() / spread(x) == pytest.approx(schedule.spread_kept(), abs=1e-14)


@pytest.mark.parametrize(("n", "s"), [(3, 1), (5, 2), (5, 3)])
def test_the_rates_of_epidemic_local_are_its_means_over_all_graphs(n, s):
    choices = [[np.isin(range(n), (j, *to)) for to in combinations({*range(n)} - {j}, s)] for j in range(n)]
    heard, x, schedule = np.array([*product(*choices)]).swapaxes(1, 2), waves(n), EpidemicLocal(n, s)
    y = heard / heard.sum(axis=2, keepdims=True) @ x
    moves = y.mean(axis=1) - x.mean(axis=0)
    kept, moved = spread(y).mean() / spread(x), (moves**2).sum(axis=1).mean() / spread(x)
    assert (kept, moved) == pytest.approx((schedule.spread_kept(), schedule.mean_moves()), abs=1e-14)
    assert kept + moved == pytest.approx((1 - (1 - s / (n - 1)) ** n) / s - 1 / (n - 1), abs=1e-14)
    np.testing.assert_allclose(moves.mean(axis=0), 0, atol=1e-14)
    assert moved > 1e-3


def pulls(n, neighbours, replica):
    """Return all rows of W that a replica of random_pull can have, and their probabilities."""
    rows, chances = [], []
    for count in {math.floor(neighbours), math.ceil(neighbours)}:
        for others in combinations({*range(n)} - {replica}, count):
            rows.append(np.isin(range(n), (replica, *others)) / (count + 1))
            chances.append((1 - abs(count - neighbours)) / math.comb(n - 1, count))
    return np.array(rows), np.array(chances)


@pytest.mark.parametrize("neighbours", [0.2, 1.3, 2, 2.5, 3])
def test_the_rates_of_random_pull_are_its_means_over_all_graphs(neighbours):
    rows, chances = zip(*(pulls(4, neighbours, replica) for replica in range(4)), strict=True)
    x, schedule = waves(4), RandomPull(4, neighbours)
    y, chance = np.array([*product(*rows)]) @ x, np.prod([*product(*chances)], axis=1)
    moves = ((y.mean(axis=1) - x.mean(axis=0)) ** 2).sum(axis=1)
    assert chance @ spread(y) / spread(x) == pytest.approx(schedule.spread_kept(), abs=1e-14)
    assert chance @ moves / spread(x) == pytest.approx(schedule.mean_moves(), abs=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("neighbours", [1.3, *(pytest.param(k, marks=pytest.mark.thorough) for k in (0.2, 2))])
def test_random_pull_draws_each_row_with_its_probability(neighbours):
    w = mixed(RandomPull(4, neighbours), np.eye(4), range(400))
    for replica in range(4):
        rows, chances = pulls(4, neighbours, replica)
        drawn = (w[:, replica, None] == rows).all(axis=2)
        assert drawn.any(axis=1).all()
        assert_mean(drawn, chances)


@pytest.mark.slow
def test_epidemic_local_draws_all_receivers_alike_and_keeps_the_mean_on_average():
    schedule, x = EpidemicLocal(5, 2, seed=1), waves(5)
    w = mixed(schedule, np.eye(5), range(600))
    np.testing.assert_allclose(w * (w > 0).sum(axis=2, keepdims=True), w > 0)
    assert ((w > 0).sum(axis=1) == 3).all()
    for sender in range(5):
        receivers, kinds = np.unique(w[:, :, sender] > 0, axis=0, return_inverse=True)
        assert receivers[:, sender].all()
        assert_mean(np.eye(6)[kinds.ravel()], 1 / 6)
    moves = (w @ x).mean(axis=1) - x.mean(axis=0)
    assert_mean(moves, 0)
    assert_mean((moves**2).sum(axis=1) / spread(x), schedule.mean_moves())


@pytest.mark.parametrize(
    "schedule",
    [
        EpidemicOracle(25, 2),
        EpidemicLocal(25, 3),
        Permuted(Topology("ring", 25)),
        RandomMatching(Topology("complete", 9)),
    ],
    ids=repr,
)
@pytest.mark.slow
def test_draws_keep_their_rate(schedule):
    x = waves(schedule.n)
    assert_mean(spread(mixed(schedule, x, range(200))) / spread(x), schedule.spread_kept())


@pytest.mark.parametrize(("share", "kept"), [(0.5, 0.480), (1, 1 - 2 / 25)])
def test_od_equidyn_keeps_the_share_of_the_authors(share, kept):
    """kexinjinnn/EquiTopo keeps 0.480 at n = 25 and share 1/2."""
    schedule, x = OdEquiDyn(25, share), waves(25)
    steps = {int(schedule(step).partner[0]): step for step in range(200)}
    assert sorted(steps) == [*range(1, 25)]
    assert spread(mixed(schedule, x, steps.values())).mean() / spread(x) == pytest.approx(kept, abs=1e-14)
    assert schedule.spread_kept() == pytest.approx(kept, abs=1e-14)


@pytest.mark.parametrize("kind", [EpidemicOracle, EpidemicLocal, OdEquiDyn, RandomPull])
def test_draws_differ_by_seed_and_step_and_one_replica_hears_nobody(kind):
    assert len({kind(100, seed=seed)(step).toarray().tobytes() for seed in (0, 1) for step in (0, 1)}) == 4
    assert kind(1)(0) == Identity(1)


def test_one_peer_ring_alternates_between_the_matchings_of_dsgd_ac():
    first = np.kron(np.eye(4), np.full((2, 2), 0.5))
    second = np.roll(first, 1, axis=(0, 1))
    np.testing.assert_array_equal([OnePeerRing(8)(step).toarray() for step in range(3)], [first, second, first])


@pytest.mark.parametrize("n", [2, 4, 6, 16])
def test_the_rate_of_one_peer_ring_is_that_of_its_two_matrices(n):
    schedule = OnePeerRing(n)
    both = schedule(1).toarray() @ schedule(0).toarray()
    assert schedule.spread_kept() == pytest.approx(np.linalg.norm(both - 1 / n, 2), abs=1e-14)


def test_a_period_has_its_rate_and_its_messages():
    ring = Topology("ring", 16)
    found = schedule_facts(PostLocal(Periodic(Static(ring), 2), every=2, start=5))
    assert found["spread_kept"] == pytest.approx(slem(ring.matrix()) ** (2 / 4), abs=1e-14)
    assert (found["messages_a_step"], found["most_heard"], found["mixing_time"]) == (8, 2, 4 * 27)
    assert (found["exact_mean_after"], found["spread_kept_error"]) == (None, 0)

    left = schedule_facts(OnePeerExponential(25))["spread_kept"] ** (5 / 2)
    assert left == pytest.approx(0.19, abs=0.005)
    assert schedule_facts(Own(OnePeerExponential(25)))["spread_kept"] ** (5 / 2) == pytest.approx(left, abs=1e-14)
    for schedule, steps in ((OnePeerExponential(16), 4), (Periodic(BaseK(25), 3), 27), (EpidemicLocal(5), 1)):
        found = schedule_facts(schedule)
        assert (found["spread_kept"], found["exact_mean_after"]) == (0, steps)


@pytest.mark.parametrize("turn", [0, 0.2])
def test_the_rate_of_a_large_matrix_is_that_of_the_dense_way(monkeypatch, turn):
    w = Topology("path", 6).matrix().toarray() * (1 - turn) + turn * np.roll(np.eye(6), 1, axis=0)
    monkeypatch.setattr(rates, "DENSE", 0)
    assert schedule_facts(Explicit.of(w))["spread_kept"] == pytest.approx(np.linalg.norm(w - 1 / 6, 2) ** 2)


@pytest.mark.parametrize(
    ("schedule", "rate", "messages"),
    [
        # The middle edge of a path of four is first in a third of the draws, and else both outer edges are taken.
        (RandomMatching(Topology("path", 4)), 1 / 2 + math.sqrt(5) / 6, 10 / 3),
        (Own(EpidemicLocal(6, 2), "rows"), EpidemicLocal(6, 2).spread_kept(), 12),
        (Own(PUSHED, "columns"), PUSHED.spread_kept(), 12),
    ],
)
@pytest.mark.slow
def test_an_estimate_is_within_its_error(monkeypatch, schedule, rate, messages):
    monkeypatch.setattr(rates, "MOST_DRAWS", 128)
    found = schedule_facts(schedule)
    assert abs(found["spread_kept"] - rate) < found["spread_kept_error"] < 0.15
    assert abs(found["messages_a_step"] - messages) <= found["messages_a_step_error"] < 0.3


@pytest.mark.parametrize("algorithm", ["gradient_tracking", "diging", "extra", "exact_diffusion", "d2"])
def test_corrections_refuse_a_mean_that_moves(small, algorithm):
    with pytest.raises(ValueError, match=r"algorithm: .* columns do not sum to 1"):
        check(small(topology=Periodic(EpidemicLocal(4, 2), 2), algorithm=algorithm))


def test_theory_and_twins_do_not_take_the_mean_for_kept(small):
    schedule = EpidemicLocal(4, 2)
    assert "a mean that moves" in broken(small(topology=schedule), "")
    assert "a mean that moves" not in broken(small(topology=EpidemicOracle(4, 2)), "")
    with pytest.warns(UserWarning, match="twins: got centralized with a W whose columns"):
        check(small(topology=schedule, twins=["own_spread", "centralized"]))

    class Fixed:
        n, period, sums = 4, 1, "rows"

        def __call__(self, step):
            return Sparse(schedule(0).csr)

    with pytest.raises(ValueError, match=r"topology: .* only the rows sum to 1"):
        check(small(topology=Fixed(), gradient="average_direction_sam"))
