"""`Result.measure` and `Result.probe` give what the run's own last measurement gives."""

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Digits, Shards
from dsgd.errors import UserError
from dsgd.metrics import Curvature, Explained, Merging, StabilityEdge
from dsgd.training import Task

pytestmark = pytest.mark.slow


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 4), nn.BatchNorm1d(4), nn.GELU(), nn.Dropout(), nn.Linear(4, 10))


def test_a_loaded_run_of_ones_own_measures_as_it_did_at_its_end(small, tmp_path):
    metrics = Curvature(16, probes=0), Explained(16), StabilityEdge(examples=16, products=3, every=0), Merging()
    run = small(model=net, task=Task(Digits(train_size=64), Shards()), steps=3, metrics=metrics)
    row = dsgd.train(run, out=tmp_path / "own").history[-1]
    result = dsgd.load(tmp_path / "own", run)
    found = result.measure("curvature", examples=16, probes=0)
    for metric in metrics[1:]:
        found |= result.measure(metric)
    assert found.keys() == row.keys() - {"step", "lr", "bytes_sent"}
    numbers = {name: value for name, value in found.items() if isinstance(value, float)}
    assert numbers == pytest.approx({name: row[name] for name in numbers}, rel=1e-6)
    assert result.probe(examples=16)["residual"] == pytest.approx(row["explained_residual"])
    with pytest.raises(UserError, match=r"^run: missing; expected dsgd.load\(.*, model="):
        dsgd.load(tmp_path / "own").probe()


def test_the_orders_of_a_smooth_module_need_no_declaration(small):
    result, told = dsgd.train(small(model=net, n=3, graph="path", steps=3, clip_norm=5.0)), []
    found = result.probe(examples=16, orders=True, progress=lambda *counts: told.append(counts))
    assert (found["slopes"]["correction"], found["slopes"]["residual"]) == pytest.approx((2, 3), abs=0.05)
    assert (found["left_out"], "running statistics" in found["orders"]["batch_norm"]) == ("clipping", True)
    assert told[0][1] <= told[-1][0] == told[-1][1] <= 1.5 * told[0][1]
    assert result.probe(examples=16, smooth=False)["share_lo"] is not None


@pytest.mark.parametrize(
    ("metric", "parameters", "message"),
    [
        ("preconditioned", {}, "^metric: got preconditioned, which needs the optimizer's state"),
        ("gauges", {}, "^metric: got gauges, which needs the gauges"),
        ("curvatur", {}, "curvature"),
        ("curvature", {"example": 3}, "examples"),
        (Curvature, {}, "^metric: got"),
        (Curvature(), {"examples": 3}, "^examples: got"),
    ],
)
def test_a_wrong_metric_is_refused(small, metric, parameters, message):
    with pytest.raises(UserError, match=message):
        dsgd.train(small(steps=1)).measure(metric, **parameters)


def test_replicas_in_quarantine_do_not_count_and_equal_ones_are_refused(small):
    result = dsgd.train(small(steps=2, not_finite="quarantine", task=Task(Digits(train_size=64), Shards())))
    for leaf in result.params.values():
        leaf[1] = torch.nan
    assert result.probe()["gradients"] == 1 + 4 + 3 + 8 + 16 + 1
    with pytest.raises(UserError, match=r"^run: got replicas that are equal"):
        dsgd.train(small(steps=2, algorithm="centralized")).probe()
