"""Each algorithm takes the steps of its paper's equations, written in NumPy with old iterates."""

from itertools import islice

import numpy as np
import pytest

from dsgd.algorithms import Diloco, MomentumTracking, Noloco, QgDsgdm, Slowmo
from dsgd.optim.learning_rates import Cosine
from tests.helpers.quadratics import N, gradients, path, quadratic
from topologies import OnePeerExponential, RandomMatching, Topology

STEPS = 12
EYE = np.eye(N)


def extra(x, w, lr):
    """Shi et al. 2014, equation 1.2, with each gradient's own learning rate."""
    old, g = x, lr(0) * gradients(x)
    yield (x := w(0) @ x - g)
    for t in range(1, STEPS):
        new = lr(t) * gradients(x)
        x, old, g = (EYE + w(t)) @ x - (EYE + w(t)) / 2 @ old - new + g, x, new
        yield x


def d2(x, w, lr):
    """Tang et al. 2018, algorithm 1; exact diffusion has (I + W) / 2."""
    old, g = x, lr(0) * gradients(x)
    yield (x := w(0) @ (x - g))
    for t in range(1, STEPS):
        new = lr(t) * gradients(x)
        x, old, g = w(t) @ (2 * x - old - new + g), x, new
        yield x


def exact_diffusion(x, w, lr):
    yield from d2(x, lambda t: (EYE + w(t)) / 2, lr)


def diging(x, w, lr, mixes_update=False):
    """Nedic et al. 2016, algorithm 1: the tracker gets the change of the gradient."""
    g = y = gradients(x)
    for t in range(STEPS):
        x = w(t) @ (x - lr(t) * y) if mixes_update else w(t) @ x - lr(t) * y
        yield x
        y, g = w(t) @ y + gradients(x) - g, gradients(x)


def gradient_tracking(x, w, lr):
    yield from diging(x, w, lr, mixes_update=True)


def momentum_tracking(x, w, lr):
    """Takezawa et al. 2023, algorithm 1, from zeros."""
    u = c = np.zeros_like(x)
    for t in range(STEPS):
        u = 0.9 * u + gradients(x)
        x, c = w(t) @ x - lr(t) * (u - c), w(t) @ (c - u) + u
        yield x


def qg_dsgdm(x, w, lr):
    """Lin et al. 2021, algorithm 1."""
    m = np.zeros_like(x)
    for t in range(STEPS):
        new = w(t) @ (x - lr(t) * (0.9 * m + gradients(x)))
        x, m = new, 0.9 * m + 0.1 * (x - new) / lr(t)
        yield x


def decentlam(x, w, lr):
    """Yuan et al. 2021, algorithm 2, at a constant learning rate."""
    m = np.zeros_like(x)
    for t in range(STEPS):
        m = 0.9 * m + (x - w(t) @ (x - lr(t) * gradients(x))) / lr(t)
        x = x - lr(t) * m
        yield x


def relay_sgd(x, w, lr):
    """Vogels et al. 2021, algorithm 1 without what has not arrived: a message and a count for every edge."""
    near = [[j for j in range(N) if j != i and w(0)[i, j]] for i in range(N)]
    got = {(j, i): (np.zeros(x.shape[1]), 0) for i in range(N) for j in near[i]}
    for t in range(STEPS):
        half, sent = x - lr(t) * gradients(x), {}
        for i in range(N):
            for j in near[i]:
                others = [got[k, i] for k in near[i] if k != j]
                sent[i, j] = half[i] + sum(m for m, _ in others), 1 + sum(c for _, c in others)
        got = sent
        sums = [half[i] + sum(got[j, i][0] for j in near[i]) for i in range(N)]
        x = np.array([total / (1 + sum(got[j, i][1] for j in near[i])) for i, total in enumerate(sums)])
        yield x


def followed(run, equations):
    """The largest difference of the run from the equations, over all steps."""
    mixing = [run.schedule(t).toarray() for t in range(STEPS)]
    start, *steps = path(run, STEPS)
    pairs = zip(steps, equations(start, mixing.__getitem__, lambda t: run.when(t).lr), strict=True)
    return max(np.abs(one - other).max() for one, other in pairs)


TRACKING = (diging, gradient_tracking, momentum_tracking)


@pytest.mark.slow
@pytest.mark.parametrize("equations", [extra, exact_diffusion, *TRACKING, qg_dsgdm, decentlam])
def test_it_is_its_papers_algorithm(equations):
    assert followed(quadratic(algorithm=equations.__name__), equations) < 1e-13


@pytest.mark.parametrize(("equations", "graph"), [(d2, "path"), (relay_sgd, "path"), (relay_sgd, "binary_tree")])
def test_on_a_tree_too(equations, graph):
    assert followed(quadratic(graph, algorithm=equations.__name__), equations) < 1e-13


@pytest.mark.parametrize("equations", [extra, exact_diffusion, *TRACKING, qg_dsgdm])
def test_each_gradient_keeps_its_own_learning_rate(equations):
    """With today's rate on an old gradient, corrections are biased for ever."""
    run = quadratic(algorithm=equations.__name__, learning_rate=Cosine(0.05), steps=STEPS + 1)
    assert followed(run, equations) < 1e-13


