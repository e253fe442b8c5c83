"""The metric `explained`, judged by loops in plain PyTorch and by Gaussian draws."""

from copy import deepcopy
from dataclasses import replace
from statistics import fmean

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.checkpoint import checkpoint

from dsgd.data import Digits, Dirichlet, Shards
from dsgd.metrics import Equivalence, Explained, gradients_needed
from dsgd.metrics.numerics.equivalence.explained_share import Rounding, Terms, columns_of
from dsgd.metrics.numerics.kinks import noting_kinks
from dsgd.metrics.numerics.spread import Spread
from dsgd.metrics.numerics.training_loss import TrainingLoss
from dsgd.models import Mlp
from dsgd.training import Task


def cnn(dropout=0.0):
    torch.manual_seed(0)
    image = nn.Flatten(), nn.Unflatten(1, (1, 8, 8))
    body = nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2), nn.GELU(), nn.AvgPool2d(2), nn.Flatten(), nn.Dropout(dropout)
    return nn.Sequential(*image, *body, nn.Linear(18, 10)).double()


def transformer(dropout=0.0):
    torch.manual_seed(0)
    layer = nn.TransformerEncoderLayer(8, 2, 8, dropout, "gelu", batch_first=True)
    return nn.Sequential(nn.Flatten(), nn.Unflatten(1, (8, 8)), layer, nn.Flatten(), nn.Linear(64, 10)).double()


def plainly(module, row, x, y):
    """The loss and the gradient of a PyTorch loop in training mode."""
    module = deepcopy(module).train()
    vector_to_parameters(row, module.parameters())
    loss = functional.cross_entropy(module(x), y)
    return torch.cat([loss.detach()[None], parameters_to_vector(torch.autograd.grad(loss, [*module.parameters()]))])


def by_hand(module, snapshot, sets):
    """The columns by the definitions, for three replicas: G_A by Gauss-Hermite quadrature in their plane."""
    rows = snapshot.params.matrix
    mean = rows.mean(dim=0)

    def at(row):
        return sum(plainly(module, row, x, y) for x, y in sets) / len(sets)

    _, lengths, axes = torch.linalg.svd((rows - mean) / len(rows) ** 0.5, full_matrices=False)
    nodes, weights = np.polynomial.hermite_e.hermegauss(3)
    rule = [(float(z), float(weight)) for z, weight in zip(nodes, weights / weights.sum(), strict=True)]
    g = at(mean)
    g_a = sum(u * v * at(mean + a * lengths[0] * axes[0] + b * lengths[1] * axes[1]) for a, u in rule for b, v in rule)
    g_d = sum(plainly(module, row, *sets[j % len(sets)]) for j, row in enumerate(rows)) / len(rows)
    drift, residual, correction = (float(one[1:].norm()) for one in (g_d - g, g_d - g_a, g_a - g))
    return {"drift": drift, "residual": residual, "correction": correction, "regulariser": float((g_a - g)[0])}


def measured(snapshot, **parameters):
    return {name.removeprefix("explained_"): value for name, value in Explained(**parameters)(snapshot).items()}


def narrowed(snapshot, scale):
    matrix = snapshot.params.matrix
    return replace(snapshot, params=snapshot.params.like(matrix.mean(dim=0).lerp(matrix, scale)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "partition", "plain"), [(cnn, None, True), (cnn, Dirichlet(), False), (transformer, None, False)]
)
def test_the_columns_are_those_of_plain_pytorch_in_training_mode(small, snapshot_of, make, partition, plain):
    task = Task(Digits(train_size=64), partition) if partition else Task(Digits(train_size=64))
    snapshot = narrowed(snapshot_of(small(n=3, graph="path", model=make(), task=task, steps=3, plain=plain)), 0.02)
    shards = snapshot.shards or [slice(None)]
    expected = by_hand(make(), snapshot, [(snapshot.train.x[own], snapshot.train.y[own]) for own in shards])
    found = measured(snapshot, examples=64)
    assert found["drift"] == pytest.approx(expected["drift"], rel=1e-7)
    # The two rules differ in the fourth order, and the residual is of the third.
    assert {name: found[name] for name in expected} == pytest.approx(expected, rel=0.02)
    assert found["share"] == pytest.approx(1 - expected["residual"] / expected["drift"], abs=1e-3)
    assert found["ratio"] == pytest.approx(expected["residual"] / expected["correction"], rel=0.02)
    assert (found["share_lo"], found["kinks"], found["own_shards"]) == (None, "", float(bool(partition)))
    assert found["gradients"] == 1 + 4 + 3 + 8 + 16 + bool(partition)
    assert found["statistics"].startswith("batch statistics of") == (make is cnn)


