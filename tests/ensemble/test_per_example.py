"""Every way to clip per-example gradients gives the sum of a PyTorch loop, and that of Opacus."""

import math
from copy import deepcopy
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import dsgd
from dsgd.ensemble import per_example
from dsgd.ensemble.kernels import criteria
from dsgd.ensemble.kernels.arithmetic import Arithmetic
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Batch, network
from dsgd.ensemble.params import Params
from dsgd.ensemble.per_example import clipped_sum
from dsgd.ensemble.threads import side_by_side
from dsgd.gossip import Local
from dsgd.models import Cnn, Gpt, Mlp
from dsgd.training.simulation import Simulation

SHAPE, CLASSES, SIZES = (1, 4, 4), 4, [5, 0, 2]
ROWS = [(0, 0), (0, 1), (0, 2)]


@pytest.fixture(autouse=True)
def _seeded():
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        yield


@pytest.fixture
def ways(monkeypatch):
    """The names of the ways that have returned a sum."""
    names = []

    def noting(way):
        def noted(*arguments):
            found = way(*arguments)
            names.append(way.__name__)
            return found

        return noted

    for name in ("by_loop", "by_vmap", "by_layers"):
        monkeypatch.setattr(per_example, name, noting(getattr(per_example, name)))
    return names


class Apply(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


def around(*layers):
    return nn.Sequential(nn.Flatten(), nn.Linear(16, 16), *layers, nn.Linear(16, CLASSES, bias=False))


def tied_and_frozen():
    module = around(nn.Tanh(), nn.Linear(16, 16))
    module[3].weight = module[1].weight
    module[1].bias.requires_grad_(False)
    return module


def mixing_loss(outputs, y):
    return criteria.cross_entropy(outputs + outputs.mean(dim=-2, keepdim=True), y) * (1 + y) / (1 + y).sum()


def branching_loss(outputs, y):
    return criteria.cross_entropy(outputs, y) * (2 if y.sum() > 1 else 1)


def trained(module):
    return [leaf for leaf in module.parameters() if leaf.requires_grad]


def setting(module, loss="cross_entropy", checked=False):
    x, y = torch.randn(3, 6, *SHAPE), torch.randint(CLASSES, (3, 6))
    found, row = network(module, loss, x[0] if checked else None), parameters_to_vector(trained(module)).detach()
    return Batch(found, x, y), Params(row + 0.1 * torch.randn(3, len(row)), found.layout)


def assert_as_torch(batch, p, max_norm, loss=cross_entropy):
    module, losses, total = deepcopy(batch.network.module), torch.zeros(3), torch.zeros_like(p.matrix)
    for i, size in enumerate(SIZES):
        vector_to_parameters(p.matrix[i].clone(), trained(module))
        x, y = (batch.x, batch.y) if batch.shared else (batch.x[i], batch.y[i])
        for k in range(size):
            value = loss(module(x[k, None]), y[k, None]).sum()
            gradient = parameters_to_vector(torch.autograd.grad(value, trained(module)))
            total[i] += gradient * min(1, max_norm / (gradient.norm().item() + 1e-6))
            losses[i] += value.item()
    found, gradients = clipped_sum(batch, p, max_norm, SIZES)
    torch.testing.assert_close((found, gradients.matrix), (losses, total))


CASES = {
    "mlp": (lambda: Mlp((32,)).build(SHAPE, CLASSES), None, "by_layers"),
    "cnn": (lambda: Cnn((3,)).build(SHAPE, CLASSES), None, "by_vmap"),
    "relu in place": (lambda: around(nn.ReLU(inplace=True)), None, "by_layers"),
    "tied and frozen": (tied_and_frozen, None, "by_vmap"),
    "mixing module": (lambda: around(Apply(lambda x: x * x.mean(dim=0))), None, "by_vmap"),
    "branching module": (lambda: around(Apply(lambda x: x if x.sum() > 0 else -x)), None, "by_loop"),
    "mixing loss": (around, mixing_loss, "by_layers"),
    "branching loss": (around, branching_loss, "by_loop"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_the_sum_is_that_of_a_pytorch_loop(case, ways):
    build, loss, way = CASES[case]
    batch, p = setting(build(), loss or "cross_entropy", checked=case in ("tied and frozen", "branching module"))
    assert_as_torch(batch, p, 2.0, loss or cross_entropy)
    assert ways[-1] == way


@pytest.mark.parametrize("case", ["mlp", "cnn"])
def test_micro_batches_of_shared_examples_without_a_bound(case, ways):
    batch, p = setting(CASES[case][0]())
    assert_as_torch(Batch(batch.network.by(Arithmetic(micro_batch_size=4)), batch.x[0], batch.y[0], True), p, math.inf)
    assert ways == [CASES[case][2]]


def test_a_module_that_differs_under_vmap_takes_the_loop(ways):
    module = around(Apply(lambda x: x if isinstance(module[1].weight, nn.Parameter) else x.detach()))
    batch, p = setting(module, checked=True)
    assert_as_torch(replace(batch, network=replace(batch.network, way="in_turn", random=False)), p, 1.0)
    assert ways == ["by_vmap", "by_loop", "by_loop"]


def test_a_large_module_takes_the_loop(ways, monkeypatch):
    batch, p = setting(CASES["cnn"][0]())
    monkeypatch.setattr(per_example, "NUMBERS_AT_ONCE", p.layout.d)
    assert_as_torch(batch, p, 1.0)
    assert ways == ["by_loop"]


def test_the_norm_of_a_long_gradient_is_accurate():
    assert per_example._squared_norms([torch.full((1, 2**22), 0.1)]).item() == pytest.approx(2**22 / 100, rel=1e-6)


@pytest.mark.parametrize("case", ["mlp", "cnn", "dropout"])
def test_a_rows_bits_depend_on_neither_padding_nor_other_rows(case):
    batch, p = setting(around(nn.Dropout()), checked=True) if case == "dropout" else setting(CASES[case][0]())
    with side_by_side(2):
        losses, total = clipped_sum(batch.in_step(Pass(ROWS, 3, p.matrix)), p, 1.0, [3, 5, 2])
    x, last = batch.x[2:].clone(), p.like(p.matrix[2:].clone())
    x[:, 2:] *= 1e30
    with side_by_side(1):
        alone = clipped_sum(
            Batch(batch.network, x, batch.y[2:]).in_step(Pass(ROWS[2:], 3, last.matrix)), last, 1.0, [2]
        )
    assert alone[0].equal(losses[2:])
    assert alone[1].matrix.equal(total.matrix[2:])
    assert not clipped_sum(batch.part(0, 0), p, 1.0, [0, 0, 0])[1].matrix.any()


@pytest.mark.slow
@pytest.mark.parametrize(("way", "precision"), [("in_turn", "full"), ("plain", "full"), ("in_turn", "bf16")])
def test_under_dropout_each_example_has_its_own_mask_and_adds_the_bound(way, precision):
    batch, p = setting(around(nn.Dropout()), checked=True)
    found = replace(batch.network, way=way).by(Arithmetic(precision))
    twice = Batch(found, batch.x[:, [0, 0]], batch.y[:, [0, 0]]).in_step(Pass(ROWS, 0, p.matrix))
    one, two = (clipped_sum(twice, p, 0.1, [size] * 3)[1].matrix for size in (1, 2))
    second = twice.part(1, 2).loss_and_grad(p)[1].matrix
    torch.testing.assert_close(two - one, 0.1 * second / second.norm(dim=1, keepdim=True))
    assert not torch.allclose(two, 2 * one, atol=1e-3)


def test_a_text_has_its_own_mean_over_tokens(ways):
    module = Gpt(width=4, depth=1, heads=1).build((6,), CLASSES)
    found = replace(network(module, "cross_entropy", targets="positions"), by_token=True)
    x, y = torch.randint(CLASSES, (2, 3, 6, 6))
    y[:, torch.ones(6, 6).triu(1).bool()] = criteria.IGNORED
    p = Params(torch.randn(3, found.layout.d) / 2, found.layout)
    assert_as_torch(Batch(found, x.float(), y), p, 1.0, lambda outputs, y: cross_entropy(outputs[0], y[0]))
    assert ways == ["by_vmap"]


def private(module, max_norm, batch_size, lr=0.0):
    """Return Opacus's module and optimizer, without noise."""
    opacus = pytest.importorskip("opacus")
    sgd = torch.optim.SGD(module.parameters(), lr)
    settings = {"noise_multiplier": 0.0, "max_grad_norm": max_norm, "expected_batch_size": batch_size}
    return opacus.GradSampleModule(module), opacus.optimizers.DPOptimizer(sgd, **settings)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Full backward hook")
@pytest.mark.parametrize("model", [Mlp((200,)), Cnn()], ids=["mlp", "cnn"])
def test_clipped_gradients_equal_those_of_opacus(model):
    module = model.build((1, 28, 28), 10)
    x, y = torch.randn(1, 40, 1, 28, 28), torch.randint(10, (1, 40))
    found = network(deepcopy(module), "cross_entropy")
    p = Params(parameters_to_vector(module.parameters()).detach()[None], found.layout)
    wrapped, optimizer = private(module, 1.0, 32)
    cross_entropy(wrapped(x[0, :32]), y[0, :32]).backward()
    optimizer.step()
    wanted = parameters_to_vector(leaf.summed_grad for leaf in module.parameters())
    for _, total in (clipped_sum(Batch(found, x, y), p, 1.0, [32]), per_example.by_loop(found, p, x, y, 1.0, [32])):
        torch.testing.assert_close(total.matrix[0], wanted, rtol=0, atol=1e-6)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Full backward hook")
@pytest.mark.parametrize("model", ["mlp", "cnn"])
def test_five_steps_on_poisson_batches_equal_those_of_opacus(model):
    pytest.importorskip("opacus")
    gradient = {"name": "dp_sgd", "max_grad_norm": 1.0, "noise_multiplier": 0.0}
    result = dsgd.train(model=model, gradient=gradient, n=1, steps=5, batch_size=16, learning_rate=0.5, metrics=())
    simulation = Simulation(result.run, Local(1), torch.device("cpu"))
    module, start = deepcopy(simulation.network.module), simulation.start().ensemble.params.matrix[0]
    vector_to_parameters(start.clone(), module.parameters())
    wrapped, optimizer = private(module, 1.0, 16, lr=0.5)
    for step in range(5):
        batch = simulation.feed.batch(step)  # a single replica has no padding
        optimizer.zero_grad()
        cross_entropy(wrapped(batch.x[0]), batch.y[0]).backward()
        optimizer.step()
    assert start.dtype == torch.float32
    found = {name: leaf[0] for name, leaf in result.params.items()}
    torch.testing.assert_close(found, dict(module.named_parameters()), rtol=0, atol=1e-6)
