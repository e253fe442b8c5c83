"""The laws of the aggregation rules and other people's outputs, through the steps of real runs."""

from itertools import product

import numpy as np
import pytest
import torch
from numpy.testing import assert_allclose

from dsgd.ensemble.params import as_rows
from dsgd.ensemble.threads import torch_threads
from dsgd.gossip.aggregation import ClippedGossip, CsPlus, Krum, Median, TrimmedMean, WeightedMean, combining, quick
from dsgd.gossip.aggregation.middle import MOST_COMPARED, mean_of_middle
from dsgd.gossip.attacks import LittleIsEnough
from dsgd.gossip.links import Table
from dsgd.gossip.screening import Screened
from tests.helpers.allocations import bytes_of_tensors
from tests.helpers.planted_gossip import gossip_of, gossiped, waves
from topologies import Static, Topology

pytestmark = pytest.mark.filterwarnings("ignore:attack", "ignore:aggregation")
RULES = [ClippedGossip(0.5), CsPlus(1), TrimmedMean(1), Median(), Krum(1)]
RING = Static(Topology("ring", 8))(0).toarray()
UNEVEN = {"graph": {"name": "erdos_renyi", "p": 0.7}, "n": 12}
# Five rows of `waves`, and twice "a little is enough" with z = 1.5. The outputs are those of LPD-EPFL/byzfl, and of the
# authors' programs for clipped gossip (epfml/byzantine-robust-decentralized-optimizer) and for CS+, with steps of 1/8.
OUTPUTS = [
    (Median(), "complete", [0.841471, 0.9092974, 0.4121185]),
    (TrimmedMean(2), "complete", [0.6306295, 0.5397467, 0.4011754]),
    (Krum(2, "byzfl"), "complete", [0.841471, 0.9092974, 0.14112]),
    (ClippedGossip(1.0), "complete", [0.6793238, 0.6816578, 0.299242]),
    (CsPlus(2), (1 + np.eye(7)) / 8, [0.7202192, 0.7330873, 0.281665]),
]


@pytest.fixture(params=["plain", "quick"])
def way(request, monkeypatch):
    """Let short vectors take the way of long ones too."""
    monkeypatch.setattr(quick, "LONG_ROW", 0 if request.param == "quick" else 2**62)


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "topology", "expected"), OUTPUTS)
def test_other_peoples_outputs(way, rule, topology, expected):
    found = gossiped(waves(7, 3), rule, topology, attack=LittleIsEnough(attackers=(5, 6), z=1.5))
    assert_allclose(found[0], expected, rtol=0, atol=1e-7)


def test_clipped_gossip_is_plain_gossip_with_a_large_radius_and_keeps_the_mean_with_any():
    x = waves(8, 5)
    assert_allclose(gossiped(x, ClippedGossip(1e300), "ring"), RING @ x, rtol=0, atol=1e-15)
    clipped = gossiped(x, ClippedGossip(0.5), "ring")
    assert np.abs(clipped - RING @ x).max() > 0.1
    assert_allclose(clipped.mean(axis=0), x.mean(axis=0), rtol=0, atol=1e-15)
    assert np.abs(gossiped(x, CsPlus(1)).mean(axis=0) - x.mean(axis=0)).max() > 1e-3  # a radius for each does not


@pytest.mark.parametrize(("dtype", "lie"), [("float64", 1e9), ("float64", 1e308), ("float32", 1e30), ("float32", 3e38)])
def test_a_liar_moves_its_neighbour_by_weight_times_radius(way, dtype, lie):
    lying, silent, gossip = waves(8, 5), waves(8, 5), gossip_of((8, 5), ClippedGossip(0.5), "ring", dtype)
    lying[1], silent[1] = lie, silent[0]
    moved = np.linalg.norm(gossip(lying)[0] - gossip(silent)[0])
    assert moved == pytest.approx(0.5 / 3, rel=1e-14 if dtype == "float64" else 1e-6)


@pytest.mark.parametrize("rule", RULES[1:], ids=repr)
def test_a_huge_message_acts_like_a_large_one_and_rounds_nothing_away(way, rule):
    large, huge, gossip = waves(6, 5), waves(6, 5), gossip_of((6, 5), rule, "complete", "float32")
    large[5], huge[5] = 1e7, 1e30
    assert_allclose(gossip(huge)[:5], gossip(large)[:5], rtol=0, atol=1e-6)
    assert np.abs(gossip(huge)[:5]).max() < 2


@pytest.mark.slow
def test_the_bounds_of_the_trimmed_mean_the_median_and_cs_plus():
    draw = np.random.default_rng(0)
    trimmed, median, clipped = (gossip_of((9, 2), rule) for rule in (TrimmedMean(2), Median(), CsPlus(2)))
    for _ in range(40):
        honest = draw.normal(size=(7, 2)) * draw.lognormal(size=(7, 1)) + draw.normal(size=2)
        x = np.vstack([honest, *[draw.normal(size=2) * draw.lognormal(0, 3)] * 2])
        for found in (trimmed(x), median(x)):
            assert ((honest.min(axis=0) <= found) & (found <= honest.max(axis=0))).all()
        z = honest[None] - honest[:, None]
        errors = 9 * (clipped(x)[:7] - honest) - z.sum(axis=1)
        assert ((errors**2).sum(axis=1) <= 2 * 2 * (z**2).sum(axis=(1, 2))).all()