@pytest.mark.slow
def test_dropout_keeps_its_masks_so_that_the_theorem_holds(small, snapshot_of):
    snapshot = snapshot_of(small(model=cnn(dropout=0.5), steps=3))
    statistics = snapshot.statistics.clone()
    far, near = (measured(narrowed(snapshot, scale), examples=16) for scale in (0.01, 0.001))
    assert (far["drift"] / near["drift"], far["ratio"] / near["ratio"]) == pytest.approx((100, 10), rel=0.05)
    assert far["statistics"] == "batch statistics of 16 examples at a time; one fixed dropout mask an example"
    assert torch.equal(snapshot.statistics, statistics)
    without = by_hand(cnn(), narrowed(snapshot, 0.01), [(snapshot.train.x[:16], snapshot.train.y[:16])])
    assert far["drift"] != pytest.approx(without["drift"], rel=0.05)


@pytest.mark.slow
def test_the_orders_say_that_they_use_running_statistics_and_do(small, snapshot_of):
    snapshot = snapshot_of(small(model=cnn(), steps=3))
    module, metric = cnn().eval(), Equivalence(probe_size=16)
    means = snapshot.network.statistics_layout.leaves(snapshot.statistics.mean(dim=0))
    module.load_state_dict(means, strict=False)
    vector_to_parameters(snapshot.params.matrix.mean(dim=0), module.parameters())
    functional.cross_entropy(module(snapshot.train.x[:16]), snapshot.train.y[:16]).backward()
    torch.testing.assert_close(metric.instrument(snapshot).g, parameters_to_vector(p.grad for p in module.parameters()))
    assert metric.statistics(snapshot) == "the replicas' mean running statistics, as in an evaluation"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "kinks"),
    [
        (lambda h: functional.max_pool2d(h.relu_()[None], 2), ["relu", "max_pool2d"]),
        (lambda h: functional.normalize(functional.gelu(h)).softmax(dim=1).norm(), []),
        (lambda h: h.clamp(min=0).pow(2.5), ["clamp"]),
        (lambda h: torch.where(h > 0, h, h.square()), ["gt"]),
        (lambda h: functional.l1_loss(h, torch.zeros(4, 4)), ["abs"]),
        (lambda h: h * torch.linspace(-1, 1, 4).relu(), []),
        (lambda h: checkpoint(lambda v: (2 * v).relu(), h, use_reentrant=True), ["relu"]),
    ],
)
def test_only_kinks_in_the_parameters_count(function, kinks):
    weights = torch.linspace(-1, 1, 16).view(4, 4).requires_grad_()
    with noting_kinks() as found:
        function(weights * 1).sum().backward()
    assert found == kinks


@pytest.fixture
def kinked(small, snapshot_of):
    return snapshot_of(small(n=8, model=Mlp((8,), "relu")))


@pytest.mark.slow
def test_with_kinks_the_draws_estimate_the_mean_over_the_gaussian(kinked):
    rows, loss = kinked.params.matrix, TrainingLoss(kinked, [kinked.train], torch.float64)
    mean, stream = rows.mean(dim=0), torch.Generator().manual_seed(0)
    offsets = torch.randn(4000, 8, generator=stream, dtype=torch.float64) @ (rows - mean) / 8**0.5
    (at_mean, g), g_d = loss.at(mean[None]), loss.at(rows)[1].mean(dim=0)
    losses, gradients = loss.at(torch.cat([mean + offsets, mean - offsets]))
    share = 1 - float((g_d - gradients.mean(dim=0)).norm() / (g_d - g).norm())
    found = [measured(replace(kinked, seed=seed)) for seed in range(20)]
    assert fmean(one["share"] for one in found) == pytest.approx(share, abs=0.03)
    assert fmean(one["regulariser"] for one in found) == pytest.approx(float(losses.mean() - at_mean), rel=0.05)
    assert fmean(one["share_lo"] <= share <= one["share_hi"] for one in found) >= 0.85
    assert fmean(one["share_hi"] - one["share_lo"] for one in found) < 0.5
    assert (found[0]["kinks"], found[0]["gradients"]) == ("relu", gradients_needed(8, False, Explained()))
    many = measured(kinked, draws=100)
    assert many["share"] == pytest.approx(share, abs=0.03)


def test_a_drift_near_the_rounding_of_float32_is_taken_in_float64(small, snapshot_of):
    snapshot = snapshot_of(small(dtype="float32"))
    near = narrowed(snapshot, 0.003)
    found, exact = measured(near, smooth=False), measured(near)
    assert found["drift"] == pytest.approx(exact["drift"], rel=1e-9)
    assert found["gradients"] == gradients_needed(4, False, Explained()) + 1 + 4 + 4
    assert measured(narrowed(snapshot, 0.0)) == {}


def test_a_quadratic_loss_has_no_share(small, snapshot_of):
    found = measured(snapshot_of(small(task="regression", model="linear")))
    assert (found["share"], found["ratio"], found["regulariser"] > 0) == (None, None, True)
    assert found["unresolved"] == "zero"


