"""The convex tasks have the properties that their parameters state, and bring the settings that they need."""

import json
import pickle
from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch
from torch import nn

import dsgd
from dsgd.errors import UserError
from dsgd.models import Linear, Mlp
from dsgd.result_columns import OPTIMUM_COLUMNS
from dsgd.training.stacking import packs

REPLICAS, MEAN, GAP = OPTIMUM_COLUMNS
ZEROS = Linear(bias=False, init="zeros", outputs=1)


def quadratics(run):
    """The nodes' Hessians (n, d, d) and their gradients at 0 (n, d)."""
    train = run.task.data.load().train.in_float64()
    x = train.x.reshape(run.n, -1, train.x.shape[1])
    y = train.y.reshape(run.n, -1, 1)
    return x.swapaxes(1, 2) @ x / x.shape[1], -(x * y).mean(axis=1)


@pytest.mark.parametrize("hessians", ["random", "scaled"])
@pytest.mark.parametrize(("n", "zeta"), [(2, 0.3), (25, 1), (7, 0)])
def test_zeta_is_the_norm_of_the_gradients_that_a_run_takes_at_the_optimum(n, zeta, hessians):
    task = {"name": "least_squares", "zeta": zeta, "hessians": hessians, "smoothness": 3, "distance": 2}
    run = dsgd.Run(task=task, n=n, seed=n, steps=1, lr=1, algorithm="consensus")
    h, at_zero = quadratics(run)
    optimum = -np.linalg.solve(h.sum(0), at_zero.sum(0))
    assert np.linalg.norm(optimum) == pytest.approx(2, rel=1e-13)
    assert np.linalg.eigvalsh(h).max() == pytest.approx(3, rel=1e-13)

    model = nn.Linear(10, 1, bias=False).double()
    model.weight.data = torch.tensor(optimum[None])
    result = dsgd.train(run.with_settings(model=model))
    gradients = optimum - result.params["weight"][:, 0].numpy()
    assert (gradients**2).sum(1).mean() ** 0.5 == pytest.approx(zeta, abs=1e-13)
    assert result.history[0][REPLICAS] < 1e-28


def test_the_hessians_have_their_spectra():
    random, _ = quadratics(dsgd.Run(task={"name": "least_squares", "condition": 9, "dimension": 3}, n=2))
    assert np.linalg.eigvalsh(random) == pytest.approx(np.array([[1, 4, 9]] * 2) / 9)
    assert abs(random[0] - random[1]).max() > 0.01
    scaled, _ = quadratics(dsgd.Run(task={"name": "least_squares", "hessians": "scaled", "dimension": 2}, n=4))
    assert scaled == pytest.approx(np.multiply.outer([1, 4, 9, 16], np.eye(2)) / 16)


def test_synthetic_examples_have_their_variances_and_noise():
    task = {"name": "synthetic", "dimension": 4, "scale": 2, "condition": 16, "noise": 0.25}
    train = dsgd.Run(task=task).task.data.load().train
    hidden, squares, *_ = np.linalg.lstsq(train.x, train.y[:, 0])
    assert train.x.var(0) == pytest.approx(4 / np.arange(1, 5) ** 2, rel=0.04)
    assert squares[0] / len(train) == pytest.approx(0.25**2, rel=0.04)
    assert 0 < hidden.min() < hidden.max() < 1
    classes = dsgd.Run(task=task | {"labels": "classes"}).task.data.load().train.y
    assert (classes != (train.x @ hidden > 0)).mean() == pytest.approx(0.25, abs=0.01)


@pytest.mark.parametrize("name", ["least_squares", "synthetic"])
def test_the_draw_follows_the_seed_unless_it_is_given(name):
    def digest(run):
        return run.task.data.load().sha256

    run = dsgd.Run(task=name, seed=1)
    fixed = run.with_settings(**{"task.split": 1})
    assert digest(run) == digest(fixed) == digest(fixed.with_settings(seed=2))
    assert digest(run) == digest(pickle.loads(pickle.dumps(run))) == digest(dsgd.load_config(run.describe()))
    assert digest(run) != digest(replace(run, seed=2)) == digest(dsgd.Run(task=name, seed=2))


def test_a_wrapped_task_follows_the_run_too():
    run = dsgd.Run(task={"name": "input_noise", "source": "least_squares"}, n=3)
    assert [len(one.task.data.load().train) for one in (run, run.with_settings(n=5))] == [30, 50]
    for wrapped in (run, dsgd.Run(task="least_squares").with_settings(task="input_noise")):
        assert (wrapped.model, wrapped.batch_size, wrapped.dtype) == (ZEROS, "full", "float64")


def test_a_custom_task_that_uses_these_names_gets_no_defaults(own_parts):
    @dataclass(frozen=True)
    class Own:
        source: str = ""

        def load(self):
            return dsgd.data.Digits().load()

    dsgd.register("task", "least_squares")(Own)
    for task in ("least_squares", {"name": "least_squares", "source": "synthetic"}, Own("synthetic")):
        assert dsgd.Run(task=task).model == Mlp()


@dataclass(frozen=True)
class Unbiased(Linear):
    bias: bool = False
    init: str = "zeros"
    outputs: int = 1


def test_a_subclass_of_linear_changes_the_defaults():
    layer = Unbiased().build((3,), 2)[1]
    assert layer.bias is None
    assert layer.weight.tolist() == [[0, 0, 0]]