@pytest.mark.slow
@pytest.mark.parametrize("equations", TRACKING)
@pytest.mark.parametrize("schedule", [OnePeerExponential(N), RandomMatching(Topology("complete", N))])
def test_tracking_follows_every_schedule(equations, schedule):
    assert followed(quadratic(algorithm=equations.__name__, topology=schedule), equations) < 1e-13


def rounds(run, count):
    """The parameters after each round of local steps."""
    return islice(path(run, count * run.local_steps), run.local_steps, None, run.local_steps)


def inner(x, run):
    for _ in range(run.local_steps):
        x = x - run.when(0).lr * gradients(x)
    return x


def diloco(x, run, mix, t, m):
    delta = x - mix(t) @ inner(x, run)
    m = 0.9 * m + delta
    return x - 0.7 * (delta + 0.9 * m), m


def noloco(x, run, mix, t, m):
    """With both terms of the paper: the change of the fast weights, and the distance from the slow ones' mean."""
    m = 0.5 * m + 0.7 * mix(t) @ (inner(x, run) - x) + 0.7 * (mix(t) @ x - x)
    return x + m, m


def slowmo(x, run, mix, t, m):
    lr = run.when(0).lr
    m = 0.7 * m + (x - mix(t) @ inner(x, run)) / lr
    return x - lr * m, m


@pytest.mark.slow
@pytest.mark.parametrize(
    ("equations", "topology"),
    [(diloco, "complete"), (noloco, RandomMatching(Topology("complete", N))), (slowmo, "complete"), (diloco, "ring")],
)
def test_an_outer_step_ends_each_round(equations, topology):
    named = {"graph": topology} if isinstance(topology, str) else {"topology": topology}
    run = quadratic(algorithm=equations.__name__, local_steps=5, **named)
    x = next(path(run, 0))
    m = np.zeros_like(x)
    for t, found in enumerate(rounds(run, 4)):
        x, m = equations(x, run, lambda t: run.topology(t).toarray(), t, m)
        np.testing.assert_allclose(found, x, rtol=0, atol=1e-13)


def k_gt(x, local, c, W, lr):
    z = (x - local) / lr
    return W @ local, c - z + W @ z


def led(x, local, c, W, lr):
    return (local + W @ local) / 2, c + (local - W @ local) / (2 * lr)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [5, 16])
@pytest.mark.parametrize(("name", "equations"), [("gradient_tracking", k_gt), ("exact_diffusion", led)])
def test_corrections_come_from_the_whole_round(name, equations, steps):
    run = quadratic(algorithm=name, local_steps=steps)
    x, c, lr = next(path(run, 0)), 0, run.when(0).lr
    for found in rounds(run, 4):
        local = x
        for _ in range(steps):
            local = local - lr * (gradients(local) + c)
        x, c = equations(x, local, c, run.topology(0).toarray(), steps * lr)
        np.testing.assert_allclose(found, x, rtol=0, atol=1e-13)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "momentum"), [("slowmo", 0.7), ("decentlam", 0.9), ("qg_dsgdm", None)])
def test_on_the_complete_graph_it_is_one_model_with_momentum(name, momentum):
    alone = {"optimizer": {"momentum": momentum}} if momentum else {"algorithm": name}
    for found, one in zip(
        path(quadratic("complete", algorithm=name), STEPS), path(quadratic(n=1, **alone), STEPS), strict=True
    ):
        assert np.abs(found - one).max() < 1e-13


PAIRS = [
    ({"name": "decentlam", "momentum": 0}, "adapt_then_combine", {}),
    (QgDsgdm(momentum=0.0), "adapt_then_combine", {}),
    (MomentumTracking(momentum=0.0), "diging", {}),
    (Diloco(1.0, 0.0), "adapt_then_combine", {"local_steps": 4}),
    (Noloco(1.0, 0.0), "adapt_then_combine", {"local_steps": 4}),
    (Slowmo(1.0, 0.0), "adapt_then_combine", {"local_steps": 4}),
    ("gradient_tracking", "centralized", {"graph": "complete"}),
    ("d2", "centralized", {"graph": "complete"}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("one", "other", "settings"), PAIRS)
def test_special_cases_are_other_algorithms(one, other, settings):
    pairs = zip(*(path(quadratic(algorithm=name, **settings), STEPS) for name in (one, other)), strict=True)
    assert max(np.abs(a - b).max() for a, b in pairs) < 1e-13


@pytest.mark.slow
def test_one_replica_alone_takes_sgds_steps():
    plain = list(path(quadratic("path", n=1, algorithm="consensus"), STEPS))
    for name in ("extra", "exact_diffusion", "d2", "diging", "gradient_tracking", "relay_sgd"):
        found = path(quadratic("path", n=1, algorithm=name), STEPS)
        np.testing.assert_allclose(list(found), plain, rtol=0, atol=1e-13, err_msg=name)