@pytest.mark.slow
def test_each_draw_takes_other_examples_of_large_shards(small, snapshot_of, monkeypatch):
    snapshot = snapshot_of(small(task=Task(Digits(train_size=800), Shards())))
    at, samples = TrainingLoss.at, set()

    def noting(self, *arguments):
        samples.update((len(one.y), one.x.numpy().tobytes()) for one in self.sets)
        return at(self, *arguments)

    monkeypatch.setattr(TrainingLoss, "at", noting)
    assert measured(snapshot, examples=96)["gradients"] == gradients_needed(4, True, Explained(96), [200] * 4)
    assert [size for size, _ in samples] == [12] * 8 * 4  # eight draws from each shard
    assert measured(snapshot, own_shards=False)["own_shards"] == 0


@pytest.mark.thorough
def test_samples_of_own_data_add_no_term_of_first_order(small, snapshot_of):
    snapshot = snapshot_of(small(task=Task(Digits(train_size=800), Shards())))
    whole = measured(snapshot)
    found = [measured(replace(snapshot, seed=seed), examples=96) for seed in range(12)]
    sampled = replace(snapshot, shards=tuple(shard[:12] for shard in snapshot.shards))
    assert measured(sampled)["drift"] ** 2 > 6 * whole["drift"] ** 2  # the square of one sample of that size
    assert 0 < fmean(one["drift"] ** 2 for one in found) < 2 * whole["drift"] ** 2
    assert fmean(one["regulariser"] for one in found) == pytest.approx(whole["regulariser"], rel=0.15)


@pytest.mark.thorough
def test_the_interval_covers_the_share_of_the_whole_shards(small, snapshot_of):
    snapshot = snapshot_of(small(n=8, steps=100, task=Task(Digits(), Dirichlet())))
    share = measured(snapshot, draws=64, smooth=False)["share"]
    found = [measured(replace(snapshot, seed=seed), examples=128) for seed in range(30)]
    assert fmean(one["share"] for one in found) == pytest.approx(share, abs=0.02)
    assert fmean(one["share_lo"] <= share <= one["share_hi"] for one in found) >= 0.85


def test_a_drift_that_may_be_noise_has_no_share():
    noise = torch.randn(2, 8, 500, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    lost = columns_of(Terms(noise[0] + 0.03, noise[1], 0.0, Rounding(0.0, 1.0), noise[1]))
    assert (lost["share"], lost["cosine"], lost["unresolved"], lost["drift_lo"]) == (None, None, "sampling", 0)
    opposed = columns_of(Terms(noise[0] - noise[0].mean(dim=0), noise[1], 0.0, Rounding(0.0, 1.0)))
    assert (opposed["share"], opposed["unresolved"]) == (None, "sampling")
    found = columns_of(Terms(noise[0] + 2, noise[1] + 1, 0.0, Rounding(0.0, 1.0)))
    assert 0.4 < found["share_lo"] < 0.5 < found["share_hi"] < 0.6


@pytest.mark.slow
def test_many_replicas_are_sampled_at_a_bounded_cost(small, snapshot_of):
    snapshot = snapshot_of(small(n=160, steps=5, batch_size=1, task=Task(Digits(train_size=320))))
    found = measured(snapshot, examples=32)
    assert found["gradients"] == gradients_needed(160, True, Explained()) == 1 + 4 + 160 + 256
    assert found["share_lo"] <= measured(snapshot, examples=32, draws=40)["share"] <= found["share_hi"] + 0.02


@pytest.mark.slow
def test_a_large_model_passes_one_point_and_few_examples_at_a_time(small, snapshot_of, monkeypatch):
    snapshot = snapshot_of(small(n=3, graph="path", steps=3))
    cheap, orders = measured(snapshot), Equivalence(64).instrument(snapshot)
    for name in ("numerics.training_loss.NUMBERS", "equivalence.NUMBERS", "numerics.spread.NUMBERS"):
        monkeypatch.setattr(f"dsgd.metrics.{name}_AT_ONCE", 600)
    monkeypatch.setattr("dsgd.metrics.numerics.probe_loss.EXAMPLES_AT_ONCE", 24)
    kernels, passes = type(snapshot.network.kernels), set()
    original = kernels.loss_and_grad

    def counted(self, p, x, *others):
        passes.add((p.rows, len(x) <= 24))
        return original(self, p, x, *others)

    monkeypatch.setattr(kernels, "loss_and_grad", counted)
    assert measured(snapshot) == pytest.approx(cheap)
    bounded = Equivalence(64).instrument(snapshot)
    found = bounded.g_d(0.5), bounded.loss_gap(0.5), bounded.trace_xi
    assert passes == {(1, True)}
    torch.testing.assert_close(found, (orders.g_d(0.5), orders.loss_gap(0.5), orders.trace_xi))


def test_points_have_the_precision_of_float64():
    matrix = 1 + 1e-6 * torch.randn(3, 5, generator=torch.Generator().manual_seed(0))
    ((_, points),) = Spread(matrix).points(torch.eye(3), 3, torch.float64)
    torch.testing.assert_close(points, matrix.double(), rtol=1e-15, atol=0)
