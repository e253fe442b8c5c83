"""The sharpness at a fixed scale against plain PyTorch, and the models that have no such scale."""

from copy import deepcopy
from dataclasses import replace
from functools import partial

import pytest
import torch
from scipy.sparse.linalg import LinearOperator, eigsh
from torch import nn
from torch.nn import functional as F
from torch.nn.utils.parametrizations import spectral_norm, weight_norm

import dsgd
from dsgd.data import per_replica
from dsgd.metrics import StabilityEdge
from dsgd.models import Cnn, Mlp

EDGE = StabilityEdge(products=14, replicas=False, every=0, twins=True, tolerance=1e-4, fixed_scale=True)
X, Y = torch.randn(12, 2, 3, 3, generator=torch.Generator().manual_seed(0)).double(), torch.arange(12) % 3
EPS = 1e-12  # so that plain rescaling keeps the function

# Each with the number of scales that it removes from four channels
NORMS = {
    "batch": (partial(nn.BatchNorm2d, 4, EPS), 4),
    "group": (partial(nn.GroupNorm, 2, 4, EPS), 2),
    "layer": (partial(nn.LayerNorm, (4, 3, 3), EPS), 1),
    "instance": (partial(nn.InstanceNorm2d, 4, EPS), 4),
    "rms": (partial(nn.RMSNorm, (4, 3, 3), EPS), 1),
}


class ResNet(nn.Module):
    """A block with a downsample branch, whose modules are not in the order of the pass."""

    def __init__(self, kinds):
        super().__init__()
        self.norms = nn.ModuleList(NORMS[kind][0]() for kind in kinds)
        self.head = nn.Linear(4, 3)
        self.downsample = nn.ConvTranspose2d(2, 4, 1)
        self.second = nn.Conv2d(4, 4, 3, padding=1, groups=2, bias=False)
        self.first = nn.Conv2d(2, 4, 3, padding=1)

    def forward(self, x):
        hidden = self.norms[0](self.first(x)).relu_()
        hidden = self.norms[1](self.second(hidden))
        hidden += self.norms[2](self.downsample(x))
        return self.head(hidden.relu().mean((2, 3)))


class Wired(nn.Module):
    def __init__(self, wiring=lambda m, x: m.norm(m.layer(x)), layer=None, norm=None):
        super().__init__()
        self.wiring = wiring
        self.layer, self.norm, self.head = layer or nn.Linear(18, 18), norm or nn.BatchNorm1d(18), nn.Linear(18, 3)

    def forward(self, x):
        return self.head(self.wiring(self, x.flatten(1)).tanh())


class FrozenNorm(nn.BatchNorm1d):
    def train(self, mode=True):
        return super().train(False)


def run_of(model, **settings):
    """Return a run whose one step leaves the weights as they are."""
    pairs = [*zip(X, Y, strict=True)]
    task = per_replica([pairs[:6], pairs[6:]], pairs)
    usual = {"n": 2, "batch_size": 6, "steps": 1, "lr": 1e-30, "dtype": "float64", "metrics": (EDGE,)}
    return dsgd.Run(task=task, model=model, **usual | settings)


@torch.no_grad()
def set_lengths(layers, lengths):
    """Give the groups of each layer these root-mean-square row lengths."""
    for layer in layers:
        rows = layer.weight.transpose(0, 1) if isinstance(layer, nn.ConvTranspose2d) else layer.weight
        for length, group in zip(lengths, torch.arange(len(rows)).chunk(len(lengths)), strict=True):
            factor = length * len(group) ** 0.5 / rows[group].norm()
            rows[group] *= factor
            if layer.bias is not None:
                layer.bias[group] *= factor


def sharpness(model):
    torch.optim.swa_utils.update_bn([X], model)
    leaves = [*model.eval().parameters()]

    def gradient_of(value, **options):
        return torch.cat([part.flatten() for part in torch.autograd.grad(value, leaves, **options)])

    def product(v):
        return gradient_of(gradient @ torch.from_numpy(v), retain_graph=True).numpy()

    gradient = gradient_of(F.cross_entropy(model(X), Y), create_graph=True)
    return eigsh(LinearOperator((len(gradient),) * 2, product, dtype=float), 1, which="LA", ncv=8, tol=1e-4)[0][0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kinds", "plain"),
    [
        (("layer", "group", "batch"), False),
        pytest.param(("batch", "instance", "rms"), True, marks=pytest.mark.thorough),
    ],
)
def test_resnets_of_one_function_have_the_sharpness_of_unit_rows(snapshot_of, kinds, plain):
    torch.manual_seed(0)
    model, rows = ResNet(kinds).double(), []
    layers, outputs = (model.first, model.second, model.downsample), model(X)

    def rescale(lengths):
        for layer, kind in zip(layers, kinds, strict=True):
            _, groups = NORMS[kind]
            set_lengths([layer], lengths[:groups])

    for lengths in [0.1, 0.3, 5, 0.2], [4, 2, 3, 9]:
        rescale(lengths)
        torch.testing.assert_close(model(X), outputs)
        rows.append(EDGE(snapshot_of(run_of(deepcopy(model), plain=plain))))

    rescale([1] * 4)
    assert [row["edge_scale"] for row in rows] == ["fixed"] * 2
    assert [row["edge_fixed_lambda_max"] for row in rows] == pytest.approx([sharpness(model)] * 2, rel=1e-4)
    assert rows[0]["edge_lambda_max"] != pytest.approx(rows[1]["edge_lambda_max"], rel=0.2)


