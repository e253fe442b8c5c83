"""Fused blocks on a GPU: the numbers of plain PyTorch, and launches that do not grow with the block."""

import pytest
import torch
from torch import nn

from benchmarks.custom_modules import MODULES
from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Params
from tests.helpers.fusion import assert_block_is_plain, classifier

pytestmark = pytest.mark.gpu

SHAPE = 1, 8, 8


def test_a_block_has_the_masks_and_statistics_of_plain_pytorch():
    first = nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.3)
    second = nn.Conv2d(4, 4, 2), nn.GroupNorm(2, 4), nn.Dropout2d(0.3), nn.Dropout(0.3, inplace=True), nn.Dropout(0.3)
    assert_block_is_plain(classifier(SHAPE, *first, *second).double().cuda(), SHAPE)


def checked(module, shape):
    return network(module.cuda(), "cross_entropy", torch.randn(2, *shape).cuda())


def test_wide_and_recurrent_layers_take_the_loop():
    assert "65,536 weights" in checked(classifier(SHAPE, nn.Conv2d(1, 1100, 8)), SHAPE).fusion.reason
    build, shape = MODULES["lstm"]
    assert checked(build(), (3, shape[1])).way == "in_turn"


@pytest.mark.parametrize(("name", "per_replica"), [("bn16", 0), ("mlp64_dropout", 3)])
def test_only_the_masks_add_launches_to_a_larger_block(gpu, name, per_replica):
    build, shape = MODULES[name]
    net = checked(build(), shape)

    def launches(rows):
        p = Params(torch.zeros(rows, net.layout.d).cuda(), net.layout)
        buffers = torch.ones(rows, net.buffers.d).cuda() if net.buffers.d else None
        during = Pass([(0, i) for i in range(rows)], 0, p.matrix, buffers)
        batch = Batch(net.within(during), torch.randn(rows, 2, *shape).cuda(), torch.zeros(rows, 2).long().cuda())
        gpu.reset()
        batch.loss_and_grad(p)
        assert not gpu.waits.total()
        return gpu.launches

    launches(2)  # the first pass surveys the module
    assert launches(32) - launches(4) == 28 * per_replica
