"""Runs on which an algorithm cannot work are refused before they start, with what to do instead."""

import numpy as np
import pytest

import dsgd
from dsgd.algorithms.by_settings import NAMED, DSgd
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import RayBackend
from dsgd.errors import KnobError
from dsgd.gossip.strategies import Adaptive, Partial, Phases, Repeated, Until
from dsgd.training.recipe.optimizers import AdamW, Sgd
from dsgd.training.validation.fit import check
from topologies import GRAPHS, OnePeerExponential, RandomMatching, Topology

UNDIRECTED = [graph for graph in GRAPHS if graph != "exponential"]


def growth(W, steps=2000):
    """By what D2 multiplies the replicas' disagreement in a step where the loss is flat."""
    x, old = np.random.default_rng(0).normal(size=(2, len(W)))
    x, old, total = x - x.mean(), old - old.mean(), 0.0
    for _ in range(steps):
        x, old = W @ (2 * x - old), x
        size = np.hypot(np.linalg.norm(x), np.linalg.norm(old)) or 1.0
        x, old, total = x / size, old / size, total + np.log(size)
    return np.exp(total / steps)


@pytest.mark.parametrize("graph", GRAPHS)
def test_d2_is_refused_exactly_where_replicas_would_drift_apart(small, graph):
    run = small(graph, 16, algorithm="d2")
    if growth(run.topology(0).toarray()) < 1 - 2e-3:
        check(run)
        return
    remedy = "exact_diffusion" if graph in UNDIRECTED else "gradient_tracking"
    with pytest.raises(KnobError, match=remedy):
        check(run)
    check(small(graph, 16, algorithm=remedy))


@pytest.mark.parametrize(
    ("knob", "settings"),
    [
        ("algorithm", {"algorithm": "extra", "topology": OnePeerExponential(4)}),
        ("algorithm", {"algorithm": "exact_diffusion", "graph": "exponential", "n": 8}),
        ("algorithm", {"algorithm": "d2", "gossip": Partial(0.9), "graph": "hypercube", "n": 16}),
        ("algorithm", {"algorithm": "extra", "local_steps": 8, "graph": "hypercube", "n": 64}),
        ("optimizer", {"algorithm": "exact_diffusion", "optimizer": AdamW()}),
        ("gossip", {"algorithm": "extra", "gossip": Adaptive()}),
        ("gossip", {"algorithm": "diging", "gossip": Until(0.1)}),
        ("gossip", {"algorithm": "gradient_tracking", "gossip": Phases((Partial(0.5), Until(0.1)), (5,))}),
        ("optimizer", {"algorithm": "qg_dsgdm", "optimizer": Sgd(momentum=0.9)}),
        ("optimizer", {"algorithm": "momentum_tracking", "optimizer": AdamW()}),
        ("topology", {"algorithm": "relay_sgd"}),
        ("topology", {"algorithm": "relay_sgd", "topology": RandomMatching(Topology("path", 4))}),
        ("gossip", {"algorithm": "relay_sgd", "graph": "path", "gossip": Repeated(2)}),
        ("not_finite", {"algorithm": "relay_sgd", "graph": "path", "not_finite": "quarantine"}),
    ],
)
def test_a_run_that_cannot_work_is_refused(small, knob, settings):
    with pytest.raises(KnobError, match=f"^{knob}: ") as found:
        check(small(**settings))
    assert "expected" in str(found.value)


def test_half_a_mixing_step_makes_d2_stable(small):
    check(small(n=8, algorithm="d2", gossip=Partial(0.5)))
    check(small(n=8, algorithm="d2", gossip=Repeated(2)))


def test_messages_may_not_be_left_out_where_corrections_sum_to_zero(small):
    for backend in (ProcessesBackend(2, straggler_timeout=1), RayBackend(2, straggler_timeout=1)):
        backend.check(small())
        with pytest.raises(KnobError, match="straggler_timeout: got 1; expected 0"):
            backend.check(small(algorithm="gradient_tracking"))


def test_two_settings_name_six_algorithms():
    made = [DSgd(order, correction) for order in NAMED for correction in NAMED[order]]
    names = ["consensus", "extra", "diging", "adapt_then_combine", "exact_diffusion", "gradient_tracking"]
    assert [dsgd.Run(algorithm=one).algorithm for one in made] == names
    run = dsgd.load_config(overrides=["task=digits", "algorithm=dsgd", "algorithm.correction=exact"])
    assert (run.algorithm, run.describe()["algorithm"]) == ("extra", "extra")
    with pytest.raises(KnobError, match="correction: got"):
        DSgd(correction="all")
