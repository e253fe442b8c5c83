"""Runs that a card would refuse although the CPU takes them. The simulated GPU imitates each refusal."""

import pickle
from copy import deepcopy
from dataclasses import replace
from functools import partial

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Digits, Text
from dsgd.errors import KnobError
from dsgd.gradients.online_adaptation import Csfa, Prototypes
from tests.helpers.fusion import with_formulas
from tests.helpers.host import train_on_both, train_on_cpu
from tests.helpers.recurrent import SMALL_METRICS, Reader
from tests.helpers.rows import near

pytestmark = pytest.mark.gpu


def assert_same_on_both(run, other=None):
    on_gpu, on_cpu = dsgd.train(run, device="cuda").params, train_on_cpu(other or run).params
    torch.testing.assert_close(dict(on_gpu), dict(on_cpu), check_device=False)


@pytest.fixture
def no_compiler(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CC", raising=False)
    triton = torch.backends.python_native.triton
    triton.enable()
    yield
    triton.enable()


@pytest.mark.usefixtures("no_compiler")
def test_a_transformer_trains_without_a_compiler(gpu, small):
    with pytest.raises(RuntimeError, match="Failed to find C compiler"):
        torch.bmm(torch.ones(2, 3, 1, device="cuda"), torch.ones(2, 1, 3, device="cuda"))
    assert_same_on_both(small(model="transformer", task=Text(train_size=8, test_size=2, context=4), steps=1, n=2))


def test_with_a_compiler_torch_keeps_its_kernels_of_triton(gpu, small):
    dsgd.train(small(steps=1), device="cuda")
    assert torch.backends.python_native.triton.enabled


@pytest.mark.usefixtures("no_compiler")
def test_compile_without_a_compiler_says_what_to_install(gpu, small):
    with pytest.raises(KnobError, match=r"compile: got true on a machine without a C compiler.*apt-get"):
        dsgd.train(small(model=with_formulas(), fusion="never", compile=True), device="cuda")


def test_compiled_kernels_get_aligned_parameters_in_every_replica(small):
    parts = {"model": with_formulas(), "fusion": "never", "n": 3, "steps": 2, "dtype": "float32"}
    assert_same_on_both(small(**parts, compile=True), small(**parts))


@pytest.mark.usefixtures("no_compiler")
def test_a_pass_that_is_a_cuda_graph_is_not_compiled(gpu, small):
    module = with_formulas()
    module.capturable = True
    assert_same_on_both(small(model=module, fusion="never", compile=True), small(model=module))


@pytest.mark.parametrize("kind", [torch.optim.AdamW, torch.optim.SGD])
def test_a_fused_optimizer_takes_several_steps(small, kind):
    assert_same_on_both(small(optimizer=partial(kind, fused=True), lr=0.01, steps=3))


def test_only_fused_groups_count_their_steps_on_the_gpu(small):
    seen = set()

    def create(leaves, lr):
        optimizer = torch.optim.Adam([{"params": leaves[1:], "fused": True}, {"params": leaves[:1]}], lr=lr)
        states = [optimizer.state[leaf] for leaf in leaves[:2] if leaf.is_cuda]
        optimizer.register_step_post_hook(lambda *_: seen.add(tuple(one["step"].is_cuda for one in states)))
        return optimizer

    dsgd.train(small(optimizer=create, lr=0.01, steps=2), device="cuda")
    assert seen - {()} == {(False, True)}


def test_the_simulated_gpu_refuses_what_cudnn_does(gpu):
    module, x = Reader().cuda(), torch.ones(1, 64, device="cuda")
    with pytest.raises(NotImplementedError, match="_cudnn_rnn_backward"):
        torch.autograd.grad(module(x).sum(), module.cells.weight_ih_l0, create_graph=True)
    with pytest.raises(RuntimeError, match="only be called in training mode"):
        module.eval()(x).sum().backward()


# These repeat the evaluations, gradients and Hessian products of the other metrics many times.
LONG = ["curvature", "smoothing", "equivalence", "uncertainty", "stability_edge", "preconditioned", "landscape"]


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        pytest.param(nn.LSTM, [name for name in SMALL_METRICS if name not in LONG], id="LSTM"),
        pytest.param(nn.GRU, LONG, id="GRU", marks=pytest.mark.thorough),
    ],
)
def test_a_recurrent_module_takes_every_metric(small, kind, names):
    metrics = [replace(SMALL_METRICS[name], every=0) for name in names]
    parts = {"task": Digits(train_size=12, test_size=10), "optimizer": "adamw", "lr": 0.01, "n": 2, "steps": 2}
    run = small(model=Reader(kind), metrics=metrics, **parts)
    on_gpu, on_cpu = (result.history[-1] for result in train_on_both(run))
    # Uncertainty draws its noise on the device.
    noisy = [key for key in on_cpu if "isotropic" in key or "leafwise" in key]
    on_cpu |= {key: on_gpu[key] for key in noisy if not key.startswith("sharpness")}
    assert on_gpu == near(on_cpu, rel=1e-3, abs=1e-7)


def test_online_adaptation_differentiates_through_a_recurrent_layer_in_evaluation():
    features = nn.Sequential(nn.LayerNorm(64), Reader()).eval()
    classifier, x = Prototypes(features, torch.eye(10), scale=100), torch.randn(8, 64)
    learners = {device: Csfa(deepcopy(classifier).to(device), reset=0) for device in ("cuda", "cpu")}
    for device, learner in learners.items():
        learner.adapt(x.to(device))
    assert learners["cuda"].kept == learners["cpu"].kept
    assert torch.backends.cudnn.enabled


class Tensors:
    every = None

    def __call__(self, snapshot):
        mean = snapshot.params.matrix.mean()
        return {"mean": mean, "twice": [mean, (mean,)]}


def test_a_history_holds_no_tensor_of_the_gpu(small):
    result = dsgd.train(small(metrics=[Tensors()], steps=1), device="cuda")
    row = result.history[-1]
    assert {type(row["mean"]), type(row["twice"][0]), type(row["twice"][1][0])} == {float}


def test_a_module_and_a_loss_that_are_given_on_a_gpu_travel_without_it(small):
    module = nn.Sequential(nn.Flatten(), nn.Linear(64, 80), nn.Linear(80, 10), nn.BatchNorm1d(10)).cuda()
    loss = nn.CrossEntropyLoss(torch.arange(1.0, 11, device="cuda"), reduction="none")
    run = small(model=module, loss=loss, steps=1, n=2)
    assert not any(one.is_cuda for one in (*run.model.module.state_dict().values(), run.loss.function.weight))
    assert_same_on_both(run, pickle.loads(pickle.dumps(run)))
    assert all(one.is_cuda for one in (*module.state_dict().values(), loss.weight))
