"""The shortcuts of the sharpness against plain PyTorch: rewritten layers, float32, and Lanczos without a basis."""

import weakref
from dataclasses import dataclass, replace
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

from dsgd.ensemble.kernels.double_backward import cheap_double_backward
from dsgd.ensemble.objective import Network
from dsgd.ensemble.resources import without_collector
from dsgd.metrics import Explained, Hessian, StabilityEdge, largest_ritz_value, top_eigenvalues
from dsgd.metrics.accuracy import evaluate
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.metrics.numerics.training_hessian import training_hessian

FAST = StabilityEdge(16, 48, replicas=False, tolerance=0.002)


class Calls(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


def loss_of(module, batches):
    """Return the mean loss as a function of the trained parameters in one row, and that row."""
    leaves = {name: leaf for name, leaf in module.named_parameters() if leaf.requires_grad}

    def loss(row):
        parts = row.split([leaf.numel() for leaf in leaves.values()])
        given = {name: part.view_as(leaf) for (name, leaf), part in zip(leaves.items(), parts, strict=True)}
        torch.manual_seed(0)
        return sum(F.cross_entropy(torch.func.functional_call(module, given, x), y) for x, y in batches) / len(batches)

    return loss, torch.cat([leaf.detach().flatten() for leaf in leaves.values()])


def doubled_unseen(x):
    x.data.mul_(2)
    return x


LAYERS = {
    "usual": lambda: [nn.BatchNorm2d(4), nn.ReLU(), nn.MaxPool2d(2)],
    "in place, overlapping": lambda: [nn.BatchNorm2d(4), nn.ReLU(True), nn.MaxPool2d(3, 2, 1, ceil_mode=True)],
    "norm behind": lambda: [nn.ReLU(True), nn.BatchNorm2d(4, affine=False), nn.Dropout(0.3), nn.GroupNorm(2, 4)],
    "groups": lambda: [nn.Tanh(), nn.Conv2d(4, 4, (3, 2), 2, 1, 2, groups=2, bias=False), nn.BatchNorm2d(4)],
    "frozen": lambda: [nn.Conv2d(4, 4, 3).requires_grad_(False), nn.BatchNorm2d(4).requires_grad_(False), nn.GELU()],
    "same": lambda: [nn.Conv2d(4, 4, 3, padding="same"), nn.InstanceNorm2d(4), nn.PReLU(4), nn.AvgPool2d(2)],
    "changed between": lambda: [
        Calls(lambda x: x.mul_(3)),
        nn.BatchNorm2d(4),
        Calls(lambda x: x + F.max_pool2d(x.relu(), 3, 1, 1)),
    ],
    "view": lambda: [Calls(lambda x: x.view(len(x), -1).view(x.shape))],
    "numpy padding": lambda: [Calls(lambda x: F.conv2d(x, x.new_ones(4, 4, 3, 3) / 36, padding=np.int64(1)))],
    "unseen write": lambda: [Calls(doubled_unseen), nn.BatchNorm2d(4)],
}


@pytest.mark.slow
@pytest.mark.parametrize(("training", "channels_last"), [(False, False), (False, True), (True, True)])
@pytest.mark.parametrize("name", LAYERS)
def test_rewritten_layers_give_the_product_of_torch(name, training, channels_last):
    torch.manual_seed(0)
    module = (
        nn.Sequential(nn.Conv2d(2, 4, 3), *LAYERS[name](), nn.Conv2d(4, 3, 2), nn.Flatten()).double().train(training)
    )
    for tensor in module.state_dict().values():
        tensor.add_(torch.rand(tensor.shape).div(4).to(tensor))
    loss, point = loss_of(module, [(torch.randn(3, 2, 8, 9).double(), torch.arange(3))])
    hessian = Hessian([loss], point, rewriting=partial(cheap_double_backward, channels_last))
    for v in torch.randn(2, len(point)).double():
        wanted = torch.autograd.functional.vhp(loss, point, v)[1]
        torch.testing.assert_close(hessian.products(v[None])[0], wanted, rtol=1e-9, atol=1e-10)
    refused = (name == "view" and channels_last) or (name == "unseen write" and not training)
    assert hessian._progress.rewrites is not refused


def cnn(activation=nn.ReLU):
    convolved = nn.Flatten(), nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2)
    return nn.Sequential(*convolved, activation(), nn.MaxPool2d(3), nn.Flatten(), nn.Linear(8, 10))