def test_the_defaults_follow_the_task_and_yield_to_the_user():
    run = dsgd.Run(lr=0.3).with_settings(task="least_squares")
    assert (run.model, run.batch_size, run.dtype) == (ZEROS, "full", "float64")
    assert str(run) == "Run(task='least_squares', lr=0.3)"
    assert run.with_settings(n=16).with_settings(task="digits") == dsgd.Run(lr=0.3)
    chosen = dsgd.Run(model="mlp", batch_size=32, dtype="float32").with_settings(task="least_squares")
    assert (chosen.model, chosen.batch_size, chosen.dtype) == (Mlp(), 32, "float32")
    assert "dtype='float32'" in str(chosen)
    by_flags = dsgd.load_config(None, ["task=synthetic", "model.bias=true"])
    assert by_flags == dsgd.Run(task="synthetic", model={"bias": True})
    assert by_flags == dsgd.Run(task="synthetic").with_settings(**{"model.bias": True})
    assert by_flags.model == replace(ZEROS, bias=True)
    assert dsgd.Run(task="synthetic", metrics=[len]).with_settings(epochs=1).metrics[:-1] == run.metrics


@pytest.mark.parametrize(
    ("key", "settings"),
    [
        ("task.partition", {"task": {"name": "least_squares", "partition": "shards"}}),
        ("task.partition", {"task": {"name": "input_noise", "source": "least_squares", "partition": "shards"}}),
        ("task.zeta", {"task": {"name": "least_squares", "zeta": 1}, "n": 1}),
        ("task.condition", {"task": {"name": "least_squares", "hessians": "scaled", "condition": 9}}),
        ("task.dimension", {"task": {"name": "least_squares", "dimension": 10**4}}),
        ("n", {"task": "least_squares", "n": 700_000}),
        ("task.train_size", {"task": {"name": "synthetic", "train_size": 10**9}}),
        ("task.dimension", {"task": {"name": "synthetic", "dimension": 10**9}}),
        ("task.noise", {"task": {"name": "synthetic", "labels": "classes", "noise": 5}}),
        ("model.outputs", {"model": {"name": "linear", "outputs": 1}}),
    ],
)
def test_impossible_settings_are_refused(key, settings):
    with pytest.raises(UserError, match=f"^{key}: got"):
        dsgd.train(**settings, steps=1)


def test_one_output_trains_as_logistic_regression_in_torch():
    task = {"name": "synthetic", "labels": "classes", "train_size": 50, "dimension": 3}
    result = dsgd.train(task=task, model={"bias": True}, n=1, batch_size="full", steps=3, metrics=["accuracy"])
    train = result.run.task.data.load().train.in_float64()
    x, y, layer = torch.tensor(train.x), torch.tensor(train.y[:, None]), nn.Linear(3, 1).double()
    torch.nn.utils.vector_to_parameters(torch.zeros(4).double(), layer.parameters())
    for _ in range(3):
        layer.zero_grad()
        nn.functional.binary_cross_entropy_with_logits(layer(x), y.double()).backward()
        torch.optim.SGD(layer.parameters(), 0.1).step()
    torch.testing.assert_close(result.model()(x), layer(x))
    assert result.history[-1]["train_accuracy_mean_model"] == pytest.approx(((layer(x) > 0) == y).double().mean())


@pytest.mark.slow
def test_draws_and_heterogeneities_stack_and_keep_their_numbers(tmp_path):
    base = dsgd.Run(task="least_squares", n=5, gradient_noise=1, steps=5)
    runs = dsgd.grid(base.with_settings, seed=[0, 1], lr=[0.1, 0.2], **{"task.zeta": [0, 2]})
    assert len(packs([*runs.values()])) == 1
    results = dsgd.sweep(runs, out=tmp_path)
    for key, run in runs.items():
        assert results[key][-1] == pytest.approx(dsgd.train(run).history[-1], rel=1e-12)
    assert dsgd.load_runs(tmp_path).final(MEAN, lr=0.1, zeta=2).mean == results.final(MEAN, lr=0.1, zeta=2).mean


@pytest.mark.slow
def test_the_command_needs_nothing_else(dsgd_command):
    status, out, err = dsgd_command("run", "task=least_squares", "task.zeta=1", "gradient_noise=1", "n=25")
    assert status == 0
    assert all(column in out for column in OPTIMUM_COLUMNS)
    assert "warning" not in out + err
    _, out, err = dsgd_command("run", "task=least_squares", "task.distance=1e3", "steps=1", "--json")
    assert "warning" not in err  # of large labels
    assert json.loads(out)["metrics"][MEAN] > 1e5


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("more", [{}, {"gossip": "adaptive"}, {"algorithm": "qg_dsgdm"}], ids=str)
def test_a_learning_rate_of_zero_only_gossips(more):
    run = dsgd.Run(task={"name": "digits", "train_size": 20}, model="linear", starts="own", n=3, batch_size=1, lr=0)
    history = dsgd.train(run.with_settings(steps=100, measure_every=100, dtype="float64", **more)).history
    assert history[-1]["trace_xi"] < 1e-28
    assert history[-1]["train_loss_mean_model"] == pytest.approx(history[0]["train_loss_mean_model"], rel=1e-12)


def test_pure_gossip_has_no_equivalence():
    with pytest.raises(UserError, match=r"^lr: got 0"):
        dsgd.equivalence(dsgd.Run(lr=0))
