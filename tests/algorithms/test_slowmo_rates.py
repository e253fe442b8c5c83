"""SlowMo takes the mean learning rate of a round, alone, stacked, resumed and in a loop of the user's own."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch

from dsgd.backends.local import LocalBackend
from dsgd.gossip import Local
from dsgd.parallel import Gossip
from dsgd.training.simulation import Simulation
from tests.helpers.quadratics import gradients, path, quadratic
from tests.resume.test_begun_again import assert_goes_on

RESTARTS = (0.05, 0.03, 0.01, 0.0, 0.05, 0.04, 0.02, 1e-5, 0.0, 0.0, 0.0, 0.0, 0.05, 0.03, 0.01, 0.001)
ENDS_AT_THE_TOP = (0.01, 0.03, 0.05, 0.05, 0.05, 0.05, 0.05, 0.001, 0.05, 0.02, 0.05, 0.05)


@dataclass(frozen=True)
class Listed:
    rates: tuple[float, ...]

    def at(self, step, steps):
        return self.rates[step]


def by_hand(x, rates, gradient, mix):
    m = 0 * x
    for some in np.reshape(rates, (-1, 4)):
        fast = x
        for lr in some:
            fast = fast - lr * gradient(fast)
        if mean := some.mean():
            m = 0.7 * m + (x - mix(fast)) / mean
        x = x - mean * m if mean else mix(fast)
    return x


@pytest.mark.parametrize("rates", [RESTARTS, ENDS_AT_THE_TOP])
def test_a_round_is_divided_by_its_mean_rate(rates):
    run = quadratic(algorithm="slowmo", local_steps=4, learning_rate=Listed(rates), steps=len(rates))
    first, *_, last = path(run, run.steps)
    np.testing.assert_allclose(last, by_hand(first, rates, gradients, run.topology(0).toarray().dot), atol=1e-13)


def test_a_constant_rate_adds_no_memory(small):
    simulation = Simulation(small(algorithm="slowmo", local_steps=4), Local(4), torch.device("cpu"))
    assert simulation.advance(simulation.start()).ensemble.memory["algorithm"].keys() == {"slow", "momentum"}


@pytest.mark.slow
def test_stacked_and_resumed_runs_have_the_same_rates(small, tmp_path):
    run = small(algorithm="slowmo", local_steps=4, learning_rate=Listed(RESTARTS), steps=12)
    stacked = LocalBackend("cpu").train_pack([replace(run, seed=1), run], [(), ()])[1]
    torch.testing.assert_close(stacked.params, LocalBackend("cpu").train(run).params, rtol=0, atol=1e-12)
    assert_goes_on(run, tmp_path / "run", [6])


@pytest.fixture
def one_rank(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    yield
    torch.distributed.destroy_process_group()


@pytest.mark.cluster
def test_a_loop_of_ones_own_takes_the_mean_rate(one_rank):
    model = torch.nn.Linear(3, 1, bias=False).double()
    first = model.weight.detach().numpy().copy()
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    gossip = Gossip(model, optimizer, topology="complete", algorithm="slowmo", local_steps=4)
    for lr in RESTARTS:
        optimizer.param_groups[0]["lr"] = lr
        optimizer.zero_grad()
        model.weight.square().sum().backward()
        optimizer.step()
    gossip.close()
    np.testing.assert_allclose(model.weight.detach(), by_hand(first, RESTARTS, lambda w: 2 * w, np.copy), atol=1e-13)
