"""Runs that differ in learning rate or gradient noise train together, and have the numbers that they have alone."""

import random
from dataclasses import dataclass, field, replace
from itertools import product
from unittest.mock import patch

import networkx as nx
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.algorithms import Consensus
from dsgd.backends.local import LocalBackend
from dsgd.ensemble import rng
from dsgd.ensemble.kernels.shared_inputs import SharedInputs
from dsgd.gradients import Sam
from dsgd.settings.node_names import client_order
from dsgd.training import Sgd, stacking
from dsgd.training.hooks import initial_stability
from dsgd.training.stacking import missing_declarations, packs
from tests.helpers.mixed_stacks import CASES, Lookahead, Squashed, accepted, check_each_as_alone

CPU = LocalBackend("cpu")


def cases():
    """CI takes each case with one of its optimizers."""
    for name in CASES:
        chosen = random.Random(name).choice(accepted(name))
        for (place, optimizer), draw in product(enumerate(accepted(name)), range(3)):
            marks = pytest.mark.slow if (optimizer, draw) == (chosen, 0) else pytest.mark.thorough
            yield pytest.param(name, optimizer, draw, marks=marks, id=f"{name}-{place}-{draw}")


@pytest.mark.parametrize(("name", "optimizer", "draw"), [*cases()])
def test_each_run_of_a_mixed_stack_equals_that_run_alone(name, optimizer, draw):
    check_each_as_alone(name, optimizer, draw, "cpu")


@pytest.mark.parametrize(
    ("outputs", "bias", "labels", "loss"),
    [(1, True, "numbers", nn.MSELoss()), (1, False, "classes", nn.BCEWithLogitsLoss()), (2, True, "classes", None)],
    ids=["least squares", "one logit", "two classes"],
)
def test_a_linear_model_on_shared_inputs_takes_the_steps_of_plain_pytorch(outputs, bias, labels, loss):
    x = torch.randn(24, 5, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    y = x[:, :1] - x[:, 1:2] if labels == "numbers" else (x[:, 0] > 0).long()
    task = dsgd.data.from_torch(TensorDataset(x, y), TensorDataset(x, y), labels=labels)
    model = lambda: nn.Sequential(nn.Linear(5, outputs, bias=bias))  # noqa: E731
    run = dsgd.Run(task=task, model=model, n=3, batch_size=4, steps=5, dtype="float64", metrics=["consensus"])
    run = run.with_settings(loss=loss) if loss else run
    runs = [run.with_settings(lr=lr, seed=seed) for lr, seed in [(0.1, 0), (0.1, 1), (0.2, 0), (0.3, 0)]]
    with patch.object(SharedInputs, "loss_and_grad", autospec=True, side_effect=SharedInputs.loss_and_grad) as spy:
        stacked = CPU.train_pack(runs, [()] * 4)
    assert [call.args[2].shape for call in spy.call_args_list] == [(6, 4, 5)] * 5
    for run, result in zip(runs, stacked, strict=True):
        plain = CPU.train(replace(run, plain=True))
        torch.testing.assert_close(dict(result.params), dict(plain.params), rtol=1e-10, atol=1e-12)


def test_graphs_that_place_named_clients_differently_share_no_mini_batches():
    x = torch.randn(3, 8, 5, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    clients = {name: TensorDataset(own, own[:, :1]) for name, own in zip("cab", x, strict=True)}
    task = dsgd.data.per_replica(clients, clients["a"], labels="numbers")
    common = {"task": task, "model": "linear", "batch_size": 4, "steps": 3, "dtype": "float64"}
    runs = [dsgd.Run(topology=graph, **common) for graph in (nx.path_graph("abc"), "ring")]
    assert client_order(runs[0]) != client_order(runs[1])
    assert packs(runs) == [[0, 1]]
    for run, result in zip(runs, CPU.train_pack(runs, [(), ()]), strict=True):
        torch.testing.assert_close(dict(result.params), dict(CPU.train(run).params), rtol=1e-10, atol=1e-12)


def test_runs_with_one_seed_draw_and_check_once(small):
    runs = [small(seed=seed, lr=lr, gradient_noise=lr, steps=1) for seed in (0, 1) for lr in (0.1, 0.2, 0.3)]
    with (
        patch.object(rng, "normal_rows", wraps=rng.normal_rows) as draws,
        patch.object(initial_stability, "head_of", wraps=initial_stability.head_of) as checks,
    ):
        CPU.train_pack(runs, [()] * 6)
    assert [len(call.args[1]) for call in draws.call_args_list] == [8]
    assert checks.call_count == 2


@dataclass(frozen=True)
class Released:
    """An algorithm of 0.6.0, which needs a float."""

    rates: list = field(default_factory=list, repr=False)
    row_wise = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        self.rates.append(step.at.lr)
        state, g = step.estimate(state)
        return state.at(step.mix(state.params) - min(step.at.lr, 1) * g)


class OwnSam(Sam):
    pass


class OwnSgd(Sgd):
    pass


class OwnConsensus(Consensus):
    pass


@dataclass(frozen=True)
class Knowing(Lookahead):
    def within(self, training):
        return self


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": Released()},
        {"gradient": OwnSam()},
        {"optimizer": OwnSgd()},
        {"gradient": Knowing()},
        {"algorithm": "slowmo"},
        {"gossip": "adaptive"},
        {"gossip": {"name": "phases", "gossips": ["once", "adaptive"], "starts": [2]}},
        {"gradient": "gsam"},
        {"optimizer": "grouped"},
        {"optimizer": "projected_sgd"},
        {"optimizer": torch.optim.Adam},
    ],
    ids=repr,
)
def test_components_that_need_a_float_have_a_stack_for_each_rate(small, settings):
    assert packs([small(seed=seed, lr=lr, **settings) for seed in (0, 1) for lr in (0.1, 0.2)]) == [[0, 2], [1, 3]]


