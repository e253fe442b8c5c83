"""What algorithms promise for unlike data: exact ones reach the minimum of the mean loss, and means follow the mean."""

from itertools import pairwise

import numpy as np
import pytest
import torch

from dsgd.algorithms import ALGORITHMS, MomentumTracking, QgDsgdm
from dsgd.gossip import Local
from dsgd.optim.optimizers import Sgd
from dsgd.training.simulation import Simulation
from tests.helpers import quadratics
from tests.helpers.quadratics import LR, ClosedForm, N, best, end, gradients, path

EXPANDER = "exponential_undirected"  # it mixes fast, and allows larger learning rates than the ring
# The graph, learning rate and steps that bring an exact algorithm within 1e-9 of the minimum.
EXACT = {
    "centralized": ("ring", 0.4, 80),
    "extra": (EXPANDER, 0.14, 200),
    "exact_diffusion": (EXPANDER, 0.2, 150),
    "d2": (EXPANDER, 0.2, 150),
    "diging": ("ring", LR, 650),
    "gradient_tracking": (EXPANDER, 0.2, 150),
    "momentum_tracking": (EXPANDER, 0.008, 400),
    "relay_sgd": ("binary_tree", 0.2, 360),
}
HEAVY = {"qg_dsgdm"}  # ten times the step at the same learning rate


def quadratic(*graph, **settings):
    """A run for hundreds of steps. The tests of a few steps below take autograd's gradients."""
    return quadratics.quadratic(*graph, gradient=ClosedForm(), **settings)


def away(run, steps):
    """How far the replicas are from the minimum of the mean loss."""
    return np.abs(end(run, steps) - best()).max()


def test_the_registry_calls_these_algorithms_exact_and_no_others():
    assert {name for name, kind in ALGORITHMS.items() if name != "dsgd" and kind.facts.exact} == EXACT.keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", [*EXACT, "adapt_then_combine", "qg_dsgdm"])
def test_exact_algorithms_and_no_others_reach_the_minimum(name):
    if name in EXACT:
        graph, lr, steps = EXACT[name]
        assert away(quadratic(graph, algorithm=name, learning_rate=lr), steps) < 1e-8
    else:
        run = quadratic(algorithm=name, learning_rate=LR / 10 if name in HEAVY else LR)
        assert away(run, 250) > 1e-3  # an exact algorithm is nearer by then


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion", "gradient_tracking"])
def test_momentum_of_the_optimizer_keeps_them_exact(name):
    assert away(quadratic(EXPANDER, algorithm=name, optimizer=Sgd(momentum=0.5), learning_rate=0.07), 190) < 1e-8


@pytest.mark.thorough
def test_local_momentum_multiplies_the_bias_and_momentum_over_gossip_does_not():
    def limit(algorithm, lr=2 * LR, **settings):
        return end(quadratic(algorithm=algorithm, learning_rate=lr, **settings), 580)

    plain = limit("adapt_then_combine")
    assert np.abs(plain - best()).max() > 1e-3
    for algorithm in ("qg_dsgdm", "decentlam", "diloco"):
        np.testing.assert_allclose(limit(algorithm), plain, rtol=0, atol=1e-7, err_msg=algorithm)
    np.testing.assert_allclose(limit("adapt_then_combine", LR / 5, optimizer=Sgd(0.9)), plain, rtol=0, atol=1e-7)


@pytest.mark.slow
def test_survivors_reach_the_minimum_of_their_own_losses():
    run = quadratic(EXPANDER, algorithm="exact_diffusion", learning_rate=0.15, not_finite="quarantine")
    simulation = Simulation(run, Local(N), torch.device("cpu"))
    world = simulation.start()
    for step in range(270):
        if step == 10:
            world.ensemble.params.matrix[0] = torch.nan
        world = simulation.advance(world)
    w = world.ensemble.params.matrix.numpy()
    assert max(np.ptp(w[1:], axis=0).max(), np.abs(gradients(w)[1:].mean(axis=0)).max()) < 1e-8


@pytest.mark.slow
def test_quasi_global_momentum_has_the_limit_of_d_sgd():
    algorithms = "adapt_then_combine", QgDsgdm(momentum=0.5)
    plain, heavy = (end(quadratic(algorithm=algorithm, learning_rate=0.2), 200) for algorithm in algorithms)
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-7)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["consensus", "adapt_then_combine", "extra", "exact_diffusion", "diging", "gradient_tracking"]
)
def test_the_mean_model_takes_the_mean_gradients_step(name):
    """With noise too: sums of corrections are 0 at every step."""
    run = quadratics.quadratic(algorithm=name, gradient_noise=0.3)
    simulation, (*steps,) = Simulation(run, Local(N), torch.device("cpu")), path(run, 10)
    for t, (before, after) in enumerate(pairwise(steps)):
        noise = simulation.replicas.objective(t).noise.numpy()
        moved = -LR * (gradients(before) + noise).mean(axis=0)
        np.testing.assert_allclose((after - before).mean(axis=0), moved, rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["exact_diffusion", pytest.param("extra", marks=pytest.mark.thorough)])
def test_rounding_does_not_add_up_in_float32(name):
    """Rows of W do not quite sum to 1 then, and the correction keeps every error."""
    assert away(quadratic(algorithm=name, dtype="float32", learning_rate=LR / 10), 2500) < 5e-4


@pytest.mark.slow
@pytest.mark.parametrize("nesterov", [False, True])
def test_weight_decay_counts_once_with_quasi_global_momentum(nesterov):
    runs = [
        quadratic("complete", algorithm=a, optimizer=Sgd(weight_decay=0.5), learning_rate=rate)
        for a, rate in (("adapt_then_combine", 0.3), (QgDsgdm(0.5, nesterov=nesterov), 0.15))
    ]
    plain, heavy = (end(run, 100) for run in runs)
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-8)


@pytest.mark.slow
def test_weight_decay_moves_the_minimum_as_much_with_momentum_tracking():
    optimizer = Sgd(weight_decay=0.5)
    plain = end(quadratic(EXPANDER, algorithm="gradient_tracking", optimizer=optimizer, learning_rate=0.15), 130)
    heavy = end(quadratic(EXPANDER, algorithm="momentum_tracking", optimizer=optimizer, learning_rate=LR / 10), 420)
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-8)


def test_momentum_trackings_tracker_has_the_mean_of_all_momenta():
    run = quadratics.quadratic(algorithm=MomentumTracking())
    simulation = Simulation(run, Local(N), torch.device("cpu"))
    world = simulation.start()
    for _ in range(50):
        world = simulation.advance(world)
        assert world.ensemble.memory["algorithm"]["correction"].mean(dim=0).abs().max() < 1e-13