@pytest.mark.slow
@pytest.mark.parametrize("activation", [nn.ReLU, pytest.param(nn.Hardsigmoid, marks=pytest.mark.thorough)])
def test_a_float32_run_has_the_eigenvalues_of_the_dense_hessians(small, snapshot_of, activation):
    snapshot = snapshot_of(small(model=partial(cnn, activation), dtype="float32", batch_size=8, steps=3))
    found, judged, head = FAST(snapshot), snapshot.judged(), snapshot.train.head(16)
    module = judged.network.module_at(judged.mean.matrix[0], head.x).double()
    module[4] = module[4] if activation is nn.ReLU else Calls(lambda x: (x / 6 + 0.5).clamp(0, 1))
    batches = [*zip(head.x.double().split(8), head.y.split(8), strict=True)]
    for training, column in (False, "edge_lambda_max"), (True, "edge_training_lambda_max"):
        dense = torch.autograd.functional.hessian(*loss_of(module.train(training), batches))
        assert found[column] == pytest.approx(float(torch.linalg.eigvalsh(dense)[-1]), rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("scale", [0.7, -0.7])
def test_pooling_first_keeps_the_loss_and_the_gradient_of_torch(small, snapshot_of, monkeypatch, scale):
    snapshot, sides = snapshot_of(small(model=cnn, dtype="float32", batch_size=8, steps=2)), []
    snapshot.params["3.weight"][:, 0] = scale  # a negative one turns maxima into minima
    judged, head = snapshot.judged(), snapshot.train.head(16)
    module = judged.network.module_at(judged.mean.matrix[0], head.x)
    evaluated = F.cross_entropy(module(head.x), head.y)
    plain, point = loss_of(module.train(), [(head.x, head.y)])
    gradient = torch.autograd.functional.jacobian(plain, point)
    monkeypatch.setattr(nn.ReLU, "forward", lambda _, x: (sides.append(x.shape[-1]), x.relu())[1])
    loss, _, kinks = Explained(16).loss_of(snapshot)
    torch.testing.assert_close(loss.at(point[None])[1][0].float(), gradient)
    torch.testing.assert_close(evaluate(judged.network, judged.mean, head)[0][0], evaluated, check_dtype=False)
    assert sides[-2:] == [2, 2]
    assert sorted(kinks) == ["max_pool2d", "relu"]


def centred(x):
    return x - x.mean(dim=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("activation", "parts"),
    [(nn.Tanh, 1), (partial(Calls, centred), 2), (partial(nn.BatchNorm2d, 2, affine=False), 1)],
)
def test_mini_batches_share_a_pass_unless_more_than_batch_norm_couples_examples(small, snapshot_of, activation, parts):
    def model():
        return cnn(activation).extend([nn.BatchNorm1d(10), nn.Tanh()])

    snapshot = snapshot_of(small(model=model, batch_size=8, steps=2))
    judged, head = snapshot.judged(), snapshot.train.head(64)
    hessian = training_hessian(snapshot, probe_losses(snapshot, 64)[""])
    module = judged.network.module_at(judged.mean.matrix[0], head.x).train()
    loss, point = loss_of(module, [*zip(head.x.split(8), head.y.split(8), strict=True)])
    v = torch.randn_like(point)
    assert len(hessian.losses) == parts
    torch.testing.assert_close(hessian.products(v[None])[0], torch.autograd.functional.vhp(loss, point, v)[1])


def test_a_saturated_softmax_is_measured_in_float64(small, snapshot_of):
    snapshot = snapshot_of(small(dtype="float32", steps=1))
    snapshot.params.matrix[:, -10] = 25  # the bias of class 0
    snapshot = replace(snapshot, train=replace(snapshot.train, y=0 * snapshot.train.y))
    wanted = replace(FAST, tolerance=0.0)(snapshot)["edge_lambda_max"]
    assert 0 < wanted < 1e-6
    assert FAST(snapshot)["edge_lambda_max"] == pytest.approx(wanted, rel=1e-3, abs=0)


@pytest.mark.slow
def test_graphs_of_few_examples_are_alive_and_final_twins_wait(small, snapshot_of, monkeypatch):
    snapshot = snapshot_of(small(model=cnn, batch_size=4, steps=1, twins=["centralized", "rotated"], fair_twins=True))
    outputs, alive, seen = Network.outputs, weakref.WeakKeyDictionary(), []

    def watched(self, module, x):
        def hook(_):
            seen.append(sum(alive.values()))

        if (found := outputs(self, module, x)).requires_grad:
            alive[hook] = len(x)
            found.register_hook(hook)
        return found

    snapshot.for_float64(snapshot.network)
    monkeypatch.setattr(Network, "outputs", watched)
    monkeypatch.setattr("dsgd.metrics.numerics.probe_loss.INPUT_BYTES", 8 * 64 * 8)
    for examples, last in (8, True), (24, False):
        with without_collector():
            found = StabilityEdge(examples, 2, False, twins=True, final_twins=("rotated",))(
                replace(snapshot, last=last)
            )
        assert max(seen) == 8
        assert "centralized_edge_lambda_max" in found
        assert ("rotated_edge_lambda_max" in found) == last


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
def test_lanczos_keeps_no_basis_and_its_residual_holds_after_convergence(dtype):
    diagonal, given = torch.cat([torch.tensor([2.0, -30.0]), torch.linspace(0, 1, 300)]).to(dtype), []

    def product(v):
        given.append(weakref.ref(v))
        assert sum(one() is not None for one in given) <= 2
        return diagonal * v

    for steps in range(30, 100, 7):
        value, residual = largest_ritz_value(product, torch.ones_like(diagonal), steps)
        assert abs(value - 2) <= residual < (1e-4 if dtype == torch.float32 else 1e-10)
    given.clear()
    value, residual = largest_ritz_value(product, torch.ones_like(diagonal), 100, 0.01)
    assert abs(value - 2) <= residual <= 0.02
    assert len(given) < 12


def test_lanczos_does_not_stop_where_it_pauses_at_the_second_eigenvalue():
    diagonal = torch.cat([torch.tensor([10.5, 10.0]), torch.linspace(0, 6, 300)]).double()
    start = torch.ones_like(diagonal)
    start[0] = 0.015
    paused = (largest_ritz_value(diagonal.mul, start, steps) for steps in range(2, 12))
    assert any(value < 10.1 and residual < 0.002 * value for value, residual in paused)
    assert largest_ritz_value(diagonal.mul, start, 48, 0.002)[0] == pytest.approx(10.5, rel=1e-3)


def test_lanczos_finds_one_outlier_among_many_equal_eigenvalues():
    diagonal = torch.ones(100_000, dtype=torch.float64)
    diagonal[0] = 1.5
    assert largest_ritz_value(diagonal.mul, torch.ones_like(diagonal), 48, 0.002)[0] == pytest.approx(1.5)


@pytest.mark.parametrize("d", [5, 50])
def test_top_eigenvalues_takes_a_custom_operator(d):
    diagonal = torch.arange(1.0, d + 1).double()
    operator = SimpleNamespace(d=d, point=diagonal, products=diagonal.mul)
    assert top_eigenvalues(operator, 2).values.tolist() == pytest.approx([d, d - 1])


def test_a_subclass_keeps_the_position_of_its_own_field():
    @dataclass(frozen=True)
    class Labelled(StabilityEdge):
        label: str = ""

    assert Labelled(16, 8, False, None, False, "mine").label == "mine"


@pytest.mark.slow
def test_pooling_first_follows_the_order_in_which_a_sequential_iterates(small, snapshot_of):
    class Reversed(nn.Sequential):
        def __iter__(self):
            return reversed(self._modules.values())

    snapshot = snapshot_of(small(model=lambda: Reversed(*[*cnn()][::-1]), dtype="float32", batch_size=8, steps=1))
    judged, head = snapshot.judged(), snapshot.train.head(16)
    expected = F.cross_entropy(judged.network.module_at(judged.mean.matrix[0], head.x)(head.x), head.y)
    torch.testing.assert_close(evaluate(judged.network, judged.mean, head)[0][0], expected, check_dtype=False)
