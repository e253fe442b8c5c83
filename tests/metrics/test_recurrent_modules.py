"""Metrics take an LSTM and a GRU, which torch.func cannot enter."""

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Digits
from tests.helpers.matrices import in_turn
from tests.helpers.recurrent import SMALL_METRICS, Reader

PARTS = {"task": Digits(train_size=12, test_size=10), "optimizer": "adamw", "lr": 0.01, "n": 3, "steps": 2}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "kind"), in_turn(SMALL_METRICS, [nn.LSTM, nn.GRU]))
def test_a_metric_measures_a_recurrent_module(small, name, kind):
    rows = dsgd.train(small(model=Reader(kind), metrics=[SMALL_METRICS[name]], **PARTS), device="cpu").history
    assert rows[-1]["step"] == 2
    assert all(value == value for value in rows[-1].values())


@pytest.mark.slow
def test_the_trace_of_gauss_newton_is_that_of_a_loop_over_examples(small):
    run = small(model=Reader(), metrics=[SMALL_METRICS["gauss_newton"]], **PARTS)
    result = dsgd.train(run, device="cpu")
    module, trace = result.model(), 0.0
    for x in torch.from_numpy(run.task.data.load().train.x[:3]).double():
        outputs = module(x[None])[0]
        rows = [torch.autograd.grad(one, [*module.parameters()], retain_graph=True) for one in outputs]
        jacobian, p = torch.stack([nn.utils.parameters_to_vector(row) for row in rows]), outputs.softmax(0)
        trace += (jacobian.T @ (p.diag() - p.outer(p)) @ jacobian).trace().item() / 3
    assert result.history[-1]["gauss_newton_trace"] == pytest.approx(trace)
