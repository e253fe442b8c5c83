"""Functions and modules of one's own are told apart by all that decides what they compute."""

from functools import partial

import pytest
import torch
from torch import nn

import dsgd
from dsgd.models.identity import digest

WIDTH = 8


def net(shape, classes, width=4):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, classes))


def by_global(shape, classes):
    return net(shape, classes, WIDTH)


def enclosing(width):
    def inside(shape, classes):
        return net(shape, classes, width)

    return inside


class Slope(nn.Module):
    def __init__(self, slope):
        super().__init__()
        self.slope, self.head = slope, nn.Linear(64, 10)
        nn.init.zeros_(self.head.weight)
        nn.init.zeros_(self.head.bias)

    def forward(self, x):
        return self.slope * self.head(x.flatten(1))


def hooked():
    module = Slope(1.0)
    module.head.register_forward_hook(lambda layer, given, out: 2 * out)
    return module


ALIKE = [
    (enclosing(4), enclosing(4)),
    (partial(net, width=4), partial(net, width=4)),
    (Slope(1.0), Slope(1.0)),
    (Slope, Slope),
]
APART = [
    (enclosing(4), enclosing(8)),
    (partial(net, width=4), partial(net, width=8)),
    (lambda: Slope(1.0), lambda: Slope(2.0)),
    (Slope(1.0), Slope(2.0)),
    (Slope(1.0), hooked()),
    (Slope(1.0), Slope),
    (nn.Linear(64, 10), nn.Linear(64, 10)),
]


@pytest.mark.parametrize(("one", "other"), ALIKE)
def test_equal_ones_are_one_run(one, other):
    assert digest(one) == digest(other)
    assert len(digest(one)) == 64


@pytest.mark.parametrize(("one", "other"), APART)
def test_others_are_other_runs(one, other):
    assert digest(one) != digest(other)


def test_a_global_value_counts(monkeypatch):
    before = digest(by_global)
    monkeypatch.setitem(globals(), "WIDTH", 16)
    assert digest(by_global) != before


def test_a_sweep_trains_each_function(tmp_path):
    def make(width):
        return dsgd.Run(model=enclosing(width), n=2, steps=2, batch_size=4, dtype="float64")

    found = dsgd.sweep(dsgd.grid(make, width=[2, 8]), tmp_path / "s")
    for width in (2, 8):
        alone = dsgd.train(make(width)).history[-1]["train_loss_mean_model"]
        assert found.final("train_loss_mean_model", width=width).sample.values == pytest.approx((alone,), rel=1e-12)


def test_lazy_layers_and_buffers_have_a_digest():
    module = nn.Sequential(nn.Flatten(), nn.LazyLinear(3), nn.BatchNorm1d(3))
    before = digest(module)
    module[2].running_mean += 1
    assert digest(module) != before
    assert torch.equal(module[2].running_mean, torch.ones(3))


def test_the_classes_of_tensors_are_no_tensors():
    def using(kind):
        return lambda x: isinstance(x, kind)

    assert digest(using(torch.Tensor)) != digest(using(nn.Parameter))


@pytest.mark.parametrize(
    "form",
    [
        lambda k: (k * torch.eye(3)).to_sparse(),
        lambda k: torch.tensor([k * 1j, 1]).conj(),
        lambda k: torch.empty(k, device="meta"),
    ],
    ids=["sparse", "conjugate", "meta"],
)
def test_tensors_of_other_forms_have_a_digest(form):
    assert digest(form(1)) == digest(form(1)) != digest(form(2))
