"""Runs with a rule: what is refused or warned of, what cannot bypass it, and the ways to train them."""

import warnings
from dataclasses import dataclass, replace

import networkx as nx
import numpy as np
import pytest
import torch
import yaml
from numpy.testing import assert_allclose
from scipy.sparse import csr_array

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ProcessesBackend, check_messages
from dsgd.checks.fit import check_mixing
from dsgd.ensemble.params import as_rows
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gossip.aggregation import ClippedGossip, CsPlus, Krum, Median, TrimmedMean
from dsgd.gossip.attacks import SignFlip
from dsgd.gossip.compression import Uncompressed
from dsgd.gossip.screening import received
from dsgd.models import Mlp
from dsgd.training.gathering import local_state
from dsgd.training.memory import footprint_of
from dsgd.training.simulation import Simulation
from tests.helpers import own_algorithms
from tests.helpers.planted_gossip import gossiped, waves
from tests.helpers.worlds import CPU, world_after
from topologies import Sparse, Static, Topology

TINY = ClippedGossip(1e-300)  # lets nothing through
REFUSED = [
    *(({"algorithm": name}, "keeps the sum") for name in ("exact_diffusion", "diging", "choco", "push_sum")),
    ({"algorithm": "relay_sgd", "graph": "path"}, "keeps the sum"),
    ({"algorithm": "centralized"}, "no single messages"),
    ({"algorithm": "sparse_loco", "graph": "complete"}, "no single messages"),
    ({"algorithm": "diloco", "graph": "complete"}, "all-reduce"),
    ({"all_reduce": True, "graph": "complete"}, "all_reduce=false"),
    ({"algorithm": "ad_psgd", "network": "wan"}, "ad_psgd"),
    ({"gossip": {"name": "until", "trace_xi": 0.1}}, "until"),
    ({"optimizer": "adamw", "optimizer_state": "average"}, "optimizer_state local"),
    ({"gradient": "average_direction_sam"}, "trains one model"),
    ({"twins": ["own_spread"]}, "twin"),
]


@pytest.mark.parametrize(("settings", "words"), REFUSED)
def test_what_needs_the_true_mean_is_refused(small, settings, words):
    check_mixing(small(**settings))
    with pytest.raises(UserError, match=f"^(aggregation|algorithm): .*{words}"):
        check_mixing(small(**settings, aggregation="clipped_gossip"))


def test_no_message_may_be_left_out_by_a_timeout(small):
    with pytest.raises(UserError, match=r"^straggler_timeout: .*links=lossy"):
        check_messages(ProcessesBackend(straggler_timeout=1.0), small(aggregation="clipped_gossip"))


@pytest.mark.parametrize(
    ("rule", "topology", "words"),
    [
        (CsPlus(1), {"graph": "ring", "n": 9}, "node 0 has 2 neighbours, so that it could never move"),
        (CsPlus(2), {"graph": "complete", "n": 5}, "node 0 has 4 neighbours, so that it could never move"),
        (TrimmedMean(1), {"graph": "ring", "n": 8}, "need not come to agree; expected at least 3"),
        (Median(), {"graph": "star", "n": 8}, "node 1 has 1 neighbour,"),
        (Krum(1), {"graph": "hypercube", "n": 8}, "expected at least 4"),
        (Median(), {"schedule": "one_peer_exponential", "n": 8}, "at most 1 neighbour,"),
        (Median(), {"graph": "complete", "schedule": "random_matching", "n": 8}, "at most 1 neighbour,"),
    ],
)
def test_a_sparse_graph_is_refused_with_one_that_would_do(small, rule, topology, words):
    with pytest.raises(UserError, match=f"^aggregation: .*{words}") as refusal:
        check_mixing(small(topology=topology, aggregation=rule, local_steps=2))
    advised = yaml.safe_load(str(refusal.value).partition("topology=")[2].partition(";")[0])
    check_mixing(small(topology=advised, aggregation=rule))


@pytest.mark.parametrize(
    ("rule", "key"),
    [
        ({"name": "clipped_gossip", "radius": 0}, "radius"),
        ({"name": "cs_plus", "attackers": -1}, "attackers"),
        ({"name": "trimmed_mean", "attackers": 0.25}, "attackers"),
        ({"name": "median", "attackers": 1}, "attackers"),
        ({"name": "krum", "nearest": 3}, "nearest"),
    ],
)
def test_impossible_parameters(rule, key):
    with pytest.raises(UserError, match=f"^aggregation.{key}: "):
        dsgd.Run(aggregation=rule)


