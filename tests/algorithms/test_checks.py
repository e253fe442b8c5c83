"""Runs on which an algorithm cannot work are refused before they start, with what to do instead."""

from dataclasses import dataclass, field

import numpy as np
import pytest

import dsgd
from dsgd.algorithms import D2, Consensus, Diloco, GradientTracking, Needs
from dsgd.algorithms.by_settings import NAMED, DSgd
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import RayBackend
from dsgd.checks.fit import check
from dsgd.errors import KnobError
from dsgd.gossip.strategies import Adaptive, Partial, Phases, Repeated, Until
from dsgd.optim.optimizers import AdamW, Sgd
from tests.helpers.own_algorithms import Moving
from topologies import GRAPHS, OnePeerExponential, RandomMatching, Topology, sums_of

UNDIRECTED = [graph for graph in GRAPHS if not Topology(graph, 16).graph_object().is_directed()]


@dataclass(frozen=True)
class Demands(Moving):
    needs: Needs = field(default_factory=Needs)


def growth(W, steps=2000):
    """By what D2 multiplies the replicas' disagreement in a step where the loss is flat."""
    x, old = np.random.default_rng(0).normal(size=(2, len(W)))
    x, old, total = x - x.mean(), old - old.mean(), 0.0
    for _ in range(steps):
        x, old = W @ (2 * x - old), x
        size = np.hypot(np.linalg.norm(x), np.linalg.norm(old)) or 1.0
        x, old, total = x / size, old / size, total + np.log(size)
    return np.exp(total / steps)


@pytest.mark.slow
@pytest.mark.parametrize("graph", GRAPHS)
def test_d2_is_refused_exactly_where_replicas_would_drift_apart(small, graph, recwarn):
    run = small(graph, 16, algorithm="d2")
    if (factor := growth(run.topology(0).toarray())) < 1 + 2e-3 and graph in UNDIRECTED:
        check(run)
        assert any("stability threshold" in str(one.message) for one in recwarn) == (factor > 1 - 2e-3)
        return
    directed = "gradient_tracking" if sums_of(run.topology) == "both" else "push_sum"
    remedy = "exact_diffusion" if graph in UNDIRECTED else directed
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


@pytest.mark.slow
def test_d2_trains_on_the_default_ring_with_a_warning():
    with pytest.warns(UserWarning, match=r"^algorithm: got d2 .* -1/3.* exact_diffusion"):
        first, *_, last = dsgd.train(dsgd.Run(algorithm="d2", steps=40)).history
    assert last["test_loss_mean_model"] < 0.9 * first["test_loss_mean_model"]


def test_half_a_mixing_step_makes_d2_stable(small):
    check(small(n=8, algorithm="d2", gossip=Partial(0.5)))
    check(small(n=8, algorithm="d2", gossip=Repeated(2)))


def test_messages_may_not_be_left_out_where_an_algorithm_needs_all(small):
    for backend in (ProcessesBackend(2, straggler_timeout=1), RayBackend(2, straggler_timeout=1)):
        backend.check(small())
        for algorithm in ("gradient_tracking", "relay_sgd", Demands(Needs(every_message=True))):
            with pytest.raises(KnobError, match="straggler_timeout: got 1; expected 0"):
                backend.check(small("path", algorithm=algorithm))


@pytest.mark.parametrize(
    ("knob", "needs", "settings"),
    [
        ("algorithm", Needs("symmetric"), {"graph": "exponential", "n": 8}),
        ("topology", Needs("tree"), {"graph": "ring"}),
        ("algorithm", Needs("symmetric", lambda steps: -0.3, gossip="constant"), {"graph": "ring"}),
        ("gossip", Needs(gossip="planned"), {"gossip": Until(0.1)}),
        ("gossip", Needs(gossip="constant"), {"gossip": Adaptive()}),
        ("gossip", Needs(gossip="once"), {"gossip": Repeated(2)}),
        ("optimizer", Needs(optimizer="sgd"), {"optimizer": AdamW()}),
        ("optimizer", Needs(optimizer="sgd_without_momentum"), {"optimizer": Sgd(momentum=0.9)}),
    ],
)
def test_the_needs_of_an_own_algorithm_are_checked(small, knob, needs, settings):
    check(small("path", algorithm=Demands(needs)))
    check(small(algorithm=Demands(), **settings))
    with pytest.raises(KnobError, match=f"^{knob}: "):
        check(small(algorithm=Demands(needs), **settings))


@pytest.mark.parametrize("wrong", [{"matrix": "symetric"}, {"optimizer": "adamw"}, {"least_eigenvalue": abs}])
def test_a_need_that_is_none_is_refused(wrong):
    with pytest.raises(KnobError, match=f"^{next(iter(wrong))}: "):
        Needs(**wrong)


@pytest.mark.parametrize("name", ["needs", "streaming"])
def test_an_attribute_with_a_traits_name_and_another_type_is_refused(small, name):
    with pytest.raises(KnobError, match=f"^algorithm: got 'any W' as its attribute {name}; .* another name"):
        check(small(algorithm=type("Sub", (GradientTracking,), {name: "any W"})()))


@pytest.mark.parametrize("parent", [Consensus, GradientTracking, Diloco])
def test_a_subclass_may_call_its_parents_check_and_its_own_needs_hold_without(small, parent):
    check(small(algorithm=type("Calls", (parent,), {"check": lambda self, run: parent.check(self, run)})()))
    with pytest.raises(KnobError, match=r"^topology: "):
        check(small(algorithm=type("Own", (parent,), {"needs": Needs("tree"), "check": lambda self, run: None})()))


def test_a_subclass_keeps_the_needs_unless_it_replaces_the_check(small):
    class Daring(D2):
        def check(self, run):
            pass

    class Careful(D2):
        def check(self, run):
            super().check(run)

    check(small("hypercube", 16, algorithm=Daring()))
    for refused in (Careful(), type("Same", (D2,), {})()):
        with pytest.raises(KnobError, match=r"eigenvalue -0\.6"):
            check(small("hypercube", 16, algorithm=refused))


def test_two_settings_name_six_algorithms():
    made = [DSgd(order, correction) for order in NAMED for correction in NAMED[order]]
    names = ["consensus", "extra", "diging", "adapt_then_combine", "exact_diffusion", "gradient_tracking"]
    assert [dsgd.Run(algorithm=one).algorithm for one in made] == names
    run = dsgd.load_config(overrides=["task=digits", "algorithm=dsgd", "algorithm.correction=exact"])
    assert (run.algorithm, run.describe()["algorithm"]) == ("extra", "extra")
    with pytest.raises(KnobError, match="correction: got"):
        DSgd(correction="all")
