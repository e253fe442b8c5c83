"""The column epsilon, against numbers of Opacus 1.6.0's RDPAccountant and of Decor's code."""

import logging
import math
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

import dsgd
from dsgd.data import Dirichlet
from dsgd.gradients import Decor, DpSgd
from dsgd.gradients.accountant import _opacus
from dsgd.gradients.dp_sgd import DpSgdMechanism
from tests.helpers.forks import FORKS
from tests.helpers.privacy import final_epsilon, private_run, task_of


def rho(run):
    return 1 / (2 * run.method.calibration[1] ** 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("q", "sigma", "steps", "expected"),
    [(0.01, 1, 1000, 2.10137), (0.004, 1.1, 15000, 2.50287), (0.1, 2, 500, 6.03432), (1, 10, 100, 4.72851)],
)
def test_epsilon_of_dp_sgd(q, sigma, steps, expected):
    run = private_run(DpSgd(0.3, sigma), task=task_of(round(4 / q)), n=2, batch_size=2, steps=steps)
    assert final_epsilon(run) == pytest.approx(expected, abs=5e-6)


@pytest.mark.parametrize(
    ("graph", "eavesdropper", "expected", "curious"),
    [
        ("ring", 5.400368e-4, 4.94269, 9.100323e-4),
        ("torus", 3.654070e-4, 3.95278, 4.048030e-4),
        ("complete", 3.241895e-4, 3.69311, 3.457447e-4),
    ],
)
def test_epsilon_of_decor(graph, eavesdropper, expected, curious):
    run = private_run(Decor(1, 20, 100), topology=graph, n=16, steps=1000)
    assert rho(run) == pytest.approx(eavesdropper, rel=1e-6)
    assert final_epsilon(run) == pytest.approx(expected, abs=5e-6)
    assert rho(replace(run, gradient=Decor(1, 20, 100, threat_model="curious_node"))) == pytest.approx(
        curious, rel=1e-6
    )


@pytest.mark.parametrize("method", [DpSgd(1, 3.0, delta=1e-8), Decor(1, 6.0, 0.0, delta=1e-8)])
def test_epsilon_follows_delta_and_absences(method):
    run = private_run(
        method, batch_size="full", links={"name": "table", "absent_in": [[i, i, i + 2] for i in range(4)]}
    )
    found = final_epsilon(run)
    from opacus.accountants import RDPAccountant

    accountant = RDPAccountant()
    accountant.history = [(3.0, 1.0, run.steps - 2)]
    assert found == pytest.approx(accountant.get_epsilon(1e-8))


def test_edge_noise_leads_from_local_to_central_privacy():
    local = 2 * 3**2 / 5**2
    assert rho(private_run(Decor(3, 5, 0))) == pytest.approx(local)
    assert rho(private_run(Decor(3, 5, 1e12))) == pytest.approx(local / 4)
    assert rho(private_run(Decor(3, 5, threat_model="central"), algorithm="centralized")) == pytest.approx(local / 4)
    assert rho(private_run(Decor(3, 5))) == rho(private_run(Decor(3, 5, 10)))
    # The hub of a star knows all edge noise.
    assert rho(private_run(Decor(3, 5, 1e12, threat_model="curious_node"), topology="star")) == pytest.approx(local)


@pytest.mark.parametrize("method", [DpSgd(1, 0.0), Decor(1, 0.0, 5.0)])
def test_without_independent_noise_there_is_no_privacy(method):
    assert {row["epsilon"] for row in dsgd.train(private_run(method)).history} == {math.inf}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "noise"),
    [
        (DpSgd(epsilon=3), "noise_multiplier"),
        (Decor(0.01, epsilon=3), "noise_std"),
        (Decor(edge_noise_std=4, epsilon=3), "noise_std"),
    ],
)
def test_a_target_gets_the_least_noise_that_meets_it(method, noise):
    last = dsgd.train(private_run(method)).history[-1]
    assert 2.99 < last["epsilon"] <= 3
    by_noise = replace(method, epsilon=None, **{noise: last.pop(noise)})
    assert dsgd.train(private_run(by_noise)).history[-1] == last


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    "settings",
    [
        {"links": {"name": "on_off", "on": 3, "off": 4, "lengths": "random"}, "local_steps": 3},
        {"algorithm": "ad_psgd", "network": {"name": "custom", "step_time": [1, 2, 3, 7], "time_unit": "s"}},
    ],
)
def test_epsilon_counts_the_gradients_that_each_replica_took(settings, monkeypatch):
    from opacus.accountants import RDPAccountant

    run = private_run(DpSgd(), task=task_of(partition=Dirichlet(1.0, 3)), steps=12, measure_every=5, **settings)
    accountants, keys, estimate = [RDPAccountant() for _ in range(4)], [], DpSgdMechanism.estimate

    def counted(self, objective, p, noise, *rest):
        for _, replica in noise.rows if self is run.method else ():
            keys.append((replica, noise.step))
            accountants[replica].step(noise_multiplier=1, sample_rate=min(1, 4 / len(self.sampler.shards[replica])))
        return estimate(self, objective, p, noise, *rest)

    monkeypatch.setattr(DpSgdMechanism, "estimate", counted)
    found = dsgd.train(run).history[-1]["epsilon"]
    assert len({*keys}) == len(keys), "no noise is used twice"
    counts = np.bincount([replica for replica, _ in keys])
    assert len({*counts}) > 1
    assert counts.tolist() == run.gradient_counts(12).tolist()
    assert found == pytest.approx(max(one.get_epsilon(1e-5) for one in accountants))


def handlers_after_importing_opacus():
    assert "opacus" not in sys.modules
    _opacus()
    return repr(logging.root.handlers)


@pytest.mark.slow
def test_the_accountant_leaves_logging_alone():
    with ProcessPoolExecutor(1, FORKS) as pool:
        assert pool.submit(handlers_after_importing_opacus).result() == "[]"
