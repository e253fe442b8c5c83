"""Laws of training with lost links and absent nodes, in float64."""

from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np
import pytest
import torch

from dsgd.gossip import Local
from dsgd.gossip.links import Lossy, Participation, Table
from dsgd.gradients import Estimate, Plain
from dsgd.training.simulation import Simulation
from tests.helpers.quadratics import N, best, end, gradients, path, quadratic
from tests.helpers.worlds import CPU, world_after

PRESENCE = tuple(np.linspace(0.3, 1, N).round(1))
FAILING = (Lossy(0.2), Participation(PRESENCE))


@dataclass(frozen=True)
class Exact(Plain):
    """The gradients of whichever replicas take the step, in closed form and times a factor for each."""

    factors: tuple = (1.0,) * N

    def estimate(self, objective, p, noise, memory, at):
        replicas, w = [replica for _, replica in noise.rows], np.zeros((N, p.matrix.shape[1]))
        w[replicas] = p.matrix.numpy()
        grads = (gradients(w) * np.array(self.factors)[:, None])[replicas]
        return Estimate(p.matrix.new_zeros(p.rows), p.like(torch.from_numpy(grads)), memory)


def minimum(weights):
    """Return the minimum of the weighted sum of the replicas' losses."""
    at_zero = gradients(np.zeros((N, 4)))
    hessian = np.array([weights @ (gradients(np.tile(unit, (N, 1))) - at_zero) for unit in np.eye(4)])
    return np.linalg.solve(hessian, -weights @ at_zero)


def test_gossip_keeps_the_mean_and_does_not_shrink_the_model():
    """A lost message that counted as zeros would leave 3 % of it after 50 steps."""
    run = quadratic(starts="own", gradient=Exact((0.0,) * N), links=Lossy(0.1))
    first, *_, last = path(run, 50)
    np.testing.assert_allclose(last.mean(axis=0), first.mean(axis=0), rtol=0, atol=1e-15)
    assert last.std(axis=0).max() < 1e-3 * first.std(axis=0).max()


def test_the_mean_moves_by_the_gradients_of_those_present_alone():
    run = quadratic(starts="own", links=FAILING)
    for step, (before, after) in enumerate(pairwise(path(run, 10))):
        present = run.round(step).present
        present = np.ones(N, bool) if present is None else present
        np.testing.assert_allclose((after - before).sum(0), -0.05 * gradients(before)[present].sum(0), 0, 1e-14)
        assert np.array_equal(after[~present], before[~present])


@dataclass(frozen=True)
class AllCases:
    """Three nodes take part with probability 1/2: the eight steps have each case once."""

    def present(self, at):
        return np.concatenate([(at.step >> np.arange(3)) % 2 == 1, np.ones(N - 3, bool)])

    def working(self, at, edges):
        return None


@pytest.mark.slow
@pytest.mark.parametrize("divided", [False, True])
def test_unequal_presence_weighs_the_losses_unless_gradients_are_divided_by_it(divided):
    """The expected step is affine; at a small rate its fixed point is the minimum of sum p_i f_i."""
    presence = np.array([0.5] * 3 + [1] * (N - 3))
    factors = tuple(1 / presence) if divided else (1.0,) * N
    simulation = Simulation(quadratic(links=AllCases(), gradient=Exact(factors), learning_rate=1e-6), Local(N), CPU)
    start = simulation.start()

    def expected_step(w):
        state = start.ensemble.at(start.ensemble.params.like(torch.from_numpy(w).view(N, 4)))
        worlds = (simulation.advance(replace(start, step=step, ensemble=state)) for step in range(8))
        return np.mean([world.ensemble.params.matrix.flatten().numpy() for world in worlds], axis=0)

    offset = expected_step(np.zeros(4 * N))
    linear = np.array([expected_step(unit) - offset for unit in np.eye(4 * N)]).T
    limit = np.linalg.solve(np.eye(4 * N) - linear, offset).reshape(N, 4)
    assert np.abs(limit - (best() if divided else minimum(presence))).max() < 1e-4
    assert np.abs(best() - minimum(presence)).max() > 0.05


TRACKING = {
    "gradient_tracking": {"algorithm": "gradient_tracking", "learning_rate": 0.15},
    "diging": {"algorithm": "diging", "learning_rate": 0.1},
    "momentum_tracking": {"algorithm": {"name": "momentum_tracking", "momentum": 0.3}, "learning_rate": 0.07},
    "local steps": {"algorithm": "gradient_tracking", "local_steps": 2, "learning_rate": 0.1},
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "steps"),
    [
        ("gradient_tracking", 380),
        pytest.param("diging", 550, marks=pytest.mark.thorough),
        ("momentum_tracking", 530),
        pytest.param("local steps", 900, marks=pytest.mark.thorough),
    ],
)
def test_tracking_stays_exact_with_lost_links_and_unequal_presence(name, steps):
    """It comes near the minimum of the mean loss, and its corrections keep the sum 0, as they must to rest there."""
    links = Lossy(0.2), Participation(PRESENCE, "step")
    state = world_after(
        quadratic("exponential_undirected", gradient=Exact(), links=links, **TRACKING[name]), steps
    ).ensemble
    assert (
        np.abs(state.params.matrix.numpy() - best()).max()
        < 1e-10
        < np.abs(minimum(np.array(PRESENCE)) - best()).max() / 4
    )
    assert state.recall("correction").matrix.sum(dim=0).abs().max() < 1e-13


@pytest.mark.slow
def test_tracking_reaches_the_minimum_of_those_who_stay():
    """With the correction of the node that has left, the others' would not sum to 0."""
    run = quadratic(
        "complete", gradient=Exact(), algorithm="gradient_tracking", learning_rate=0.3, links=Table(((2, 20),))
    )
    stays = np.arange(N) != 2
    assert np.abs(end(run, 150)[stays] - minimum(stays * 1.0)).max() < 1e-6
