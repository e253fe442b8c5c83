"""Convolutions have their channels last on a CPU where that keeps the numbers of a plain PyTorch loop."""

from copy import deepcopy
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn import functional

from dsgd.ensemble import kernels
from dsgd.ensemble.kernels.draws import Pass, drawing
from dsgd.ensemble.modules.verdict import Fusion
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import side_by_side
from dsgd.models import Cnn, ResNet8
from tests.helpers.allocations import bytes_of_tensors

CPU, ROWS = torch.device("cpu"), ((0, 0), (0, 1))


@pytest.fixture(autouse=True)
def _one_replica_at_a_time(monkeypatch):
    monkeypatch.setattr("dsgd.ensemble.kernels.vmap.plan_blocks", lambda *_: Fusion(reason="the loop is tested"))


def network(*given):
    return kernels.network(*given).unfused("the loop is tested")


class Around(nn.Module):
    """A user's module with something between two convolutions."""

    def __init__(self, between=lambda x: x):
        super().__init__()
        self.first, self.norm, self.second = nn.Conv2d(1, 4, 3, padding=1), nn.BatchNorm2d(4), nn.Conv2d(4, 3, 3)
        self.between, self.dropout = between, nn.Dropout(0.2)

    def forward(self, x):
        return self.second(self.between(self.dropout(self.norm(self.first(x)).tanh()))).mean((2, 3))


def examples(count, shape=(1, 6, 6)):
    generator = torch.Generator().manual_seed(count)
    return torch.randn(2, count, *shape, generator=generator), torch.randint(3, (2, count), generator=generator)


def two_rows(net):
    row = torch.cat([net.module.get_parameter(name).detach().flatten() for name in net.layout.names])
    return Params(torch.stack([row, 0.9 * row]), net.layout)


def assert_as_plain_loop(net, x, y):
    """Compare losses, gradients and buffers of a step, and the evaluation after it. Return the gradients."""
    p, names = two_rows(net), net.statistics_layout.names
    before = torch.cat([torch.empty(0), *(net.module.get_buffer(name).flatten() for name in names)]).repeat(2, 1)
    during = Pass(ROWS, 0, p.matrix, before if names else None)
    losses, grads = Batch(net.within(during), x, y).loss_and_grad(p)
    judged = Params(torch.cat([p.matrix, *during.moved], dim=1), net.judging.layout)
    outputs = Batch(net.judging, x, y).logits(judged)
    for i in range(2):
        module = deepcopy(net.module)
        for layer in module.modules():
            layer.keeps = True  # dsgd's batch normalisation moves its statistics on request
        leaves = [module.get_parameter(name) for name in net.layout.names]
        nn.utils.vector_to_parameters(p.matrix[i], leaves)
        with drawing(during.seed(i), CPU):
            loss = functional.cross_entropy(module(x[i]), y[i])
        wanted = loss, torch.cat([grad.flatten() for grad in torch.autograd.grad(loss, leaves)]), module.eval()(x[i])
        torch.testing.assert_close((losses[i], grads.matrix[i], outputs[i]), wanted, rtol=1e-3, atol=2e-5)
    return grads.matrix


@pytest.fixture
def orders(monkeypatch):
    """For each call of torch's convolution, whether its result has the channels last."""
    found, right = [], functional.conv2d

    def noted(*given):
        result = right(*given)
        found.append(result.stride(1) == 1)
        return result

    monkeypatch.setattr(functional, "conv2d", noted)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("model", [Cnn(), *(ResNet8("tanh", norm=norm) for norm in ("group", "batch", "evo"))], ids=str)
def test_dsgds_models_have_them_in_training_and_evaluation(model, orders):
    net, (x, y) = network(model.build((1, 8, 8), 3), "cross_entropy"), examples(5, (1, 8, 8))
    Batch(net, x, y).loss_and_grad(two_rows(net))
    Batch(net, x, y).logits(two_rows(net))
    assert set(orders) == {True}
    assert_as_plain_loop(net, x, y)


def test_float64_and_a_module_that_says_so_keep_the_usual_order(orders):
    (x, y), refusing = examples(4), Around()
    net = network(Cnn().build((1, 6, 6), 3).double(), "cross_entropy")
    Batch(net, x.double(), y).loss_and_grad(two_rows(net))
    refusing.channels_last = False
    net = network(refusing, "cross_entropy", x[0])
    Batch(net, x, y).loss_and_grad(two_rows(net))
    assert (set(orders), net.verdict.record()["channels_last"]) == ({False}, False)


@pytest.mark.slow
def test_a_users_module_has_them_after_its_check_and_keeps_its_masks(orders):
    x, y = examples(8)
    net = network(Around(), "cross_entropy", x[0])
    assert net.verdict.record()["channels_last"]
    orders.clear()
    Batch(net, x, y).loss_and_grad(two_rows(net))
    assert orders == [True] * 4
    assert_as_plain_loop(net, x, y)


class Rare(nn.Module):
    def forward(self, x):
        return functional.dropout(x, 0.005, self.training)


class Weak(nn.Module):
    def forward(self, x):
        return x + 1e-6 * torch.randn_like(x) if self.training else x


