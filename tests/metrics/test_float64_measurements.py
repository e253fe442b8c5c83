"""Modules that cast, or lack a second derivative, against plain PyTorch on an equal module that does neither."""

from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.autograd.function import once_differentiable
from torch.func import functional_call
from torch.nn import functional
from torch.utils.checkpoint import checkpoint

import dsgd
from dsgd.data import from_torch, per_replica
from dsgd.ensemble import generator
from dsgd.metrics import Explained, Hessian, StabilityEdge

X = torch.randn(16, 2, generator=torch.Generator().manual_seed(0))
Y = torch.arange(16) % 2
PAIRS = list(zip(X, Y, strict=True))
EYE = torch.eye(3)
EDGE = StabilityEdge(replicas=False, every=0)


class Net(nn.Module):
    def __init__(self, between):
        super().__init__()
        torch.manual_seed(0)
        self.first, self.between, self.last = nn.Linear(2, 3), between, nn.Linear(3, 2)

    def forward(self, x):
        return self.last(self.between(self.first(x)))


def train(between, **settings):
    defaults = {"task": from_torch(PAIRS, PAIRS), "n": 2, "batch_size": 4, "steps": 2, "lr": 0.01, "metrics": (EDGE,)}
    return dsgd.train(dsgd.Run(model=Net(between), **defaults | settings))


def sharpness(result, between, size=16, training=False):
    """Return the largest eigenvalue of the dense Hessian at the averaged model, with `between` as its activation."""
    model = result.model().double().train(training)
    model.between = between or model.between
    leaves = dict(model.named_parameters())
    order = slice(None)
    if result.run.task.data.load().train.owners is None:  # without shards, stored neighbours are no mini-batch
        order = generator(0, "edge", "batches").permutation(len(Y))
    batches = X[order].double().split(size)

    def loss(row):
        parts = row.split([leaf.numel() for leaf in leaves.values()])
        at = {name: part.view_as(leaves[name]) for name, part in zip(leaves, parts, strict=True)}
        return functional.cross_entropy(torch.cat([functional_call(model, at, x) for x in batches]), Y[order])

    hessian = torch.autograd.functional.hessian(loss, nn.utils.parameters_to_vector(leaves.values()))
    return float(torch.linalg.eigvalsh(hessian)[-1])


def drift(result):
    """Return |G_D - g| of the tanh network. float32 would leave it two or three digits."""
    model = Net(torch.tanh).double()
    rows = torch.stack([nn.utils.parameters_to_vector(result.model(j).parameters()) for j in (0, 1)]).detach().double()

    def gradient(row):
        nn.utils.vector_to_parameters(row, model.parameters())
        loss = functional.cross_entropy(model(X.double()), Y)
        return nn.utils.parameters_to_vector(torch.autograd.grad(loss, [*model.parameters()]))

    return float((sum(map(gradient, rows)) / 2 - gradient(rows.mean(dim=0))).norm())


def cast(h):
    return h.float().tanh().to(h.dtype)


def cast_in_other_ways(h):
    h = h.to(dtype=torch.float32)
    h = h.type(torch.FloatTensor).type("torch.FloatTensor").type_as(EYE)
    return h.half().bfloat16().float().tanh()


def gathered(h):
    out = torch.zeros(h.shape)
    out[:] = h
    return out.tanh()


def only_float32(h):
    if h.dtype != torch.float32:
        raise TypeError("this kernel takes float32")
    return h.tanh()


class Once(torch.autograd.Function):
    @staticmethod
    def forward(ctx, h):
        ctx.save_for_backward(h)
        return h.tanh()

    @staticmethod
    @once_differentiable
    def backward(ctx, outer):
        return outer.float() / ctx.saved_tensors[0].cosh().square()


class ByNumpy(Once):
    @staticmethod
    def backward(ctx, outer):
        return torch.from_numpy(outer.numpy() / ctx.saved_tensors[0].cosh().numpy() ** 2)


def with_new_tensors(h):
    by_softmax = 2 * functional.softmax(torch.stack([h, -h]), 0, dtype=torch.float32)[0] - 1
    by_constants = h.tanh() @ EYE @ functional.one_hot(torch.arange(3)).float()
    return (by_softmax + by_constants + gathered(h)) / 3


TANH = {
    "float": cast,
    "other casts and constants": lambda h: (cast_in_other_ways(h) + with_new_tensors(h)) / 2,
    "checkpoint": lambda h: checkpoint(cast, h, use_reentrant=False),
    "reentrant": lambda h: checkpoint(cast, h, use_reentrant=True) if h.requires_grad else cast(h),
}


def casting_loss(outputs, y):
    return -(outputs.float() @ EYE[:2, :2]).log_softmax(-1).gather(-1, y[..., None])[..., 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("other casts and constants", {"loss": casting_loss}),
        ("reentrant", {}),
        ("checkpoint", {"plain": True}),
        ("float", {"dtype": "float64"}),
    ],
)
def test_casts_do_not_round_a_measurement(name, settings):
    result = train(TANH[name], metrics=(EDGE, Explained()), **settings)
    row = result.history[-1]
    assert row["edge_lambda_max"] == pytest.approx(sharpness(result, torch.tanh), rel=1e-11)
    assert row["edge_training_lambda_max"] == row["edge_lambda_max"]
    assert row["explained_drift"] == pytest.approx(drift(result), rel=1e-7)


