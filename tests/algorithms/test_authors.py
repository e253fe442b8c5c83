"""Each algorithm ends where published code ends, after ten steps on the same problems.

`authors.json` has the parameters that code from the repositories of RelaySGD and Momentum Tracking reaches on the
problems of `tests/helpers/quadratics.py` at learning rate 0.05. Only its data, gradients and communication were
replaced. `settings` are those of that code, `dsgd` those of the run that must agree.

The class DiLoCo of torchft ran on the same problems and from the same start, in float64. Each replica was a thread, and
a stand-in for torchft's manager took the mean over the threads and committed every step.
"""

import json
from pathlib import Path

import numpy as np
import pytest
import torch

from dsgd.algorithms import ALGORITHMS, MomentumTracking
from tests.helpers.quadratics import end, gradients, quadratic

STEPS = 10
AUTHORS = json.loads(Path(__file__).with_name("authors.json").read_text())
WITH_MEAN = "momentum_tracking from the authors' start"


def assert_agrees(name):
    found = end(quadratic(**AUTHORS[name]["dsgd"]), STEPS)
    np.testing.assert_allclose(found, AUTHORS[name]["parameters"], rtol=0, atol=1e-12)  # the file has 12 decimals


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in AUTHORS if name != WITH_MEAN])
def test_it_ends_where_the_authors_code_ends(name):
    assert_agrees(name)


def test_the_facts_name_published_code_exactly_where_it_is_compared():
    compared = {name.split()[0]: entry["repository"] for name, entry in AUTHORS.items()}
    compared["choco"] = "in the tests of compression"
    facts = {name: kind.facts.checked for name, kind in ALGORITHMS.items() if name != "dsgd"}
    assert {name for name, checked in facts.items() if checked != "invariants"} == set(compared)
    assert all(("torchft" in facts[name]) == ("torchft" in source) for name, source in compared.items())


def test_momentum_tracking_from_the_authors_start(monkeypatch):
    """They start from the first gradient's distance to the mean over all replicas, dsgd from zeros."""

    def init(self, p):
        g = gradients(p.matrix.numpy())
        momentum = torch.from_numpy((g - g.mean(axis=0)) / (1 - self.momentum))
        return {"momentum": momentum, "correction": -momentum}

    monkeypatch.setattr(MomentumTracking, "init", init)
    assert_agrees(WITH_MEAN)
