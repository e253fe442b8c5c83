"""Push-sum: its laws in float64 on an irregular directed graph, with links that fail, and beside other parts."""

from dataclasses import dataclass, replace
from itertools import pairwise

import networkx as nx
import numpy as np
import pytest
import torch

import dsgd
from dsgd.algorithms import PushSum
from dsgd.backends.local import LocalBackend
from dsgd.checks.fit import check
from dsgd.ensemble.state import STATISTICS
from dsgd.gossip import Local
from dsgd.gossip.links import Lossy, Participation, Table
from dsgd.gradients import Estimate, Plain
from dsgd.models import Mlp
from dsgd.sam_equivalence.assumptions import broken
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.post import Office, everywhere
from tests.helpers.quadratics import LR, ClosedForm, N, end, gradients, quadratic
from tests.helpers.worlds import CPU, world_after
from tests.reference.ways import as_if_wide
from tests.resume.test_begun_again import assert_goes_on
from topologies import Explicit, perron_vector

GRAPH = nx.DiGraph([*nx.cycle_graph(N, nx.DiGraph).edges, (0, 4), (5, 2)])
PAPER, ONE_WAY = PushSum(1e-20), Lossy(0.2, one_way=True)
FAILING = (ONE_WAY, Lossy(0.1), Participation(0.8))


@dataclass(frozen=True)
class Still(Plain):
    def estimate(self, objective, p, noise, memory, at):
        return Estimate(p.matrix.new_zeros(p.rows), p * 0.0, memory)


def directed(**settings):
    return quadratic(**{"topology": GRAPH, "algorithm": PAPER, "starts": "own", "gradient": Still()} | settings)


def states(run, steps):
    simulation = Simulation(run, Local(run.n), CPU)
    worlds = [simulation.start()]
    for _ in range(steps):
        worlds.append(simulation.advance(worlds[-1]))
    return [(one.ensemble.params.matrix.numpy(), one.ensemble.memory["algorithm"]) for one in worlds]


def totals(z, memory):
    """Return the sum of x and that of the masses, with what waits on the edges."""
    mass, nothing = memory["mass"].numpy(), torch.zeros(1, 1, 1)
    waiting = [memory.get(f"waiting_{kind}", nothing).sum((0, 1)).numpy() for kind in ("sum", "mass")]
    return (mass * z).sum(0) + waiting[0], mass.sum() + waiting[1][0]


def test_it_takes_the_papers_steps():
    P = np.eye(N) + nx.to_numpy_array(GRAPH, range(N)).T
    P /= P.sum(0)
    (x, _), *later = states(directed(gradient=ClosedForm()), 20)
    mass = np.ones((N, 1))
    for z, memory in later:
        x, mass = P @ (x - LR * gradients(x / mass)), P @ mass
        np.testing.assert_allclose(z, x / mass, rtol=0, atol=1e-14)
        np.testing.assert_allclose(memory["mass"], mass, rtol=0, atol=1e-14)


@pytest.mark.slow
def test_the_models_reach_the_true_mean_and_the_sums_do_not():
    (first, _), *_, (z, memory) = states(run := directed(), 150)
    np.testing.assert_allclose(z, np.tile(first.mean(0), (N, 1)), rtol=0, atol=1e-12)
    np.testing.assert_allclose(memory["mass"][:, 0], N * perron_vector(run.topology(0)), rtol=0, atol=1e-12)
    assert abs(memory["mass"].numpy() * z - first.mean(0)).max() > 0.01


@pytest.mark.slow
def test_failures_leave_the_mean_exact():
    every = states(directed(links=FAILING, algorithm="push_sum"), 250)
    assert any(memory["waiting_mass"].sum() > 1 for _, memory in every[1:])
    assert [totals(*one)[1] for one in every] == pytest.approx([N] * len(every), abs=1e-13)
    np.testing.assert_allclose(every[-1][0], np.tile(every[0][0].mean(0), (N, 1)), rtol=0, atol=1e-10)


def test_the_sum_moves_by_the_gradients_of_those_present_whatever_is_lost_or_kept():
    run = directed(links=FAILING, gradient=Plain(), algorithm=PushSum(0.7))
    for step, (before, after) in enumerate(pairwise(states(run, 12))):
        present = np.ones(N, bool) if run.round(step).present is None else run.round(step).present
        moved = totals(*after)[0] - totals(*before)[0]
        np.testing.assert_allclose(moved, -LR * gradients(before[0])[present].sum(0), rtol=0, atol=1e-14)
        assert np.array_equal(after[0][~present], before[0][~present])


@pytest.mark.parametrize("graph", ["star", "exponential"])
def test_with_a_doubly_stochastic_w_it_is_adapt_then_combine(graph):
    runs = [quadratic(graph, algorithm=one, gradient=ClosedForm()) for one in ("push_sum", "adapt_then_combine")]
    np.testing.assert_allclose(*(end(run, 20) for run in runs), rtol=0, atol=1e-14)


@pytest.mark.slow
def test_a_replica_that_hears_nobody_keeps_its_model_in_float32():
    """By the paper it halves its mass in each step, and float32 ends at 2^-149."""
    run = directed(links=Table(absent_in=((6, 0, 500),)), dtype="float32")
    with pytest.warns(UserWarning, match="never there"):
        (first, _), *_, (z, memory) = states(replace(run, steps=160), 160)
    assert 0.5e-20 <= memory["mass"][7] < 1e-20
    np.testing.assert_allclose(z[7], first[7], rtol=1e-6)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:topology. got a graph on which")
