"""The laws of stale gossip, through `dsgd.train`, and its agreement with a plain event loop and with gossipy."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch
from scipy.sparse import csr_array

import dsgd
from dsgd.gradients import Estimate
from tests.helpers.matrices import in_turn
from tests.helpers.node_loops import (
    CHURN,
    LOSSY,
    TIMES,
    UNEQUAL,
    Problem,
    example,
    flat,
    gap,
    small_run,
    stale_gossip,
)
from tests.helpers.quadratics import path
from topologies import Sparse

ORDERS = ("consensus", "adapt_then_combine", "combine_then_adapt")
MOMENTUM = {"name": "sgd", "momentum": 0.9}
EDGE = {"name": "stability_edge", "examples": 2, "products": 2}  # the prediction depends on neither
CASES = {
    "failures": {"links": [LOSSY, CHURN], "batch_size": 4},
    "failures with momentum": {"links": [LOSSY, CHURN], "optimizer": MOMENTUM},
    "newcomers with adam": {"links": CHURN, "optimizer": torch.optim.Adam, "lr": 0.01},
    "nobody present": {"links": {"name": "participation", "probability": 0.15}},
    "time-varying": {"topology": "one_peer_exponential", "n": 4},
    "sam": {"batch_size": 4, "gradient": "sam"},
    "attack and rule": {"topology": "complete", "attack": "sign_flip", "aggregation": "trimmed_mean"},
    "attack by neighbourhood": {"topology": "complete", "attack": "little_is_enough"},
    "local steps": {"local_steps": 3, "links": LOSSY, "topology": "random_matching"},
    "local parameters": {"local_parameters": ["3.*"]},
    "partial gossip": {"gossip": {"name": "partial", "share": 0.4}},
}


def train(**settings):
    return flat(dsgd.train(small_run(**settings)))


def check_equals_synchronous(**settings):
    synchronous, stale = (dsgd.train(small_run(**settings, steps=7, max_staleness=limit)) for limit in (None, 0))
    assert gap(flat(synchronous), flat(stale)) < 1e-13
    assert stale.history[-1]["bytes_sent"] == synchronous.history[-1]["bytes_sent"]
    assert stale.history[-1]["message_age"] == 0


@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "case"), [*in_turn(ORDERS, CASES), ("consensus", "local steps")])
def test_law_1_without_delay_a_run_is_synchronous(algorithm, case):
    check_equals_synchronous(algorithm=algorithm, **CASES[case])


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["qg_dsgdm", "decentlam", "noloco"])
def test_law_1_holds_for_algorithms_with_memory(algorithm):
    check_equals_synchronous(algorithm=algorithm, local_steps=2, links=LOSSY)


@pytest.mark.slow
def test_law_1_holds_for_running_statistics_that_follow_the_update():
    check_equals_synchronous(algorithm="adapt_then_combine", model={"name": "mlp", "widths": [8], "norm": "batch"})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:max_staleness")
@pytest.mark.parametrize(
    ("order", "latency", "limit", "every"),
    [
        ("consensus", 1.7, 1, 1),
        ("consensus", 1.7, 2, 3),
        ("adapt_then_combine", 1.7, 8, 1),
        ("adapt_then_combine", 0.01, 1, 1),
        ("combine_then_adapt", 1.7, 2, 3),
    ],
)
def test_law_2_numbers_bytes_and_seconds_equal_a_plain_event_loop(order, latency, limit, every):
    network = UNEQUAL | {"latency": f"{latency} s"}
    run = small_run(algorithm=order, max_staleness=limit, network=network, batch_size=4, local_steps=every)
    problem, result = Problem(run), dsgd.train(run)
    models, messages, second, age = stale_gossip(problem, order, TIMES, latency, limit, every)
    assert gap(flat(result), models) < 1e-14
    last = result.history[-1]
    assert last["bytes_sent"] == messages * problem.start.nbytes
    assert (last["simulated_seconds"], last["message_age"]) == (second, age)


HARD = {"network": UNEQUAL | {"spread": 0.3, "latency_spread": 0.5}, "links": [LOSSY, CHURN], "batch_size": 4}
REPEATED = {
    "swift under attack": HARD | {"max_staleness": 4, "attack": "noise"},
    "batch norm": HARD | {"max_staleness": 4, "model": {"name": "mlp", "widths": [8], "norm": "batch"}},
    "ad_psgd": HARD | {"algorithm": "ad_psgd"},
}


@pytest.mark.slow
@pytest.mark.parametrize("case", ["batch norm", "ad_psgd"])
def test_law_3_resumed_and_swept_runs_have_the_same_bits(case, tmp_path):
    run = small_run(**REPEATED[case])
    whole = dsgd.train(run)
    dsgd.train(replace(run, steps=5), out=tmp_path / "run")
    resumed = dsgd.train(run, out=tmp_path / "run", resume=True)
    swept = dsgd.sweep([run, replace(run, seed=1)], tmp_path / "sweep").result(run=0)
    for other in (resumed, swept):
        assert flat(other).equal(flat(whole))
        assert other.history[-1] == whole.history[-1]
    assert dsgd.clock(tmp_path / "run").at(run.steps) == whole.history[-1]["simulated_seconds"]


@pytest.mark.slow
@pytest.mark.parametrize("case", ["swift under attack", "ad_psgd"])
def test_law_3_two_processes_have_the_same_bits(case):
    run = small_run(**REPEATED[case])
    whole, split = dsgd.train(run), dsgd.train(run, backend={"name": "processes", "actors": 2})
    assert flat(split).equal(flat(whole))
    for column in ("bytes_sent", "simulated_seconds", "message_age"):
        assert split.history[-1].get(column) == whole.history[-1].get(column)


@dataclass(frozen=True)
class Parabola:
    """The gradient h w + slope + tilt * node + noise."""

    h: float = 0.0
    slope: float = 0.0
    noise: float = 0.0
    tilt: float = 0.0

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        nodes = torch.tensor([[node] for _, node in noise.rows])
        grads = self.h * p.matrix + self.slope + self.tilt * nodes + self.noise * noise.normal(p.matrix, "z")
        return Estimate(p.matrix.new_zeros(p.rows), p.like(grads), memory)


def with_age(age, algorithm="consensus", **settings):
    """Return a run of 8 equal nodes whose messages all have this age."""
    latency = age + (0.5 if algorithm == "consensus" else -0.5)
    network = {"step_time": "1 s", "latency": f"{latency} s"}
    usual = {"n": 8, "lr": 1.0, "task": "digits", "batch_size": 1, "starts": "own", "max_staleness": 8}
    return small_run(algorithm=algorithm, network=network, **usual | settings)


@pytest.mark.slow
def test_law_4_a_fixed_age_slows_the_mean_down():
    age = 3
    first, later = (dsgd.train(with_age(age, steps=steps, gradient=Parabola(slope=-1.0))) for steps in (60, 80))
    assert float((flat(later) - flat(first)).mean()) / 20 == pytest.approx(1 / (1 + age * 2 / 3), abs=2e-4)
    assert later.history[-1]["message_age"] == age


@pytest.mark.slow
def test_law_5_fast_nodes_do_not_move_the_fixed_point():
    same = {"gradient": Parabola(h=0.5, tilt=1.0), "lr": 1.0, "task": "digits", "batch_size": 1, "steps": 200}
    network = UNEQUAL | {"spread": 0.3, "latency_spread": 0.5}
    exact = train(**same)
    assert gap(train(**same, network=network, max_staleness=16), exact) < 1e-9
    assert abs(train(**same, network=network, algorithm="ad_psgd").mean() - exact.mean()) > 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("age", "algorithm", "topology", "threshold"),
    [(1, "consensus", "complete", 2 / 8), (1, "adapt_then_combine", "ring", 2)],
)
def test_law_6_runs_grow_above_the_predicted_threshold_alone(age, algorithm, topology, threshold):
    run = with_age(age, algorithm, topology=topology, steps=1, metrics=[EDGE])
    assert dsgd.train(run).history[-1]["edge_predicted"] == pytest.approx(threshold)

    def growth(factor):
        curved = replace(run, gradient=Parabola(h=factor * threshold), metrics=(), steps=70)
        norms = [np.linalg.norm(replicas) for replicas in path(curved, curved.steps)]
        return norms[70] / norms[30]

    assert growth(0.8) < 0.8
    assert growth(1.2) > 1.2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "threshold"),
    [
        ({"network": None}, 1.0),
        ({"network": "lan", "batch_size": 32}, 1.0),  # every message arrives within the step
        ({"network": {"name": "lan", "stragglers": [0]}}, 2 / 6),
        ({"network": "wan", "optimizer": MOMENTUM}, None),
    ],
)
def test_law_6_the_threshold_falls_only_if_a_message_can_be_late(settings, threshold):
    run = small_run(topology="complete", lr=1.0, steps=1, metrics=[EDGE], max_staleness=8, **settings)
    assert dsgd.train(run).history[-1]["edge_predicted"] == pytest.approx(threshold)


@pytest.mark.slow
def test_law_7_the_variance_follows_the_transfer_function():
    age = 3
    z = np.exp(2j * np.pi * np.arange(4096) / 4096)
    eigenvalues = (1 + 2 * np.cos(np.pi * np.arange(1, 8) / 4)) / 3
    predicted = sum((abs(z - 1 / 3 + 0.05 - (one - 1 / 3) * z**-age) ** -2).mean() for one in eigenvalues) / 8
    run = with_age(age, steps=60, gradient=Parabola(h=0.05, noise=1.0), model={"name": "mlp", "widths": [64]})
    assert float(flat(dsgd.train(run)).var(dim=0, correction=0).mean()) == pytest.approx(predicted, rel=0.03)


@pytest.mark.slow
def test_law_8_ad_psgd_keeps_its_bits_where_nothing_fails():
    """tests/released continues its checkpoints, and test_laws.py compares it with a plain loop."""
    same = {"algorithm": "ad_psgd", "network": UNEQUAL | {"spread": 0.3, "bandwidth": "5 kB/s"}}
    reliable, lucky = (dsgd.train(small_run(**same, links=links)) for links in (None, LOSSY | {"probability": 1e-12}))
    assert flat(lucky).equal(flat(reliable))
    assert lucky.history == reliable.history


@pytest.mark.slow
def test_law_8_ad_psgd_preserves_the_mean_under_failures():
    same = {"algorithm": "ad_psgd", "network": UNEQUAL, "gradient": Parabola(), "starts": "own"}
    start = train(**same, local_steps=99)
    reliable, failing = train(**same), train(**same, links=[LOSSY, CHURN])
    assert gap(failing.mean(dim=0), start.mean(dim=0)) < 1e-15
    assert reliable.var(dim=0).sum() < failing.var(dim=0).sum() < start.var(dim=0).sum()


@dataclass(frozen=True)
class Pushes:
    """For each step and sender the receiver that gossipy drew; a dash is a dropped message."""

    trace: str
    n, period, sums = 6, 12, "rows"

    def __call__(self, step):
        w = np.eye(6)
        for sender, receiver in enumerate(self.trace.split()[step % 12]):
            w[sender if receiver == "-" else int(receiver), sender] = 1
        return Sparse(csr_array(w / w.sum(axis=1, keepdims=True)))


@pytest.mark.slow
def test_gossip_learning_reproduces_a_trace_of_gossipy():
    """gossipy at ea85ab1 on this problem: PUSH, MERGE_UPDATE, delta 1, ConstantDelay(2), drop_prob 0.2."""
    trace = "440253 43---1 -2-104 355120 13450- --5--3 453-5- 140-32 2-0-51 225400 354024 -05251"
    losses = [2.183070682663, 2.339563998428, 2.110536753243, 2.141809845665, 2.233080251941, 2.10948685985]
    algorithm = example("gossip_learning.py", "GossipLearning")()
    network = {"step_time": "1 s", "latency": "1.5 s"}
    run = small_run(algorithm=algorithm, topology=Pushes(trace), n=None, network=network, max_staleness=8)
    problem = Problem(run)
    found = [float(problem.loss(node, model)) for node, model in enumerate(flat(dsgd.train(run)))]
    assert found == pytest.approx(losses, abs=1e-12)