def test_a_node_without_neighbours_trains_alone():
    w, x = np.eye(4), waves(4, 3)
    w[:3, :3] = 1 / 3

    class Apart:
        n, period = 4, 1

        def __call__(self, step):
            return Sparse(csr_array(w))

    assert_allclose(gossiped(x, ClippedGossip(10.0), Apart()), w @ x, rtol=0, atol=1e-15)


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"attack": SignFlip(attackers=(0, 1)), "aggregation": "trimmed_mean"}, "2 of the 5 .* node 2 .* withstands 1"),
        ({"attack": SignFlip(attackers=(0, 1, 2)), "aggregation": "median"}, "3 of the 5 .* withstands 2"),
        ({"attack": SignFlip(attackers=(0, 3)), "graph": "ring"}, "2 groups, so nodes 1 and 4 cannot agree"),
        ({"aggregation": "krum", "links": {"name": "lossy", "probability": 0.3}}, "needs 4 messages.*keeps its own"),
        ({"attack": SignFlip(attackers=(0, 1)), "aggregation": "median"}, None),
        ({"attack": SignFlip(attackers=(0, 1)), "aggregation": "clipped_gossip", "graph": "ring"}, None),
    ],
)
def test_warnings_before_the_run(small, settings, words):
    with pytest.warns(UserWarning, match=words) if words else warnings.catch_warnings(action="error"):
        check_mixing(small(**{"graph": "complete", "n": 6} | settings))


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "qg_dsgdm"},
        {"model": Mlp((8,), norm="batch"), "local_parameters": ["*bias"]},
        {"optimizer": "adamw", "optimizer_state": "mix", "gossip": {"name": "repeated", "times": 2}},
        {"links": {"name": "table", "absent_in": [[1, 1, 2]]}},
    ],
    ids=["one pass", "statistics", "moments", "absent"],
)
def test_nothing_crosses_replicas_beside_the_rule(small, monkeypatch, settings):
    monkeypatch.setattr("dsgd.training.simulation.one_pass_pays", lambda run, *_: run.screened)
    shut, alone = (world_after(small(**settings, **how), 3) for how in ({"aggregation": TINY}, {"local_steps": 99}))
    for part in (lambda state: state.params.matrix, lambda state: state.buffers):
        torch.testing.assert_close(part(shut.ensemble), part(alone.ensemble), rtol=0, atol=1e-12)


def test_an_algorithm_of_ones_own_gets_the_forged_neighbours_and_no_way_around_a_rule(small):
    x, attack = waves(3, 4), SignFlip(attackers=(2,))
    found = gossiped(x, "weighted_mean", attack=attack, algorithm=own_algorithms.Median())
    assert_allclose(found[0], np.median([x[0], x[1], -x[:2].mean(axis=0)], axis=0), rtol=0, atol=1e-15)
    with pytest.raises(UserError, match=r"^aggregation: .*step\.neighbours"):
        gossiped(x, "median", algorithm=own_algorithms.Median())
    with pytest.raises(UserError, match=r"^attack: .*step\.average"):
        gossiped(x, "weighted_mean", attack=attack, algorithm=own_algorithms.Squeezed(Uncompressed(), "average"))


@pytest.mark.usefixtures("own_parts")
def test_a_rule_of_ones_own_by_name_even_if_dsgd_has_that_name():
    @dsgd.register("aggregation", "median")
    @dataclass(frozen=True)
    class Farthest:
        rows: int | None = None

        def combine(self, own, heard, weights):
            assert (weights > 0).all()
            return heard.amax(dim=0)[: self.rows]

    x, graph = waves(4, 3), nx.star_graph(3)
    assert_allclose(gossiped(x, "median", graph), [x[1:].max(axis=0), *[x[0]] * 3], rtol=0, atol=0)
    with pytest.raises(UserError, match=r"^aggregation: got the shape \(1, 3\) from Farthest.combine"):
        gossiped(x, Farthest(1), graph)


def test_a_worker_holds_each_vector_that_it_hears_once():
    x, w = torch.tensor(waves(9, 3)), Static(Topology("grid", 9))(0)

    class Corner:
        rows = (0, 1)

        def mix(self, p, pick):
            return as_rows(Local(9).mix(as_rows(x), pick).matrix[:2])

    part, whole = received(x[:2], w, Corner()), received(x, w, None)
    assert whole.pool is x
    assert len(part.pool) == 5
    assert part.vectors(part.places).equal(whole.vectors(whole.places[:2]))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:aggregation")
@pytest.mark.parametrize("rule", ["cs_plus", "trimmed_mean", "krum"])
def test_a_stacked_and_a_continued_run_are_the_same_run(small, rule):
    settings = {"aggregation": rule, "attack": "noise", "links": ["participation", "lossy"], "steps": 4}
    runs = [small("complete", 8, seed=seed, **settings) for seed in (0, 1)]
    whole, simulation = world_after(runs[1], 4).ensemble.params, Simulation(runs[1], Local(8), CPU)
    continued = simulation.advance(simulation.advance(local_state(simulation, world_after(runs[1], 2))))
    assert continued.ensemble.params.matrix.equal(whole.matrix)
    stacked = LocalBackend("cpu").train_pack(runs, [(), ()])[1]
    torch.testing.assert_close(dict(stacked.params), dict(whole), rtol=0, atol=1e-13)


@pytest.mark.slow
def test_the_estimate_knows_the_inbox_of_a_worker(small):
    plain = small("hypercube", 16, model=Mlp((4000,)), algorithm="adapt_then_combine")
    row = 8 * 75 * 4000
    for replicas, least, most in ((0, -1, 17), (2, 7.5, 8.5)):  # an inbox of 2 replicas and their 6 neighbours
        both = (footprint_of(run, replicas, activations=False) for run in (plain, replace(plain, aggregation=CsPlus())))
        before, after = (one.total for one in both)
        assert least * row < after - before < most * row