def test_a_released_algorithm_gets_a_float_beside_other_noise_levels(small):
    algorithm = Released()
    runs = [small(algorithm=algorithm, gradient_noise=noise, steps=2) for noise in (0.1, 0.2)]
    assert packs(runs) == [[0, 1]]
    algorithm.rates.clear()
    CPU.train_pack(runs, [(), ()])
    assert {(type(lr), lr) for lr in algorithm.rates} == {(float, 0.1)}


@pytest.mark.parametrize(
    ("settings", "grid", "missing"),
    [
        ({"algorithm": OwnConsensus()}, ("lr", "seed"), {"OwnConsensus": ["row_wise", "lr_by_row"]}),
        ({"algorithm": OwnConsensus()}, ("seed",), {"OwnConsensus": ["row_wise"]}),
        ({"gradient": OwnSam(), "optimizer": OwnSgd()}, ("lr",), {"OwnSam": ["lr_by_row"], "OwnSgd": ["lr_by_row"]}),
        ({"algorithm": Released()}, ("seed",), {}),
        ({"algorithm": Released(), "optimizer": "grouped"}, ("lr",), {}),
        ({"algorithm": OwnConsensus(), "plain": True}, ("lr", "seed"), {}),
        ({"algorithm": OwnConsensus(), "model": {"name": "mlp", "widths": [2000]}, "n": 32}, ("lr", "seed"), {}),
        ({"optimizer": Squashed()}, ("lr", "seed"), {}),
    ],
    ids=["both", "seeds", "two classes", "one rate", "built-in obstacle", "plain", "large", "declared"],
)
def test_only_declarations_that_would_help_are_named(small, settings, grid, missing):
    values = {"lr": (0.1, 0.2), "seed": (0, 1)}
    runs = [small(**settings, **dict(zip(grid, point, strict=True))) for point in product(*map(values.get, grid))]
    sentences = missing_declarations(runs, on_gpu=False)
    assert len(sentences) == len(missing)
    for sentence, (kind, names) in zip(sentences, missing.items(), strict=True):
        assert sentence.startswith(f"{kind} ")
        assert [name for name in stacking.DECLARATIONS if f"`{name} = True`" in sentence] == names


class Frozen(dsgd.Run):
    def when(self, step):
        return replace(super().when(step), lr=0.0)


def test_a_subclass_of_run_keeps_its_own_rates():
    runs = [Frozen(model="linear", n=3, steps=2, lr=lr, metrics=["consensus"]) for lr in (0.1, 0.2)]
    for result in CPU.train_pack(runs, [(), ()]):
        assert result.history[-1]["consensus_distance"] < 1e-6


def test_costly_evaluations_leave_several_stacks_for_the_workers():
    runs = [dsgd.Run(model="linear", n=8, batch_size=4, lr=0.01 * k) for k in range(1, 13)]
    assert len(packs(runs)) == 1
    assert len(packs([run.with_settings(measure_every=1) for run in runs])) > 1


def test_a_large_grid_is_divided_equally_and_by_seed(small, monkeypatch):
    monkeypatch.setattr(stacking, "MOST_ROWS", 20)
    monkeypatch.setattr(stacking, "TINY_NUMBERS", 0)
    runs = [small(lr=lr, seed=seed) for lr in (0.1, 0.2, 0.3, 0.4) for seed in range(3)]
    assert packs(runs) == [[0, 3, 6, 9], [1, 4, 7, 10], [2, 5, 8, 11]]


@dataclass
class Point:
    learning_rate: int
    seed: int
    gradient_noise = 0.0


@settings(max_examples=200)
@given(
    st.lists(st.builds(Point, st.integers(0, 3), st.integers(0, 4)), min_size=1, max_size=40),
    st.integers(2, 9),
    st.integers(0, 12),
    st.randoms(use_true_random=False),
)
def test_any_unfinished_stacks_form_again(points, most, enough, chance):
    stacks = sorted(stacking._split(dict(enumerate(points)), most, enough))
    assert sorted(place for stack in stacks for place in stack) == [*range(len(points))]
    left = [stack for stack in stacks if chance.random() < 0.6]
    places = sorted(place for stack in left for place in stack)
    assert sorted(stacking._split({place: points[place] for place in places}, most, enough)) == left


@pytest.mark.parametrize("loss", [torch.nn.BCELoss(), torch.nn.functional.binary_cross_entropy])
def test_a_loss_of_probabilities_lets_one_rate_diverge(loss, tmp_path, recwarn):
    x = torch.randn(40, 3, generator=torch.Generator().manual_seed(0))
    run = dsgd.Run(
        task=(x, (x[:, 0] > 0).long()),
        model=lambda: torch.nn.Sequential(torch.nn.Linear(3, 1), torch.nn.Sigmoid()),
        loss=loss,
        optimizer={"name": "sgd", "weight_decay": 1.0},
        n=2,
        batch_size=4,
        steps=8,
    )
    results = dsgd.sweep(run, lr=[0.1, 1e20], out=tmp_path, accepts_divergence=True)
    assert ["diverged" in rows[-1] for rows in results.values()] == [False, True]
    assert not [warning for warning in recwarn if "trains apart" in str(warning.message)]


def test_a_module_too_large_for_a_stack_is_not_tried(small):
    class Large(torch.nn.Linear):
        def __init__(self):
            super().__init__(1024, 1024)

        def forward(self, x):
            raise AssertionError("a pass")

    assert packs([small(model=Large, n=2, seed=seed) for seed in (0, 1)]) == [[0], [1]]
