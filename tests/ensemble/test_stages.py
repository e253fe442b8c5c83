"""An evaluation takes a CNN's stages in parts, and has the outputs of plain PyTorch."""

from copy import deepcopy
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils._python_dispatch import TorchDispatchMode

from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.fusion import stages
from dsgd.ensemble.kernels.vmap import Vmapped
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.ensemble.params import Params
from dsgd.metrics import Split
from dsgd.metrics.accuracy import evaluate
from tests.helpers.fusion import Calls, classifier

SHAPE = 2, 13, 11
POOL = nn.MaxPool2d(2)


def conv(**options):
    return nn.Conv2d(2, 2, 3, **options)


def rectified_in_place(x):
    functional.relu(x, inplace=True)
    return torch.max_pool2d(x, [2])


CASES = {  # the number of stages, and the layers
    "two stages": lambda: (2, conv(padding="same"), nn.ReLU(), POOL, conv(groups=2), POOL, nn.Tanh()),
    "batch norm": lambda: (1, conv(), nn.BatchNorm2d(2, 0.1), nn.ReLU(inplace=True), POOL),
    "no bias or scale": lambda: (1, conv(bias=False), nn.BatchNorm2d(2, affine=False), POOL),
    "frozen filters": lambda: (2, conv().requires_grad_(False), POOL, conv(), POOL),
    "frozen filters, own norm": lambda: (2, conv(), POOL, conv().requires_grad_(False), nn.BatchNorm2d(2), POOL),
    "overlap": lambda: (1, conv(padding=1, padding_mode="reflect"), nn.MaxPool2d((3, 1), (2, 3))),
    "padding": lambda: (1, conv(), nn.MaxPool2d(3, 2, 1)),
    "ceil mode": lambda: (1, conv(), nn.ReLU(), nn.MaxPool2d(2, ceil_mode=True)),
    "dilation": lambda: (1, conv(), nn.MaxPool2d(2, dilation=2)),
    "in place": lambda: (1, conv(), Calls(rectified_in_place), Calls(lambda x: x.sub_(0.1))),
    "view": lambda: (1, conv(), Calls(torch.relu), POOL, Calls(lambda x: x.view(len(x), -1))),
    "interacting examples": lambda: (1, conv(), POOL, Calls(lambda x: x - x.nanmean(dim=0))),
    "noise": lambda: (1, conv(), POOL, Calls(functional.dropout)),
    "later relu": lambda: (1, conv(), nn.ReLU(), POOL, nn.ReLU(), conv(), nn.Tanh()),
    "batch statistics": lambda: (0, conv(), nn.BatchNorm2d(2, track_running_stats=False), POOL),
    "norm behind relu": lambda: (0, conv(), nn.ReLU(), nn.BatchNorm2d(2), POOL),
    "second reader": lambda: (0, conv(), Calls(lambda x: POOL(x.relu()) + x[..., :5, :4])),
    "indices": lambda: (0, conv(), nn.MaxPool2d(2, return_indices=True), Calls(sum)),
}


class Operations(TorchDispatchMode):
    """Lists the shapes of the outputs of convolutions, and counts poolings that write indices."""

    def __init__(self):
        super().__init__()
        self.convolved, self.indexed = [], 0

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        found = func(*args, **kwargs or {})
        if func is torch.ops.aten.convolution.default:
            self.convolved.append(found.shape[:2])
        self.indexed += "with_indices" in func.__name__
        return found


def judged(layers, rows):
    module = classifier(SHAPE, *layers)
    net = replace(network(module, "cross_entropy"), way="vmapped", random=True).judging
    p = Params(0.5 * torch.randn(rows, net.layout.d), net.layout)
    for name in net.layout.names:
        if name.endswith("running_var"):
            p[name].abs_().add_(0.1)
    return net, p


@pytest.fixture(autouse=True)
def small_cache(monkeypatch):
    monkeypatch.setattr(stages, "NUMBERS_IN_CACHE", 1)
    monkeypatch.setattr("dsgd.ensemble.kernels.vmap.LEAST_INPUTS_ALONE", 1)


@pytest.mark.parametrize("rows", [1, 3])
@pytest.mark.parametrize("name", CASES)
def test_outputs_are_those_of_plain_pytorch(name, rows):
    count, *layers = CASES[name]()
    net, p = judged(layers, rows)
    x = torch.randn(13, *SHAPE)
    if count:
        x[5, 0, 0, 0] = torch.nan
    found = Vmapped(net, strict=True).logits(p, x, True)
    (survey,) = net.free.surveys.values()
    assert sum(map(bool, survey.stages)) == count

    module = deepcopy(net.module)
    for row, outputs in zip(p.matrix, found, strict=True):
        for path, numbers in net.layout.leaves(row).items():
            tensors_of(module)[path].data = numbers
        with drawing(0, x.device):
            torch.testing.assert_close(outputs, module(x), rtol=1e-4, atol=1e-4, equal_nan=True)


@pytest.mark.parametrize(("differing", "models"), [(None, 1), ("0.bias", 3), ("1.running_mean", 3)])
def test_equal_replicas_are_evaluated_once_in_parts_and_without_indices(differing, models):
    net, p = judged(CASES["batch norm"]()[1:], 3)
    p.matrix[1:] = p.matrix[0]
    if differing:
        p[differing][-1] += 1
    split = Split(torch.randn(9, *SHAPE), torch.arange(9) % 3)
    wanted = [evaluate(net.unfused(""), p.row(i), split) for i in range(3)]
    evaluate(net, p, split)  # the first pass surveys the module
    with Operations() as seen:
        found = evaluate(net, p, split)
    torch.testing.assert_close(found, [*map(torch.cat, zip(*wanted, strict=True))])
    assert (seen.convolved, seen.indexed) == ([(5, 2 * models), (4, 2 * models)], 0)


@pytest.mark.parametrize("rows", [1, 2])
def test_the_check_judges_the_stages_of_a_block_and_of_one_model(monkeypatch, rows):
    sound = stages.maxima
    monkeypatch.setattr(
        stages, "maxima", lambda x, *given, **named: sound(x, *given, **named) + (len(x[0]) == 2 * rows)
    )
    net = network(classifier(SHAPE, conv(), POOL), "cross_entropy", torch.randn(8, *SHAPE))
    assert "in the outputs in evaluation mode" in net.fusion.reason
