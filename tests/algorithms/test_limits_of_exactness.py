"""Two limits of the exact algorithms that docs/reference/algorithms.md states, on least squares with unlike data."""

import numpy as np
import pytest

from tests.helpers.quadratics import LR, ClosedForm, best, end, path, quadratic

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ["gradient_tracking", "centralized"])
def test_with_clipping_they_end_as_far_from_the_minimum_as_d_sgd(name):
    settings = {"clip_norm": 1.0, "gradient": ClosedForm(), "learning_rate": 2 * LR}
    ours, plain = (end(quadratic(algorithm=one, **settings), 150) for one in (name, "adapt_then_combine"))
    away = np.linalg.norm(ours.mean(axis=0) - best())
    assert away > 0.3 * np.linalg.norm(best())
    assert away == pytest.approx(np.linalg.norm(plain.mean(axis=0) - best()), rel=0.2)


@pytest.mark.parametrize(("name", "apart"), [("exact_diffusion", True), ("gradient_tracking", False)])
def test_a_drop_of_the_rate_throws_replicas_apart_unless_they_track(name, apart):
    drop = {"name": "multistep", "lr": LR, "milestones": [0.9], "decay": 0.1}
    run = quadratic(algorithm=name, gradient=ClosedForm(), learning_rate=drop, steps=350)
    spreads = [np.ptp(w, axis=0).max() for w in path(run, 350)]
    assert spreads[310] < 1e-5
    assert max(spreads[315:]) > 1e-2 if apart else max(spreads[315:]) < 1e-5