BOUND_TO_THE_ORDER = {
    "view": lambda x: x.view(len(x), -1).view(x.shape),
    "strides": lambda x: x.as_strided(x.shape, (144, 36, 6, 1)),
    "masks": Rare(),
    "weak noise": Weak(),
    "unsafe filters": lambda x: x + functional.conv2d(x, torch.eye(4)[..., None, None], stride=[2]).mean(),
    "unsafe transposed filters": lambda x: x + functional.conv_transpose2d(x, torch.ones(4, 4, 2, 2), None, 3).mean(),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BOUND_TO_THE_ORDER)
def test_a_module_that_depends_on_the_order_keeps_the_fast_way_without_them(name):
    if name == "masks" and torch.__version__ < "2.7":
        pytest.skip("this torch draws other masks")
    module, (x, _) = Around(BOUND_TO_THE_ORDER[name]), examples(8)
    module.dropout = nn.Identity()
    verdict = network(module, "cross_entropy", x[0]).verdict
    assert (verdict.way, verdict.channels_last) == ("in_turn", False)


@pytest.mark.parametrize("checked", [False, True])
def test_a_trained_group_norm_behind_frozen_filters_keeps_the_usual_order(checked):
    """Torch would end the process."""
    layers = nn.Conv2d(1, 4, 3).requires_grad_(False), nn.GroupNorm(2, 4), nn.Conv2d(4, 3, 4), nn.Flatten()
    x, y = examples(8)
    net = network(nn.Sequential(*layers), "cross_entropy", x[0] if checked else None)
    assert not (checked and net.verdict.channels_last)
    assert_as_plain_loop(net, x, y)


@pytest.mark.slow
def test_an_instance_norm_of_one_example_keeps_its_gradient():
    module = Around()
    module.norm, module.dropout = nn.InstanceNorm2d(4, affine=True), nn.Identity()
    net = network(module, "cross_entropy", examples(8)[0][0])
    assert net.verdict.channels_last
    assert_as_plain_loop(net, *examples(1))


@pytest.mark.parametrize("settings", [(1, 2), (2, 3), (2, 1, 2)], ids=str)
def test_shapes_at_which_onednn_may_crash_keep_the_usual_order(settings, orders):
    module = nn.Sequential(nn.Conv2d(1, 4, 3), nn.Conv2d(4, 3, *settings), nn.AdaptiveAvgPool2d(1), nn.Flatten())
    net = network(module, "cross_entropy")
    Batch(net, *examples(2)).loss_and_grad(two_rows(net))
    assert not orders[0]


@pytest.mark.slow
@pytest.mark.parametrize("threads", [1, 2])
def test_a_view_that_the_check_did_not_reach_takes_that_pass_again(threads):
    module = Around(lambda x: x.view(-1).view(x.shape) if len(x) == 5 else x)
    module.dropout = nn.Dropout2d(0.3)
    net = network(module, "cross_entropy", examples(8)[0][0])
    assert net.verdict.channels_last
    with side_by_side(threads):
        before = assert_as_plain_loop(net, *examples(4))
        assert_as_plain_loop(net, *examples(5))
        assert assert_as_plain_loop(net, *examples(4)).equal(before)
    p, (x, _) = two_rows(net), examples(5)
    usual = replace(net, verdict=replace(net.verdict, channels_last=False))
    buffers = torch.ones(1, net.statistics_layout.d)
    assert net.statistics(p, x, False, buffers).equal(usual.statistics(p, x, False, buffers))


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"kernel_size": 3, "padding": 1, "bias": False},
        {"kernel_size": (3, 2), "padding": (2, 1), "stride": (2, 1), "dilation": (2, 3)},
        {"kernel_size": 3, "padding": 1, "padding_mode": "circular"},
        {"kernel_size": 3, "padding": "same"},
        {"kernel_size": 5, "padding": 2, "groups": 2},
    ],
    ids=str,
)
def test_large_filters_on_small_images_are_one_product(settings, orders):
    layers = nn.Conv2d(2, 96, 1), nn.Conv2d(96, 128, **settings), nn.Tanh(), nn.AdaptiveAvgPool2d(2), nn.Flatten()
    net, (x, y) = network(nn.Sequential(*layers, nn.Linear(512, 3)), "cross_entropy"), examples(3, (2, 3, 4))
    Batch(net, x, y).loss_and_grad(two_rows(net))
    assert len(orders) == (2 if "bias" in settings or "dilation" in settings else 4)
    assert_as_plain_loop(net, x, y)


def test_a_pass_holds_one_large_gradient_at_a_time_beside_the_rows():
    module = nn.Sequential(nn.Conv2d(1, 200, 6), nn.Flatten(), *(nn.Linear(200, 200) for _ in range(8)))
    net, (x, y) = network(module, "cross_entropy"), examples(2)
    p = two_rows(net)
    assert_as_plain_loop(net, x, y)
    with bytes_of_tensors() as count:
        Batch(net, x, y).loss_and_grad(p)
    assert count.most < 1.25 * p.matrix.nbytes
