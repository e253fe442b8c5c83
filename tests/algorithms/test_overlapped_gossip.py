"""Overlapped gossip: its invariants beside a plain PyTorch loop, its timeline, and its stability threshold."""

from copy import deepcopy
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import dsgd
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.metrics.step_rule import StepRule
from dsgd.models import Mlp
from dsgd.training.evaluation.linear_stability import step_rule
from dsgd.training.simulation import Simulation
from tests.algorithms.test_less_traffic import worlds
from tests.helpers.quadratics import LR, N, Problems, gradients, path, quadratic
from tests.resume.test_begun_again import assert_goes_on
from topologies import Periodic, PostLocal, Static, Topology

NAME = "overlapped_gossip"
CHURN = {"name": "participation", "probability": 0.7, "per": "step"}
NETWORKS = {
    "ring": {},
    "directed": {"graph": "exponential"},
    "lost links": {"links": {"name": "lossy", "probability": 0.4}},
    "time-varying": {"topology": {"n": N, "schedule": "random_matching"}},
    "churn": {"links": CHURN},
}


def present(run, step):
    found = run.round(step).present
    return np.ones(run.n, bool) if found is None else found


@pytest.mark.slow
@pytest.mark.parametrize("network", ["directed", "churn"])
def test_it_equals_a_plain_pytorch_loop(network):
    start = torch.nn.Sequential(torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 1)).double()
    vector_to_parameters(torch.linspace(-1, 1, 10).double(), start.parameters())
    settings = {"model": deepcopy(start), "optimizer": {"name": "sgd", "momentum": 0.5}} | NETWORKS[network]
    run = quadratic(algorithm=NAME, local_steps=3, steps=10, **settings)
    data = Problems().load().train
    inputs, targets = torch.tensor(data.x).double().chunk(N), torch.tensor(2.0 * data.y - 1).chunk(N)
    models = [deepcopy(start) for _ in range(N)]
    optimizers = [torch.optim.SGD(model.parameters(), LR, 0.5) for model in models]

    def stacked():
        return torch.stack([parameters_to_vector(model.parameters()).detach() for model in models])

    x = stacked()
    for t in range(run.steps):
        for i in (there := np.flatnonzero(present(run, t))):
            optimizers[i].zero_grad()
            (models[i](inputs[i])[:, 0] - targets[i]).square().mean().backward()
            optimizers[i].step()
        if t % 3 == 2:
            W = torch.tensor(run.round(t).w.toarray())
            w, means = stacked() + W @ x - x, W @ torch.stack([model[0].running_mean for model in models])
            for i in there:
                vector_to_parameters(w[i], models[i].parameters())
                x[i], models[i][0].running_mean = w[i], means[i]
    result = dsgd.train(run)
    for i, model in enumerate(models):
        found = result.model(i)
        torch.testing.assert_close([*found.parameters()], [*model.parameters()], rtol=0, atol=1e-12)
        torch.testing.assert_close(found[0].running_mean, model[0].running_mean, rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("network", NETWORKS)
def test_one_local_step_is_consensus(network):
    runs = [quadratic(algorithm=name, steps=6, **NETWORKS[network]) for name in (NAME, "consensus")]
    np.testing.assert_allclose(*([*path(run, 6)] for run in runs), rtol=0, atol=1e-14)
    np.testing.assert_array_equal(*(dsgd.clock(run, "mobile").seconds for run in runs))


@pytest.mark.parametrize("network", NETWORKS)
def test_the_mean_takes_the_mean_update(network):
    run = quadratic(algorithm=NAME, local_steps=3, steps=12, **NETWORKS[network])
    w = np.stack([*path(run, 12)])
    updates = [-LR * gradients(w[t]) * present(run, t)[:, None] for t in range(12)]
    np.testing.assert_allclose(np.diff(w.mean(1), axis=0), np.mean(updates, 1), rtol=0, atol=1e-14)


def test_a_quarantined_replica_is_not_revived_by_its_finite_message(small):
    run = small("ring", 4, algorithm=NAME, local_steps=3, not_finite="quarantine")
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    world = simulation.advance(simulation.start())
    world.ensemble.params.matrix[1] = float("nan")
    for _ in range(6):
        world = simulation.advance(world)
        assert world.ensemble.params.matrix.isfinite().all(1).tolist() == [True, False, True, True]


@pytest.mark.slow
def test_it_resumes_to_the_bit_at_every_step_of_a_round(small, tmp_path):
    run = small(algorithm=NAME, local_steps=3, links=CHURN, model=Mlp((4,), norm="batch"), network="mobile")
    assert_goes_on(run, tmp_path / "run", [1, 5, 6, 7])


@pytest.mark.slow
def test_its_centralized_twin_is_centralized_sgd(small):
    settings = {"twins": ["centralized"], "fair_twins": True, "local_steps": 3}
    twin = worlds(small(algorithm=NAME, **settings), 10)[-1].twins["centralized"]
    central = worlds(small(algorithm="centralized"), 10)[-1].ensemble
    torch.testing.assert_close(twin.params.matrix[0], central.params.matrix[0], rtol=0, atol=1e-12)


@pytest.mark.parametrize("gradient", ["spectral_sam", "average_direction_sam"])
def test_baselines_that_predict_plain_gossip_are_refused(small, gradient):
    with pytest.raises(UserError, match=f"algorithm: got .?{NAME}"):
        dsgd.train(small(algorithm=NAME, gradient=gradient))


def test_a_rule_that_swaps_values_warns_with_local_steps_too(small):
    with pytest.warns(UserWarning, match=f"swap values.*algorithm={NAME} amplifies"):
        dsgd.train(small("hypercube", 8, algorithm=NAME, local_steps=5, aggregation="median", steps=1))


RING = Static(Topology("ring", 4))
# Steps take 1 s, a round has three, and a node sends two messages of 32 bytes. The last round is incomplete.
TIMELINES = {
    "hidden": ({"latency": 3}, {}, [1, 2, 3, 4, 5, 6, 7, 8]),
    "slow links": ({"latency": 1, "bandwidth": "16 B/s"}, {}, [1, 2, 5, 6, 7, 10, 11, 12]),
    "slow node, hidden": ({"latency": 5, "step_time": [2, 1, 1, 1]}, {}, [2, 4, 6, 8, 10, 12, 14, 16]),
    # Only node 0's messages take time. They leave at 0 and 6, when its own rounds begin.
    "slow, far node": (
        {"step_time": [2, 1, 1, 1], "latency": [[7] * 4, *[[0] * 4] * 3]},
        {},
        [2, 4, 7, 8, 10, 13, 14, 16],
    ),
    "slow node and upload": (
        {"step_time": [2, 1, 1, 1], "upload": ["8 B/s", *["unlimited"] * 3]},
        {},
        [2, 4, 8, 9, 10, 16, 17, 18],  # the upload is busy until 8, so the second message arrives at 16
    ),
    "two gossips": ({"latency": 2}, {"gossip": {"name": "repeated", "times": 2}}, [1, 2, 4, 5, 6, 8, 9, 10]),
    "periodic": ({"latency": 5}, {"topology": Periodic(RING, 3), "local_steps": 1}, [1, 2, 5, 6, 7, 10, 11, 12]),
    "short round": ({"latency": 5}, {"topology": PostLocal(RING, 3, 1), "local_steps": 1}, [5, 6, 10, 11, 12, 15, 16]),
    "longer rounds": (
        {"latency": 5},
        {"topology": PostLocal(RING, 2, 2), "local_steps": 2},
        [1, 5, 6, 10, 11, 12, 13, 15],
    ),
}


def timed(case, **length):
    network, settings, _ = TIMELINES[case]
    usual = {"algorithm": NAME, "topology": RING, "local_steps": 3, "metrics": ["consensus"], "measure_every": 1}
    usual |= {"task": "no_data", "batch_size": "full", "model": {"name": "quadratic", "dimension": 8}}
    return dsgd.Run(**usual | settings, **length, network={"step_time": 1, "time_unit": "s"} | network)


@pytest.mark.slow
@pytest.mark.parametrize("case", TIMELINES)
def test_the_timeline_before_during_and_after_training(case, tmp_path):
    seconds = [0, *TIMELINES[case][2]]
    run = timed(case, steps=len(seconds) - 1)
    assert dsgd.clock(run).seconds.tolist() == seconds
    assert [row["simulated_seconds"] for row in dsgd.train(run, out=tmp_path / "run").history] == seconds
    assert dsgd.clock(tmp_path / "run").seconds.tolist() == seconds
    assert [timed(case, seconds=seconds[6] - less, whole_rounds=False).steps for less in (0, 0.5)] == [6, 5]


def test_running_statistics_are_not_overlapped(small):
    run = small(algorithm=NAME, local_steps=3, steps=6, model=Mlp((4,), norm="batch"))
    network = {"step_time": "1 s", "latency": "2 s"}
    assert dsgd.clock(run, network).at(6) == 10
    assert dsgd.clock(replace(run, running_statistics="local"), network).at(6) == 6


def bowl(H, curvature=1.0, topology=RING, **settings):
    model = {"name": "quadratic", "dimension": np.size(curvature), "curvature": curvature}
    usual = {"task": "no_data", "batch_size": "full", "algorithm": NAME, "lr": 0.1, "dtype": "float64", "steps": 1}
    return dsgd.Run(model=model, topology=topology, local_steps=H, **usual | settings)


@pytest.mark.slow
@pytest.mark.parametrize(("H", "limit"), [(1, 0.667), (5, 0.197), (20, 0.0534)])
def test_the_threshold_of_an_even_ring(H, limit):
    row = dsgd.train(bowl(H, (1.0, 0.5), metrics=[{"name": "stability_edge", "examples": 2}])).history[-1]
    assert 0.1 * row["edge_predicted"] == pytest.approx(limit, rel=2e-3)
    assert 0.1 * row["edge_predicted"] == pytest.approx(1 - 3 ** (-1 / H), rel=1e-10)
    assert (row["edge_ensemble"] is None) == (H > 1)


LAZY, COMPLETE = {"graph": "ring", "n": 4, "weights": "lazy"}, {"graph": "complete", "n": 5}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("H", "topology", "sgd", "gradient"),
    [
        (5, RING, {}, "plain"),
        (5, RING, {"momentum": 0.9}, "plain"),
        pytest.param(20, RING, {"momentum": 0.9}, "plain", marks=pytest.mark.thorough),
        pytest.param(
            4, RING, {"momentum": 0.8, "nesterov": True, "weight_decay": 0.1}, "plain", marks=pytest.mark.thorough
        ),
        (4, RING, {}, {"name": "usam", "rho": 0.2}),
        (3, LAZY, {}, "plain"),
        (4, LAZY, {}, "plain"),
        pytest.param(5, LAZY, {"momentum": 0.9}, "plain", marks=pytest.mark.thorough),
        pytest.param(4, COMPLETE, {"momentum": 0.9}, "plain", marks=pytest.mark.thorough),
    ],
)
def test_runs_turn_unstable_at_the_threshold(H, topology, sgd, gradient):
    window = (40 if sgd else 5) * H  # momentum makes the norm oscillate
    settings = {"topology": topology, "optimizer": {"name": "sgd", **sgd}, "gradient": gradient, "steps": 3 * window}
    edge, factors = step_rule(bowl(H, **settings), 0).edge(), np.array([0.3, 0.8, 0.99, 1.01, 1.2])
    run = bowl(H, tuple((edge * factors).tolist()), **settings)
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    world, sizes = simulation.start(), []
    world.ensemble.params.matrix[0] = 1  # excites every mode of W
    for _ in range(run.steps):
        world = simulation.advance(world)
        sizes.append(world.ensemble.params.matrix.norm(dim=0))
    _, earlier, later = torch.stack(sizes).view(3, window, -1).amax(1)
    assert (later > earlier).tolist() == (factors > 1).tolist()


def test_thresholds_without_a_negative_eigenvalue_and_where_none_is_known():
    assert step_rule(bowl(20, topology=COMPLETE), 0).edge() == pytest.approx(20)  # W's 0 is computed as -1e-17
    assert StepRule(1.0, mode=0.125, delay=3).edge() == pytest.approx(1.5)
    assert StepRule(1.0, mode=-1.0, delay=3).edge() == 0
    for network in NETWORKS.keys() - {"ring"}:
        assert step_rule(quadratic(algorithm=NAME, local_steps=3, **NETWORKS[network]), 0) is None
