"""On a GPU, the default evaluation has the CPU's estimates, and the final numbers of a full evaluation."""

import pytest

import dsgd
from dsgd.metrics import allowance
from tests.helpers.host import train_on_cpu
from tests.helpers.rows import near

pytestmark = pytest.mark.gpu


def test_estimates_are_the_cpus_and_final_numbers_are_exact(gpu, monkeypatch):
    monkeypatch.setattr(allowance, "CHEAP", 0)
    run = dsgd.Run(n=3, steps=2, dtype="float64", own_tests=True)
    light = dsgd.train(run, device="cuda").history
    assert "test_examples_per_replica" in light[1]
    for row, expected in zip(light, train_on_cpu(run).history, strict=True):
        assert row == near(expected, rel=1e-9)

    full = dsgd.train(run, evaluation="full", device="cuda").history[-1]
    tested = [name for name in full if "test" in name]
    assert [light[-1][name] for name in tested] == [full[name] for name in tested]
