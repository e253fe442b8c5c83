"""The spectral density against the eigenvalues of the dense Hessian, which plain autograd gives."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from scipy.stats import norm, wasserstein_distance
from torch import nn

import dsgd
from dsgd.data import from_torch
from dsgd.ensemble.rng import generator
from dsgd.metrics import Hessian, SpectralDensity, spectrum
from dsgd.metrics.spectrum import quadrature
from dsgd.reports.spectra import density

EXAMPLES = 32


def cnn():
    layers = nn.Conv2d(1, 3, 3), nn.BatchNorm2d(3), nn.Tanh(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(27, 10)
    return nn.Sequential(*layers)


def trained(model=cnn, **settings):
    task = {"name": "digits", "train_size": EXAMPLES}
    settings = {"task": task, "n": 4, "batch_size": 8, "steps": 8, "lr": 0.3, "metrics": []} | settings
    return dsgd.train(dsgd.Run(model=model, **settings), device="cpu", progress=False)


def dense_hessian(result):
    module = result.model().double()
    train = result.run.task.data.load().train
    x, y = torch.from_numpy(train.x).double(), torch.from_numpy(train.y)
    leaves = [*module.parameters()]
    gradient = torch.autograd.grad(nn.functional.cross_entropy(module(x), y), leaves, create_graph=True)
    entries = torch.cat([one.flatten() for one in gradient])
    rows = (torch.autograd.grad(entry, leaves, retain_graph=True) for entry in entries)
    return torch.stack([torch.cat([one.flatten() for one in row]) for row in rows]).numpy()


@pytest.fixture(scope="module")
def small_cnn():
    result = trained()
    return result, dense_hessian(result)


def diagonal(values):
    values = torch.tensor(values, dtype=torch.float64)
    return Hessian((lambda w: (values * w**2).sum() / 2,), torch.ones_like(values))


def test_a_diagonal_hessian_gives_its_eigenvalues_with_their_multiplicities():
    nodes, weights = quadrature(diagonal([-1.0] + [0.0] * 6 + [2.0] * 2 + [50.0]), steps=8, probes=1)
    assert nodes == pytest.approx([-1, 0, 2, 50], abs=1e-10)
    assert weights == pytest.approx([0.1, 0.6, 0.2, 0.1])


def test_a_zero_hessian_has_one_node_and_an_infinite_one_has_none():
    assert [one.tolist() for one in quadrature(diagonal([0.0] * 3), steps=8, probes=1)] == [[0.0], [1.0]]
    assert [len(one) for one in quadrature(diagonal([1.0, np.inf]), steps=8, probes=1)] == [0, 0]


def test_an_outlier_gets_one_node_and_without_a_basis_its_copies_share_its_weight(monkeypatch):
    hessian = diagonal([*np.linspace(0, 1, 199), 1000.0])
    nodes, weights = quadrature(hessian, steps=40, probes=1)
    assert weights[nodes > 2] == pytest.approx([1 / 200])
    monkeypatch.setattr(spectrum, "BASIS_BYTES", 0)
    nodes, weights = quadrature(hessian, steps=40, probes=1)
    assert sum(nodes > 2) > 1
    assert weights[nodes > 2].sum() == pytest.approx(1 / 200)


@pytest.mark.slow
def test_each_probe_gives_the_moments_of_the_dense_hessian(small_cnn):
    result, H = small_cnn
    found = result.measure("spectrum", products=12, probes=2, seed=5)
    probes = [2.0 * generator(5, "spectrum", k).integers(0, 2, len(H), dtype=np.int8) - 1 for k in range(2)]
    nodes, weights = np.array(found["spectrum_nodes"]), np.array(found["spectrum_weights"])
    for power in range(9):
        exact = np.mean([v @ np.linalg.matrix_power(H, power) @ v for v in probes]) / len(H)
        assert weights @ nodes**power == pytest.approx(exact, rel=1e-4), power
    assert (found["spectrum_lambda_min"], found["spectrum_lambda_max"]) == (nodes.min(), nodes.max())


def test_the_density_is_a_mixture_of_gaussians():
    at = np.linspace(-2, 3, 11)
    found = density(at, np.array([-1.0, 2.0]), np.array([0.3, 0.7]), 0.4)
    assert found == pytest.approx(0.3 * norm.pdf(at, -1, 0.4) + 0.7 * norm.pdf(at, 2, 0.4))


@pytest.mark.thorough
def test_the_density_is_that_of_the_dense_hessians_eigenvalues(small_cnn):
    result, H = small_cnn
    exact = np.linalg.eigvalsh(H)
    found = result.measure("spectrum", products=40, probes=16)
    nodes, weights = np.array(found["spectrum_nodes"]), np.array(found["spectrum_weights"])
    span = exact[-1] - exact[0]
    assert found["spectrum_lambda_max"] == pytest.approx(exact[-1], rel=1e-4)
    assert found["spectrum_lambda_min"] == pytest.approx(exact[0], abs=1e-3 * span)
    assert wasserstein_distance(nodes, exact, weights) < 0.003 * span

    at = np.linspace(exact[0] - 0.1 * span, exact[-1] + 0.1 * span, 2000)
    ours = density(at, nodes, weights, span / 150)
    dense = density(at, exact, np.full(len(exact), 1 / len(exact)), span / 150)
    assert ours.sum() * (at[1] - at[0]) == pytest.approx(1)
    assert np.abs(ours - dense).sum() * (at[1] - at[0]) < 0.08


class Gated(nn.Module):
    """Hardsigmoid has no second derivative in PyTorch."""

    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Flatten(), nn.Linear(64, 4), nn.Hardsigmoid(), nn.Linear(4, 10))

    def forward(self, x):
        return self.layers(x)


@pytest.mark.slow
def test_finite_differences_are_taken_in_float64():
    result = trained(Gated, steps=5)
    wanted = result.measure("curvature", probes=0)["lambda_max"]
    assert result.measure("spectrum", products=16, probes=1)["spectrum_lambda_max"] == pytest.approx(wanted, rel=1e-5)


@pytest.mark.slow
def test_a_loss_near_zero_is_measured_in_float64():
    corners = [(torch.eye(4)[k % 3], k % 3) for k in range(8)]
    result = trained("linear", task=from_torch(corners, corners), batch_size="full", steps=20, lr=4.0)
    for leaf in result.params.values():
        leaf *= 8  # saturates the softmax
    assert result.measure("accuracy")["train_loss_mean_model"] < 1e-6
    wanted = np.linalg.eigvalsh(dense_hessian(result))[-1]
    assert result.measure("spectrum", products=16, probes=1)["spectrum_lambda_max"] == pytest.approx(wanted, rel=1e-4)


@pytest.mark.slow
def test_a_twin_has_its_own_spectrum(small, snapshot_of):
    snapshot = snapshot_of(small(steps=4, twins=["centralized"], learning_rate=0.5))
    metric = SpectralDensity(64, products=8, probes=1)
    found = metric(snapshot)
    alone = metric(replace(snapshot, params=snapshot.twins["centralized"], twins={}))
    assert found["centralized_spectrum_nodes"] == alone["spectrum_nodes"] != found["spectrum_nodes"]