def test_on_a_ring_two_plateaus_never_mix_which_is_why_it_is_refused():
    x, w = as_rows(torch.tensor([[0.0]] * 4 + [[1.0]] * 4)), Static(Topology("ring", 8))(0)
    assert all(Screened(rule, [None], 0, None).mix(x, w).matrix.equal(x.matrix) for rule in (Median(), TrimmedMean(1)))


def test_krum_counts_the_papers_others_or_those_of_byzfl(way):
    """Three others lie within the tight group of four, and four others do not."""
    x = np.array([[0.0], [0.1], [0.2], [0.4], [10.0], [12.0], [14.5]])
    assert (gossiped(x, Krum(2, "paper")) == 0.2).all()
    assert (gossiped(x, Krum(2, "byzfl")) == 0.4).all()


@pytest.mark.parametrize("m", [*range(1, 13), 17, 33, MOST_COMPARED + 1])
def test_the_comparisons_leave_the_middle_values(m):
    """What holds for all inputs of zeros and ones holds for all numbers."""
    draw = torch.Generator().manual_seed(m)
    x = torch.tensor([*product((0.0, 1.0), repeat=m)]).T if m <= 12 else torch.randint(99, (m, 300), generator=draw)
    x, ordered = x.double(), x.double().sort(dim=0).values
    given = x.clone()
    for dropped in {0, min(1, (m - 1) // 2), m // 4, (m - 1) // 2}:
        assert mean_of_middle(given.unbind(), dropped).equal(ordered[dropped : m - dropped].mean(dim=0))
    assert given.equal(x)


@pytest.mark.slow
@pytest.mark.parametrize("rule", [WeightedMean(), *RULES], ids=repr)
def test_a_message_that_is_not_finite_is_lost(way, rule):
    x, attack = waves(7, 3), LittleIsEnough(attackers=(0,))
    without = gossiped(x, rule, attack=attack, links=Table(((5, 0, 1), (6, 0, 1))))
    x[5, 0], x[6, 2] = np.nan, -np.inf
    found = gossiped(x, rule, attack=attack, not_finite="quarantine")
    assert_allclose(found[:5], without[:5], rtol=0, atol=1e-15)
    assert_allclose(found[5:], x[5:], rtol=0, atol=0)


@pytest.mark.parametrize(("rule", "least"), [(CsPlus(1), 3), (TrimmedMean(1), 2), (Median(), 2), (Krum(1), 4)])
def test_a_replica_with_too_few_messages_keeps_its_vector(rule, least):
    x = waves(6, 3)
    for heard in (least - 1, least):
        found = gossiped(x, rule, links=Table(tuple((node, 0, 1) for node in range(heard + 1, 6))))
        assert (found == x).all() == (heard < least)


@pytest.mark.slow
@pytest.mark.parametrize("compiled", [False, True])
@pytest.mark.parametrize("rule", [WeightedMean(), *RULES], ids=repr)
def test_the_quick_way_and_blocks_agree_with_one_call_on_unequal_degrees(monkeypatch, rule, compiled):
    x = waves(12, 5000 if compiled else 50)
    gossip = gossip_of(x.shape, rule, UNEVEN, attack=LittleIsEnough(attackers=(3,)))
    whole, exact = gossip(x), isinstance(rule, TrimmedMean | Median | Krum)
    monkeypatch.setattr(combining, "IN_CACHE", 4 * x.shape[1])
    assert_allclose(gossip(x), whole, rtol=0, atol=0 if exact else 1e-15)
    monkeypatch.setattr(quick, "LONG_ROW", 0)
    monkeypatch.setattr(quick, "PIECE", x.shape[1] // 3)
    monkeypatch.setattr(quick, "COMPARED", x.shape[1] // 3)
    monkeypatch.setattr(quick, "WORTH_COMPILING", 0 if compiled else 2**62)
    assert_allclose(found := gossip(x), whole, rtol=0, atol=0 if exact else 1e-14)
    with torch_threads(3):
        assert (gossip(x) == found).all()


@pytest.mark.slow
@pytest.mark.parametrize("rule", [ClippedGossip(), TrimmedMean(), Krum()], ids=repr)
def test_no_copy_of_all_messages_is_made(way, rule):
    x, w = as_rows(torch.rand(32, 2**15, generator=torch.Generator().manual_seed(0))), Static(Topology("hypercube", 32))
    with bytes_of_tensors() as count:
        Screened(rule, [None], 0, None).mix(x, w(0))
    assert x.matrix.nbytes <= count.most < 2 * x.matrix.nbytes
