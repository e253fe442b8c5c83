"""The shortcuts in the step of a linear model give the numbers of plain PyTorch."""

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

import dsgd
from dsgd.ensemble.objective import Batch, network
from dsgd.ensemble.params import Params
from dsgd.ensemble.rng import stream_key
from dsgd.ensemble.threads import side_by_side
from dsgd.gossip import Local
from dsgd.training import replicas
from dsgd.training.simulation import Simulation

ROWS, B, FEATURES = 4, 6, 5


def simulation_of(**settings):
    run = dsgd.Run(**{"task": {"name": "least_squares", "dimension": 20, "zeta": 1}, "n": ROWS, **settings})
    return Simulation(run, Local(run.n), torch.device("cpu"))


@pytest.mark.parametrize(("criterion", "factor"), [("mean_squared_error", 1), ("half_squared_error", 0.5)])
@pytest.mark.parametrize(("outputs", "bias"), [(1, False), (1, True), (3, True)])
@pytest.mark.parametrize(("shared", "weighted", "threads"), [(False, False, 1), (True, True, 1), (False, True, 2)])
def test_least_squares_has_the_gradients_of_autograd(criterion, factor, outputs, bias, shared, weighted, threads):
    module = nn.Sequential(nn.Flatten(), nn.Linear(FEATURES, outputs, bias=bias)).double()
    model = network(module, criterion, targets="numbers")
    size = (B,) if shared else (ROWS, B)
    x, y = torch.randn(*size, 1, FEATURES).double(), torch.randn(*size, outputs).double()
    weights = torch.rand(ROWS, B).double() if weighted else None
    p = Params(torch.randn(ROWS, model.layout.d).double().requires_grad_(), model.layout)
    assert model.kernels.is_least_squares

    with side_by_side(threads):
        loss, grads = Batch(model, x, y, shared).loss_and_grad(p, weights)

    assert not loss.requires_grad
    assert not grads.matrix.requires_grad
    for row in range(ROWS):
        inputs, labels = (x, y) if shared else (x[row], y[row])
        predicted = torch.func.functional_call(module, model.layout.leaves(p.matrix[row]), inputs)
        losses = factor * nn.functional.mse_loss(predicted, labels, reduction="none").mean(dim=1)
        expected = losses @ weights[row] if weighted else losses.mean()
        (gradient,) = torch.autograd.grad(expected, p.matrix)
        torch.testing.assert_close(loss[row], expected, rtol=1e-13, atol=1e-14)
        torch.testing.assert_close(grads.matrix[row], gradient[row], rtol=1e-13, atol=1e-14)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_noise_that_is_drawn_ahead_is_that_of_each_steps_own_streams(dtype, monkeypatch):
    monkeypatch.setattr(replicas, "NOISE_AHEAD", 3 * ROWS * 20)
    simulation = simulation_of(gradient_noise=2, seed=7, steps=8, dtype=dtype)
    for step in (0, 1, 2, 3, 7, 8, 2):
        streams = [torch.Generator().manual_seed(stream_key(7, "gradient_noise", step, row)) for row in range(ROWS)]
        noise = torch.stack([torch.randn(20, generator=stream, dtype=getattr(torch, dtype)) for stream in streams])
        assert torch.equal(simulation.replicas.objective(step).noise, noise * (2 / 20**0.5))


def test_steps_on_whole_shards_are_those_of_a_plain_loop():
    simulation = simulation_of(lr=0.1, steps=5)
    shards, train = simulation.feed.sampler.shards, simulation.data.train
    world = simulation.start()
    w, mixing = world.ensemble.params.matrix, torch.from_numpy(simulation.mixing_matrix(0).sparse().toarray())
    for _ in range(5):
        w = w.detach().requires_grad_()
        errors = [train.x[shard] @ w[node] - train.y[shard, 0] for node, shard in enumerate(shards)]
        loss = sum(error.square().mean() / 2 for error in errors)
        w = mixing @ w - 0.1 * torch.autograd.grad(loss, w)[0]
        world = simulation.advance(world)
    assert simulation.feed.examples(0)[0] is simulation.feed.examples(100)[0]
    torch.testing.assert_close(world.ensemble.params.matrix, w, rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize(
    "settings",
    [{"batch_size": 10}, {"gradient": "m_sam"}, {"twins": ["rotated"]}, {"model": "mlp", "metrics": ["consensus"]}],
    ids=["smaller batches", "sub-batches", "twins", "hidden layers"],
)
def test_shards_are_shuffled_where_the_order_may_matter(settings):
    feed = simulation_of(**settings).feed
    assert not torch.equal(feed.examples(0)[0], feed.examples(1)[0])


@pytest.mark.parametrize(
    "labels", [torch.arange(24) % 3, torch.linspace(-1, 1, 72).view(24, 3)], ids=["classes", "numbers"]
)
def test_a_stack_of_a_layer_whose_bias_comes_first_trains_as_the_plain_loop(labels, tmp_path):
    layer = nn.Linear(FEATURES, 3)
    prune.remove(prune.identity(layer, "weight"), "weight")
    data = torch.randn(24, FEATURES), labels
    run = dsgd.Run(model=nn.Sequential(nn.Flatten(), layer), task=(data, data), n=2, steps=2, batch_size=4, lr=0.1)
    stacked = dsgd.sweep(run, lr=[0.1, 0.2], out=tmp_path).result(lr=0.1)
    torch.testing.assert_close(dict(stacked.params), dict(dsgd.train(run, plain=True).params))
