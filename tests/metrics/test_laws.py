"""What holds for every metric of the table: its numbers are finite and named, and replicas have no order."""

import math
import re
from copy import deepcopy
from dataclasses import is_dataclass, replace
from functools import cache

import pytest
import torch

import dsgd.metrics
from dsgd.gradients.plain import Plain
from dsgd.metrics import METRICS
from dsgd.optim.learning_rates import Constant

SAMPLED = r"sharpness_xi|_(xi|xi_scaled)$|smoothing"  # draws are keyed by place: another order is another draw
SAMPLED += r"|explained_(ratio|residual|cubature_error)"  # the error of its cubature is of the order after theirs
CUBATURE = ("equivalence", "explained")  # whose axes turn with the order of the replicas
FEWER = {
    "curvature": {"probes": 3},
    "smoothing": {"examples": 12, "directions": 2, "pairs": 8, "points": 3},
    "landscape": {"points": 3},
    "uncertainty": {"samples": 3, "scales": (0.5, 2.0)},
    "stability_edge": {"products": 4, "replicas": False},
    "spectrum": {"products": 4},
}
# `optimum` needs a linear model and `token_loss` a text. They have their laws in tests/convex and tests/language.
SMALL = {name: kind(**FEWER.get(name, {})) for name, kind in METRICS.items() if name not in ("optimum", "token_loss")}


@pytest.fixture(scope="module")
def shared(small, snapshot_of):
    return snapshot_of(small(twins=(Plain(),), learning_rate=Constant(0.5)))


@pytest.fixture(scope="module")
def values_of(shared):
    """A metric's values by its name, measured once."""
    return cache(lambda name: SMALL[name](deepcopy(shared)))


@pytest.fixture
def trained(shared):
    return deepcopy(shared)


def test_every_metric_has_a_row():
    kinds = {part for name in dsgd.metrics.__all__ if is_dataclass(part := getattr(dsgd.metrics, name))}
    assert {kind for kind in kinds if hasattr(kind, "every")} == set(METRICS.values())


def numbers(values):
    for name, value in values.items():
        for number in value if isinstance(value, list) else [value]:
            if number is not None and not isinstance(number, str):
                yield name, number


@pytest.mark.slow
def test_numbers_are_finite_and_named_like_no_other_metric_s(values_of):
    taken = set()
    for name in SMALL:
        found = values_of(name)
        assert all(math.isfinite(number) for _, number in numbers(found)), name
        assert all(re.fullmatch(r"[a-z][a-z0-9_]*", key) for key in found), name
        assert not taken & set(found), name
        taken |= set(found)


@pytest.mark.slow
@pytest.mark.parametrize("name", SMALL)
def test_the_replicas_have_no_order(trained, values_of, name):
    params = trained.params.like(trained.params.matrix[[2, 0, 3, 1]])
    turned = SMALL[name](replace(trained, params=params))
    for key, value in values_of(name).items():
        if isinstance(value, float) and not re.search(SAMPLED, key):
            assert turned[key] == pytest.approx(value, rel=0.05 if name in CUBATURE else 1e-4, abs=1e-9), key


@pytest.mark.slow
@pytest.mark.parametrize("name", SMALL)
def test_it_looks_and_does_not_touch(trained, values_of, name):
    before = trained.params.matrix.clone()
    state = torch.random.get_rng_state()
    once, again = values_of(name), SMALL[name](trained)
    assert torch.equal(trained.params.matrix, before)
    assert torch.equal(torch.random.get_rng_state(), state)
    assert once == again
