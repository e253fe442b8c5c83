"""Fused blocks on a GPU: the numbers of plain PyTorch, and launches that do not grow with the block."""

from itertools import count

import pytest
import torch
from torch import nn

from benchmarks.custom_modules import MODULES
from benchmarks.simulated_gpu.faults import shifted_pooling_gradients
from benchmarks.speed import simulation_of
from benchmarks.workloads import Workload
from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.kernels.fusion import layers
from dsgd.ensemble.kernels.vmap import Vmapped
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


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), [("bn16", 3), pytest.param("bn_resnet8", 0, marks=pytest.mark.thorough)])
def test_rounding_costs_a_cnn_with_batch_norm_no_fast_path(name, seed):
    net = simulation_of(Workload(name, 4, 8), "cuda", seed=seed).network
    assert (net.way, net.verdict.channels_last) == ("vmapped", True)


FAULTY_PASSES = {  # by the step, and the number of earlier fused passes
    "one step": lambda step, earlier: step == 1,
    "once": lambda step, earlier: earlier == 0,
    "twice": lambda step, earlier: earlier < 2,
    "every other": lambda step, earlier: earlier % 2 == 1,
}


@pytest.mark.slow
@pytest.mark.parametrize("when", FAULTY_PASSES)
def test_a_small_fault_in_some_passes_of_one_replica_is_no_rounding(monkeypatch, when):
    sound, passes = Vmapped.loss_and_grad, count()

    def faulty(kernels, p, *given):
        losses, grads = sound(kernels, p, *given)
        if FAULTY_PASSES[when](kernels.network.during.step, next(passes)):
            p.like(grads)["0.weight"][1].mul_(1.02)
        return losses, grads

    monkeypatch.setattr(Vmapped, "loss_and_grad", faulty)
    net = checked(classifier(SHAPE, nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU()), SHAPE)
    assert net.fusion.reason.endswith("by 0.02 in the gradient of 0.weight")


@pytest.mark.slow
def test_the_check_finds_the_fault_of_padded_average_pooling_without_the_rule_against_it(gpu, monkeypatch):
    monkeypatch.setattr(layers, "pads_average", lambda *_: False)
    module = classifier(SHAPE, nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.AvgPool2d(3, 1, 1))
    with shifted_pooling_gradients():
        assert "the fused pass differs" in checked(module, SHAPE).fusion.reason