@pytest.mark.thorough
def test_training_one_function_at_two_scales_gives_one_sharpness(snapshot_of):
    rows = []
    for scale in 1, 4:
        torch.manual_seed(0)
        model = ResNet(["batch"] * 3).double()
        model.norms.requires_grad_(False)  # the other parameters would need the unscaled learning rate
        model.head.requires_grad_(False)
        set_lengths((model.first, model.second, model.downsample), [scale])
        rows.append(EDGE.try_out(snapshot_of(run_of(model, steps=3, lr=0.5 * scale**2))))
    assert rows[0]["edge_fixed_lambda_max"] == pytest.approx(rows[1]["edge_fixed_lambda_max"], rel=1e-4)


@pytest.mark.slow
def test_each_twin_has_its_own_scale_and_other_columns_stay(snapshot_of):
    snapshot = snapshot_of(run_of(Mlp((4,), "tanh", norm="batch"), steps=4, lr=0.5, twins=["centralized"]))
    row, without = EDGE(snapshot), replace(EDGE, fixed_scale=False)(snapshot)
    assert without.items() < row.items()
    assert EDGE(replace(snapshot, last=False)) == without

    for prefix, params in ("", snapshot.params), ("centralized_", snapshot.twins["centralized"]):
        model = nn.Sequential(nn.Flatten(), nn.Linear(18, 4), nn.BatchNorm1d(4), nn.Tanh(), nn.Linear(4, 3)).double()
        nn.utils.vector_to_parameters(params.matrix.mean(0), model.parameters())
        set_lengths([model[1]], [1] * 4)
        assert row[f"{prefix}edge_fixed_lambda_max"] == pytest.approx(sharpness(model), rel=1e-3)


def with_zero_row():
    model = Wired()
    model.layer.weight.data[0] = 0
    return model


def along_another_axis(m, x):
    return m.norm(m.layer(x.view(-1, 6, 3))).flatten(1)


MODELS = {
    "no norm": (lambda: Mlp((4,)), "plain", ""),
    "cnn": (lambda: Cnn((2,), norm="batch"), "fixed", ""),
    "zero row": (with_zero_row, "fixed", ""),
    "dropout, large eps": (lambda: Wired(norm=nn.Sequential(nn.Dropout(), nn.GroupNorm(3, 18, eps=1.0))), "fixed", ""),
    "input, functional": (lambda: Wired(lambda m, x: F.layer_norm(h := m.layer(m.norm(x)), h.shape[1:])), "fixed", ""),
    "frozen layers": (lambda: Wired(layer=nn.Linear(18, 18).requires_grad_(False), norm=FrozenNorm(18)), "fixed", ""),
    "other axis": (lambda: Wired(along_another_axis, nn.Linear(3, 3), nn.BatchNorm1d(6)), "fixed", ""),
    "after a sum": (lambda: Wired(lambda m, x: F.rms_norm(x + m.norm(m.layer(x)), [18])), "partly fixed", "directly"),
    "skip": (lambda: Wired(lambda m, x: m.norm(h := m.layer(x)) + h), "trained", "layer norm shares its input"),
    "in place": (lambda: Wired(lambda m, x: m.norm(m.layer(x).add_(x))), "trained", "shares its input"),
    "tied": (lambda: Wired(lambda m, x: m.layer(m.norm(m.layer(x)))), "trained", "shared weights"),
    "weight norm": (lambda: Wired(layer=weight_norm(nn.Linear(18, 18))), "trained", "computed weights"),
    "spectral norm": (lambda: Wired(norm=spectral_norm(nn.Linear(18, 18))), "trained", "formula"),
    "by hand": (lambda: Wired(lambda m, x: (h := m.layer(x)) / h.std(1, keepdim=True)), "trained", "formula"),
    "frozen norm": (lambda: Wired(norm=FrozenNorm(18)), "trained", "frozen"),
    "some frozen": (lambda: Wired(norm=nn.Sequential(nn.BatchNorm1d(18), FrozenNorm(18))), "trained", "norm.1"),
    "unseen": (lambda: Wired(lambda m, x: m.norm(m.layer(x)) + m.layer.bias.tolist()[0]), "trained", "outputs depend"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_the_data_flow_decides_the_scale(snapshot_of, name):
    torch.manual_seed(0)
    build, scale, reason = MODELS[name]
    row = EDGE.try_out(snapshot_of(run_of(build())))
    assert row["edge_scale"] == scale, row.get("edge_scale_reason")
    assert reason in row["edge_scale_reason"] if reason else "edge_scale_reason" not in row
    if "fixed" in scale:
        assert abs(row["edge_fixed_lambda_max"]) < 1e4
    else:
        assert "edge_fixed_lambda_max" not in row