def test_a_graph_that_starves_a_replica_is_announced_and_only_failures_depart_from_the_paper():
    back = nx.DiGraph([*nx.cycle_graph(N, nx.DiGraph).edges, *((j, 0) for j in range(1, N))])
    with pytest.warns(UserWarning, match="topology: .* the mass 0.05,"):
        check(run := directed(topology=back, algorithm="push_sum"))
    for links, meant, other in (("reliable", PAPER, PushSum(0.1)), (Lossy(0.01), PushSum(0.1), PAPER)):
        ends = [states(replace(run, links=links, algorithm=one), 16)[-1][0] for one in ("push_sum", meant, other)]
        assert np.array_equal(ends[0], ends[1])
        assert not np.allclose(ends[0], ends[2])
        assert replace(run, links=links).scheme.least_to_send == meant.least_mass  # which torchrun's ranks take


@pytest.mark.parametrize("links", ["reliable", ONE_WAY], ids=["reliable", "one way"])
def test_statistics_and_moments_are_weighted_means(small, links):
    """Replicas that agree on them before the gossip do so after it, however much weight arrives."""
    alike = {"model": Mlp((8,), norm="batch"), "batch_size": "full", "optimizer": "adamw", "lr": 0.01}
    run = small("random_directed", 5, algorithm="push_sum", optimizer_state="mix", links=links, **alike)
    mixed, alone = (world_after(one, 1).ensemble for one in (run, replace(run, local_steps=2)))
    torch.testing.assert_close(mixed.buffers[STATISTICS], alone.buffers[STATISTICS], rtol=1e-12, atol=0)
    torch.testing.assert_close(mixed.memory["optimizer"], alone.memory["optimizer"], rtol=1e-9, atol=1e-15)
    assert mixed.memory["algorithm"]["mass"].std() > 0.1


def test_a_message_has_the_model_and_the_mass_and_counts_if_it_is_lost(small):
    run = small("random_directed", 5, algorithm="push_sum", dtype="float32", steps=3, network="wan")
    for links in ("reliable", ONE_WAY):
        result = dsgd.train(replace(run, links=links))
        assert result.history[-1]["bytes_sent"] == 3 * 10 * (4 * 610 + 8) == dsgd.clock(result.run).bytes_sent[-1]


@pytest.mark.slow
def test_workers_agree_and_a_stop_changes_no_bit(small, tmp_path):
    run = small("random_directed", 5, algorithm=PushSum(0.5), links=FAILING, model=Mlp((8,), norm="batch"), steps=10)
    alone = LocalBackend("cpu").train(run)
    spread = everywhere(((0, 1, 4), (2, 3)), lambda place: simulate(Simulation(run, place, CPU)), Office(2))[0]
    torch.testing.assert_close(spread.params, alone.params, rtol=1e-9, atol=1e-11)
    assert_goes_on(run, tmp_path / "run", [5])


@pytest.mark.slow
@pytest.mark.parametrize("links", ["reliable", Participation(0.7)], ids=["all", "some"])
def test_the_step_in_one_pass_is_the_plain_one(small, links):
    run = small("random_directed", 5, algorithm=PushSum(0.7), optimizer="adamw", lr=0.01, links=links)
    plain = world_after(run, 8)
    with as_if_wide():
        quick = world_after(run, 8)
    torch.testing.assert_close(quick.ensemble.params.matrix, plain.ensemble.params.matrix, rtol=0, atol=1e-13)
    assert quick.traffic == plain.traffic


def test_twins_and_the_equivalence_say_that_masses_differ(small):
    run = small("exponential", algorithm="push_sum", twins=["centralized"])
    assert "unequal masses" not in broken(run, "")
    assert "unequal masses" in broken(failing := replace(run, links="lossy"), "")
    with pytest.warns(UserWarning, match="twins: .* unequal masses"):
        assert [*failing.twin_methods] == ["centralized"]


SWAP = Explicit.of((1 - np.eye(3)) / 2)  # nobody keeps a share


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"algorithm": "consensus"}, "algorithm: got consensus .* expected push_sum"),
        ({"algorithm": "gradient_tracking"}, "algorithm: got gradient_tracking .* expected push_sum"),
        ({"algorithm": "consensus", "graph": "exponential", "links": "lossy"}, "links: .* the algorithm push_sum"),
        ({"algorithm": "consensus", "graph": "ring", "links": ONE_WAY}, "links: .* the algorithm push_sum"),
        ({"gossip": {"name": "repeated", "times": 2}, "links": ONE_WAY}, "gossip: .* expected once"),
        ({"topology": {"n": 4, "schedule": "random_matching"}, "links": ONE_WAY}, "links: .* never repeats"),
        ({"topology": {"n": 9, "schedule": "epidemic_local"}}, "algorithm: .* columns do not sum to 1"),
        ({"topology": SWAP, "links": ONE_WAY}, "topology: .* positive diagonal"),
        ({"not_finite": "quarantine"}, "not_finite: "),
    ],
)
def test_what_would_be_wrong_is_refused(small, settings, said):
    with pytest.raises(ValueError, match=said):
        check(small(**{"graph": "random_directed", "n": 5, "algorithm": "push_sum"} | settings))
