"""What algorithms promise for unlike data: exact ones reach the minimum of the mean loss, and means follow the mean."""

from itertools import pairwise

import numpy as np
import pytest
import torch

from dsgd.algorithms import ALL_ALGORITHMS, MomentumTracking, QgDsgdm
from dsgd.gossip import Local
from dsgd.training.engine.simulation import Simulation
from dsgd.training.recipe.learning_rates import Cosine
from dsgd.training.recipe.optimizers import Sgd
from tests.helpers import quadratics
from tests.helpers.quadratics import LR, ClosedForm, N, best, end, gradients, path
from topologies import OnePeerExponential, RandomMatching, Topology

STEPS = 650  # exact algorithms are within 1e-9 of the minimum by then
ON = {"relay_sgd": "path", "d2": "path"}
HEAVY = {"momentum_tracking", "qg_dsgdm", "decentlam"}  # ten times the step at the same learning rate
OUTER = {"diloco", "noloco", "slowmo", "streaming_diloco", "sparse_loco", "compressed_diloco"}
OUTER |= {"dsgd"}  # it is one of the others


def quadratic(*graph, **settings):
    """A run for thousands of steps. The tests of a few steps below take autograd's gradients."""
    return quadratics.quadratic(*graph, gradient=ClosedForm(), **settings)


def away(run, steps=STEPS):
    """How far the replicas are from the minimum of the mean loss."""
    return np.abs(end(run, steps) - best()).max()


@pytest.mark.parametrize("name", [name for name in ALL_ALGORITHMS if name not in OUTER])
def test_exact_algorithms_and_no_others_reach_the_minimum(name):
    run = quadratic(ON.get(name, "ring"), algorithm=name, learning_rate=LR / 10 if name in HEAVY else LR)
    found = away(run, 1700 if name == "relay_sgd" else STEPS)  # models arrive late
    assert found < 1e-8 if ALL_ALGORITHMS[name].facts.exact else found > 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion", "diging", "gradient_tracking"])
def test_local_steps_keep_them_exact(name):
    assert away(quadratic(algorithm=name, local_steps=4, learning_rate=LR / 4), 2400) < 1e-8


@pytest.mark.slow
@pytest.mark.parametrize("schedule", [OnePeerExponential(N), RandomMatching(Topology("ring", N))])
def test_tracking_is_exact_on_every_schedule(schedule):
    assert away(quadratic(algorithm="gradient_tracking", topology=schedule), 1600) < 1e-8


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion", "gradient_tracking"])
def test_momentum_of_the_optimizer_keeps_them_exact(name):
    assert away(quadratic(algorithm=name, optimizer=Sgd(momentum=0.9), learning_rate=LR / 10)) < 1e-8


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion"])
def test_a_falling_learning_rate_leaves_no_bias(name):
    """What is left is the fall itself; today's rate on an old gradient would leave more than D-SGD does."""
    assert away(quadratic(algorithm=name, learning_rate=Cosine(LR, final=0.5), steps=1500), 1500) < 1e-5


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion", "gradient_tracking"])
def test_an_abrupt_drop_of_the_learning_rate_leaves_no_bias(name):
    stepped = {"name": "multistep", "lr": LR, "milestones": [0.01], "decay": 0.2}
    assert away(quadratic(algorithm=name, learning_rate=stepped, steps=5000), 5000) < 1e-8


@pytest.mark.slow
def test_local_momentum_multiplies_the_bias_and_momentum_over_gossip_does_not():
    def limit(algorithm, lr=LR, **settings):
        return end(quadratic(algorithm=algorithm, learning_rate=lr, **settings), 800)

    plain = limit("adapt_then_combine")
    assert np.abs(plain - best()).max() > 1e-3
    for algorithm in ("qg_dsgdm", "decentlam", "diloco"):
        np.testing.assert_allclose(limit(algorithm), plain, rtol=0, atol=1e-7, err_msg=algorithm)
    np.testing.assert_allclose(limit("adapt_then_combine", LR / 10, optimizer=Sgd(0.9)), plain, rtol=0, atol=1e-7)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["exact_diffusion", "gradient_tracking"])
def test_survivors_reach_the_minimum_of_their_own_losses(name):
    simulation = Simulation(quadratic(algorithm=name, not_finite="quarantine"), Local(N), torch.device("cpu"))
    world = simulation.start()
    for step in range(1000):
        if step == 50:
            world.ensemble.params.matrix[0] = torch.nan
        world = simulation.advance(world)
    w = world.ensemble.params.matrix.numpy()
    assert max(np.ptp(w[1:], axis=0).max(), np.abs(gradients(w)[1:].mean(axis=0)).max()) < 1e-8


@pytest.mark.slow
def test_quasi_global_momentum_has_the_limit_of_d_sgd():
    plain, heavy = (end(quadratic(algorithm=a), STEPS) for a in ("adapt_then_combine", QgDsgdm(momentum=0.5)))
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-7)


@pytest.mark.parametrize(
    "name", ["consensus", "adapt_then_combine", "extra", "exact_diffusion", "diging", "gradient_tracking"]
)
def test_the_mean_model_takes_the_mean_gradients_step(name):
    """With noise too: sums of corrections are 0 at every step."""
    run = quadratics.quadratic(algorithm=name, gradient_noise=0.3)
    simulation, (*steps,) = Simulation(run, Local(N), torch.device("cpu")), path(run, 30)
    for t, (before, after) in enumerate(pairwise(steps)):
        noise = simulation.replicas.objective(t).noise.numpy()
        moved = -LR * (gradients(before) + noise).mean(axis=0)
        np.testing.assert_allclose((after - before).mean(axis=0), moved, rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["extra", "exact_diffusion"])
def test_rounding_does_not_add_up_in_float32(name):
    """Rows of W do not quite sum to 1 then, and the correction keeps every error."""
    assert away(quadratic(algorithm=name, dtype="float32", learning_rate=LR / 10), 6000) < 5e-4


@pytest.mark.slow
@pytest.mark.parametrize("nesterov", [False, True])
def test_weight_decay_counts_once_with_quasi_global_momentum(nesterov):
    runs = [
        quadratic("complete", algorithm=a, optimizer=Sgd(weight_decay=0.5), learning_rate=rate)
        for a, rate in (("adapt_then_combine", LR), (QgDsgdm(0.5, nesterov=nesterov), LR / 2))
    ]
    plain, heavy = (end(run, STEPS) for run in runs)
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-8)


@pytest.mark.slow
def test_weight_decay_moves_the_minimum_as_much_with_momentum_tracking():
    decay, settings = 0.5, {"learning_rate": LR / 10}
    plain = end(quadratic(algorithm="gradient_tracking", optimizer=Sgd(weight_decay=decay)), STEPS)
    heavy = end(quadratic(algorithm="momentum_tracking", optimizer=Sgd(weight_decay=decay), **settings), STEPS)
    np.testing.assert_allclose(heavy, plain, rtol=0, atol=1e-8)


def test_momentum_trackings_tracker_has_the_mean_of_all_momenta():
    run = quadratics.quadratic(algorithm=MomentumTracking())
    simulation = Simulation(run, Local(N), torch.device("cpu"))
    world = simulation.start()
    for _ in range(50):
        world = simulation.advance(world)
        assert world.ensemble.memory["algorithm"]["correction"].mean(dim=0).abs().max() < 1e-13
