"""No layer or matrix product on a GPU gets a tensor from the middle of a row."""

from functools import partial

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Digits
from tests.helpers.architectures import ARCHITECTURES, Odd, conv_norm, head
from tests.helpers.recurrent import SMALL_METRICS

pytestmark = pytest.mark.gpu
WAYS = {"vmapped": {"fusion": "always"}, "in_turn": {"fusion": "never"}, "plain": {"plain": True}}
CASES = [
    ("layer_norm", 3, "vmapped"),
    pytest.param("masked_encoder", 3, "vmapped", marks=pytest.mark.thorough),
    pytest.param("vit", 4, "in_turn", marks=pytest.mark.thorough),
    pytest.param("resnet18", 3, "in_turn", marks=pytest.mark.thorough),
    pytest.param("densenet", 3, "plain", marks=pytest.mark.thorough),
    pytest.param("mobilenet_v3", 4, "vmapped", marks=pytest.mark.thorough),
]


def layer_norm():
    return Odd(nn.Flatten(), nn.LayerNorm(64), nn.Linear(64, 10))


MODELS = ARCHITECTURES | {"layer_norm": layer_norm}


def short_run(**settings):
    task = Digits(train_size=32, test_size=9)
    return dsgd.Run(**{"task": task, "n": 3, "steps": 2, "batch_size": 7, "lr": 0.01, "metrics": ()} | settings)


@pytest.mark.usefixtures("undrawn", "short_lanczos")
@pytest.mark.parametrize(("name", "n", "way"), CASES)
def test_training_evaluation_and_the_equivalence(gpu, name, n, way):
    run = short_run(model=MODELS[name], n=n, metrics=["accuracy"], **WAYS[way])
    result = dsgd.train(run, device="cuda")
    assert result.kernels == way, result.execution
    model = result.model().cuda()
    assert sum(leaf.numel() for leaf in model.parameters()) % 2
    with torch.no_grad():
        model(torch.ones(2, 1, 8, 8, device="cuda"))
    (arm,) = dsgd.equivalence(run, seeds=1, points=1, examples=5, lr_factors=[], progress=False).arms.values()
    assert arm.values["sharpness_dsgd"].estimate > 0
    assert not gpu.misaligned


def convolutional():
    return Odd(conv_norm(1, 3, 3), nn.Tanh(), *head(3))


class OwnAdamW(torch.optim.AdamW):
    """A subclass keeps its fused kernel."""


MLP = {"name": "mlp", "widths": [3]}
SHARDS = {"name": "digits", "train_size": 30, "test_size": 9, "partition": "shards"}
PARTS = {
    "batched products": {"model": MLP, "twins": ["centralized", "average_direction_sam", "spectral_sam"]},
    "a built-in CNN": {"model": {"name": "cnn", "channels": [3]}, "fusion": "never", "metrics": ["accuracy"]},
    "fused optimizer": {"model": MLP, "optimizer": partial(OwnAdamW, fused=True)},
    "clipped layers": {"model": MLP, "gradient": "dp_sgd", "task": SHARDS},
    "clipped examples": {"model": {"name": "cnn", "channels": [3]}, "gradient": "dp_sgd", "task": SHARDS},
    "plain Hessian": {"model": convolutional, "plain": True, "metrics": [SMALL_METRICS["spectrum"]]},
    "bf16": {"model": convolutional, "precision": "bf16", "gradient": "sam"},
}


@pytest.mark.parametrize("name", PARTS)
def test_other_parts(gpu, name):
    dsgd.train(short_run(**PARTS[name]), device="cuda")
    assert not gpu.misaligned


@pytest.mark.thorough
def test_every_metric(gpu):
    dsgd.train(short_run(model=convolutional, optimizer="adamw", metrics=[*SMALL_METRICS.values()]), device="cuda")
    assert not gpu.misaligned


class ClampedLater(nn.Sequential):
    def forward(self, x):
        for weight in self.parameters():
            if self.training and weight.abs().max() > 0.3:
                weight.data.clamp_(-0.3, 0.3)
        return super().forward(x.reshape(-1, 4, 4, 4))


def test_the_copies_lose_no_write_that_begins_after_the_check():
    """The copy of a filter has its channels last, and that of a matrix keeps its order."""
    model = ClampedLater(nn.Conv2d(4, 8, 3), nn.Flatten(), nn.Linear(32, 10))
    found = dsgd.train(short_run(model=model, steps=8, lr=1, dtype="float64"), device="cuda")
    expected = dsgd.train(short_run(model=model, steps=8, lr=1, dtype="float64", plain=True), device="cpu")
    assert found.kernels == "in_turn"
    for name in ("0.weight", "2.weight"):
        assert expected.params[name].abs().max() > 0.3
    torch.testing.assert_close(dict(found.params), dict(expected.params), check_device=False)


@pytest.mark.parametrize("kind", ["batch norm", "attention"])
def test_the_simulated_gpu_refuses_a_misaligned_bias_and_all_that_follows(gpu, kind):
    norm = nn.BatchNorm1d(4).cuda()
    attention = nn.MultiheadAttention(4, 2, batch_first=True).cuda().eval()
    x = torch.ones(2, 4, 4, device="cuda")
    call = partial(norm, x) if kind == "batch norm" else partial(attention, x, x, x)
    with torch.no_grad():
        call()
        for bias in (norm.bias, attention.in_proj_bias):
            bias.data = torch.zeros(len(bias) + 2, device="cuda")[2:]
        for failing in (call, x.sum):
            with pytest.raises(RuntimeError, match="CUDA error: misaligned address"):
                failing()
    assert gpu.misaligned.total() == 1
