"""A metric with `of_stack` measures all runs of a stack at once, and gives each the values of its own replicas."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.errors import Diverged
from dsgd.metrics import Consensus, Optimum, consensus
from tests.helpers.rows import near

CPU = LocalBackend("cpu")
SYNTHETIC = {"name": "synthetic", "train_size": 40, "dimension": 3, "noise": 0.3}
PROBLEMS = {
    "quadratic": {"task": {"name": "least_squares", "zeta": 1}},
    "logistic": {"task": SYNTHETIC | {"labels": "classes"}, "optimizer": {"weight_decay": 0.1}, "batch_size": 4},
    "many minimizers": {"task": SYNTHETIC | {"train_size": 8, "dimension": 12}, "batch_size": 2},
}


class ConsensusByRun(Consensus):
    pass


class OptimumByRun(Optimum):
    pass


def histories(rates=(0.01, 0.05), **settings):
    settings = {"task": "least_squares", "n": 4, "steps": 4, "measure_every": 1} | settings
    runs = [dsgd.Run(**settings, lr=lr, seed=seed) for lr in rates for seed in (0, 1)]
    outcomes = CPU.train_pack(runs, [()] * len(runs))
    return [outcome if isinstance(outcome, Diverged) else outcome.history for outcome in outcomes]


@pytest.mark.filterwarnings("ignore:.*nearest minimizer")
@pytest.mark.parametrize("problem", PROBLEMS)
def test_the_rows_are_those_of_a_call_for_each_run(problem):
    together = histories(**PROBLEMS[problem], metrics=[Optimum(), Consensus(every=2)])
    by_run = histories(**PROBLEMS[problem], metrics=[OptimumByRun(), ConsensusByRun(every=2)])
    for rows, expected_rows in zip(together, by_run, strict=True):
        for row, expected in zip(rows, expected_rows, strict=True):
            assert [*row] == [*expected]
            assert row == near(expected, rel=1e-14, abs=0)


def test_a_diverged_run_leaves_the_rows_of_the_others():
    rows = histories(rates=(0.01, 1e200))
    assert [isinstance(outcome, Diverged) for outcome in rows] == [False, False, True, True]
    assert rows[:2] == histories(rates=(0.01, 0.02))[:2]


@dataclass(frozen=True)
class Total:
    every: int | None = None

    def __call__(self, snapshot):
        return {"total": float(snapshot.params.matrix.sum()), "runs": 0}

    def of_stack(self, stack):
        return [{"total": total, "runs": len(stack.params)} for total in stack.params.sum(dim=(1, 2)).tolist()]


@dataclass(frozen=True)
class InheritedTotal(Total):
    pass


def test_a_custom_metric_declares_it_and_a_subclass_does_not_inherit_it():
    together, by_run = histories(metrics=[Total(), "accuracy"]), histories(metrics=[InheritedTotal(), "accuracy"])
    for rows, expected in zip(together, by_run, strict=True):
        assert (rows[-1]["runs"], expected[-1]["runs"]) == (4, 0)
        assert rows[-1] | {"runs": 0} == near(expected[-1], rel=1e-12)


@pytest.mark.parametrize("settings", [{"twins": ["centralized"]}, {"attack": {"name": "sign_flip", "attackers": 1}}])
def test_runs_with_twins_or_left_out_replicas_get_a_snapshot(settings):
    run = dsgd.Run(task="least_squares", n=4, steps=1, metrics=[Total()], **settings)
    assert CPU.train(run).history[-1]["runs"] == 0


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
def test_squared_distances_in_blocks_are_those_of_numpy_and_leave_the_matrix(dtype, monkeypatch):
    monkeypatch.setattr(consensus, "NUMBERS_AT_ONCE", 12)
    matrix = torch.randn(2, 3, 10, dtype=dtype, generator=torch.Generator().manual_seed(0))
    before = matrix.numpy().astype(np.float64)
    expected = np.square(before - before.mean(axis=1, keepdims=True)).sum(axis=2)
    np.testing.assert_allclose(consensus.squared_distances(matrix), expected, rtol=1e-14)
    np.testing.assert_array_equal(matrix, before)