@pytest.mark.slow
def test_training_keeps_its_casts():
    measured = train(cast, dtype="float64", metrics=(replace(EDGE, every=1, products=2), Explained(every=1)))
    alone, without = (train(between, dtype="float64", metrics=()) for between in (cast, torch.tanh))
    assert measured.params["first.weight"].equal(alone.params["first.weight"])
    assert not measured.params["first.weight"].equal(without.params["first.weight"])


@pytest.mark.slow
@pytest.mark.parametrize("between", [only_float32, lambda h: Once.apply(h) + 0 * only_float32(h)])
def test_a_module_without_float64_is_measured_in_float32(between):
    with pytest.warns(UserWarning, match="cannot run entirely in float64"):
        result = train(between, lr=0.5, metrics=(EDGE, Explained()))
    assert result.history[-1]["edge_lambda_max"] == pytest.approx(sharpness(result, torch.tanh), rel=1e-3)
    assert result.history[-1]["explained_drift"] == pytest.approx(drift(result), rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("between", "equal"),
    [
        (functional.hardsigmoid, lambda h: (h / 6 + 0.5).clamp(0, 1)),
        (lambda h: functional.embedding_bag(torch.arange(len(h))[:, None], h.relu()), torch.relu),
        (lambda h: ByNumpy.apply(h), torch.tanh),
    ],
)
def test_operations_without_a_second_derivative_have_a_sharpness(between, equal):
    result = train(between)
    assert result.history[-1]["edge_lambda_max"] == pytest.approx(sharpness(result, equal), rel=1e-6)


def test_losses_without_a_second_derivative_have_a_hessian():
    def ctc(w):  # one frame and one label, so it is the cross-entropy
        return functional.ctc_loss(w.log_softmax(0)[None], torch.tensor([1]), (1,), (1,))

    point = torch.tensor([0.3, -0.2, 0.9], dtype=torch.float64)
    for loss, equal in (ctc, lambda w: -w.log_softmax(0)[1]), (lambda w: Once.apply(w).sum(), lambda w: w.tanh().sum()):
        wanted = torch.autograd.functional.hessian(equal, point)
        torch.testing.assert_close(Hessian([loss], point).products(EYE.double()), wanted)


class Rough(Once):
    @staticmethod
    @once_differentiable
    def backward(ctx, outer):
        return outer * (1e15 * ctx.saved_tensors[0]).sin()


@pytest.mark.slow
def test_a_missing_sharpness_has_its_reason():
    row = train(lambda h: Rough.apply(h), metrics=(replace(EDGE, replicas=True),)).history[-1]
    assert row["edge_lambda_max"] is row["edge_training_lambda_max"] is row["edge_ensemble"] is None
    assert "once_differentiable" in row["edge_missing"]


class LouderInTraining(nn.Module):
    def forward(self, h):
        return h.tanh() * (3 if self.training else 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("between", "settings"),
    [
        (nn.BatchNorm1d(3), {"task": per_replica([PAIRS[at : at + 4] for at in range(0, 16, 4)], PAIRS), "n": 4}),
        (LouderInTraining(), {}),
        (lambda h: h - h.mean(dim=0), {}),
    ],
)
def test_the_training_sharpness_has_the_mode_and_the_batches_of_training(between, settings):
    result = train(between, **settings)
    row = result.history[-1]
    assert row["edge_training_lambda_max"] == pytest.approx(sharpness(result, None, 4, training=True), rel=1e-8)
    assert row["edge_lambda_max"] == pytest.approx(sharpness(result, None), rel=1e-8)
    assert row["edge_training_ratio"] == row["edge_training_lambda_max"] / row["edge_predicted"]


@pytest.mark.slow
def test_dropout_masks_are_fixed_for_the_training_sharpness():
    result = train(nn.Dropout(0.5))
    row = result.history[-1]
    assert row["edge_training_residual"] < 1e-8
    assert row["edge_training_lambda_max"] != pytest.approx(row["edge_lambda_max"], rel=0.01)
    assert result.measure(EDGE)["edge_training_lambda_max"] == pytest.approx(row["edge_training_lambda_max"])


class Rescaled(nn.Linear):
    """Training writes in place to a buffer that the backward pass needs."""

    def __init__(self):
        super().__init__(64, 10)
        self.register_buffer("scale", torch.ones(()))

    def forward(self, x):
        if self.training:
            self.scale.mul_(0.5)
        return super().forward(x.flatten(1)) / self.scale / 1e3


@pytest.mark.slow
def test_a_module_that_writes_in_place_has_a_training_sharpness(small):
    metric = {"name": "stability_edge", "examples": 16, "replicas": False, "every": 0}
    last = dsgd.train(small(model=Rescaled, steps=1, metrics=[metric])).history[-1]
    assert last["edge_training_lambda_max"] == pytest.approx(4 * last["edge_lambda_max"], rel=0.02)
