"""`step.neighbours` gives each replica the vectors that W would mix, however the replicas are held."""

from dataclasses import replace

import numpy as np
import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.ensemble import as_rows
from dsgd.gossip import Local, Quarantine
from dsgd.gossip.mixers import ManyRuns, OneRun
from dsgd.models import Mlp
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.algorithms.test_everywhere import assert_same
from tests.helpers.own_algorithms import Median, Moving, Rolled, Summed
from tests.helpers.post import everywhere
from topologies import Identity, OnePeerExponential, RandomMatching, Topology

N = 5
MATRICES = {graph: Topology(graph, N).matrix() for graph in ("ring", "star", "complete", "exponential")}
MATRICES |= {"matching": RandomMatching(Topology("ring", N))(0), "one peer": OnePeerExponential(N)(1)}
MATRICES |= {"identity": Identity(N)}


def by_hand(w, x, places):
    dense = w.toarray() * (1 - np.eye(N))
    vectors, weights = x.repeat(places, 1, 1), torch.zeros(places, N, dtype=x.dtype)
    for i in range(N):
        for k, j in enumerate(dense[i].nonzero()[0]):
            vectors[k, i], weights[k, i] = x[j], dense[i, j]
    return vectors, weights


@pytest.mark.parametrize("w", MATRICES.values(), ids=MATRICES)
def test_one_process_and_workers_get_the_same_bits(w):
    x = torch.randn(N, 7, dtype=torch.float64)
    x[1, 0] = torch.inf  # must reach the neighbours alone
    vectors, weights = by_hand(w, x, np.count_nonzero(w.toarray() * (1 - np.eye(N)), axis=1).max())

    def check(place):
        rows = list(place.rows)
        heard = OneRun(place).neighbours(as_rows(x[rows]), w)
        torch.testing.assert_close(tuple(heard), (vectors[:, rows], weights[:, rows]), rtol=0, atol=0)
        return rows

    assert [check(Local(N)), *everywhere(((0, 1, 4), (2, 3)), check)] == [[0, 1, 2, 3, 4], [0, 1, 4], [2, 3]]


def test_stacked_runs_hear_their_own_replicas():
    ws = list(MATRICES.values())
    x = torch.randn(len(ws), N, 7, dtype=torch.float64)
    heard = ManyRuns(N).neighbours(as_rows(x.flatten(0, 1)), ws)
    each = zip(*(by_hand(w, own, N - 1) for w, own in zip(ws, x, strict=True)), strict=True)
    torch.testing.assert_close(tuple(heard), tuple(torch.cat(parts, dim=1) for parts in each), rtol=0, atol=0)


def test_whole_numbers_arrive_with_their_weights():
    vectors, weights = OneRun(Local(N)).neighbours(as_rows(torch.arange(N) + 2**60), MATRICES["ring"])
    assert (vectors[:, 0, 0] - 2**60).tolist() == [1, 4]
    assert weights[:, 0].tolist() == pytest.approx([1 / 3, 1 / 3])


def test_a_lost_replica_sends_no_scalar_either(small):
    masses = []

    class Mass(Moving):
        def combined(self, state, x, step):
            masses.append(step.mix(as_rows(torch.tensor([5.0, 1, 1, 1]))).matrix[1:, 0].tolist())
            return state.at(x)

    simulation = Simulation(small(algorithm=Mass(), not_finite="quarantine"), Local(4), torch.device("cpu"))
    world = simulation.advance(simulation.start())
    world.ensemble.params.matrix[0] = torch.nan
    simulation.advance(world)
    assert masses == [pytest.approx([7 / 3, 1, 7 / 3]), pytest.approx([1, 1, 1])]


def test_a_neighbour_in_quarantine_is_replaced_by_the_replica_itself():
    x = torch.tensor([[0.0], [1.0], [torch.nan], [3.0], [4.0]])
    vectors, _ = OneRun(Quarantine(Local(N))).neighbours(as_rows(x), MATRICES["ring"])
    assert vectors[:, [0, 1, 3, 4], 0].T.tolist() == [[1, 4], [0, 1], [3, 4], [0, 3]]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [{"graph": "star"}, {"graph": "exponential", "local_steps": 3}, {"model": Mlp((8,), norm="batch")}],
    ids=str,
)
def test_their_weighted_sum_is_gossip_with_its_bytes(small, settings):
    gossip, summed = (small(n=N, algorithm=one, **settings) for one in ("adapt_then_combine", Summed()))
    assert_same(dsgd.train(gossip), dsgd.train(summed))


@pytest.mark.slow
def test_a_median_is_the_same_alone_stacked_and_between_workers(small):
    run = small(n=N, algorithm=Median())
    alone = dsgd.train(run)
    by_rows = dsgd.train(replace(run, algorithm=Rolled()))
    torch.testing.assert_close(dict(alone.params), dict(by_rows.params), rtol=0, atol=0)
    assert_same(alone, LocalBackend("cpu").train_pack([replace(run, seed=1), run], [(), ()])[1])
    divided = everywhere(((0, 1, 4), (2, 3)), lambda place: simulate(Simulation(run, place, torch.device("cpu"))))
    assert_same(alone, divided[0])
