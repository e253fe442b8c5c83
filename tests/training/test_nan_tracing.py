"""A diverged run says whether its loss grew, or else where the NaN came from. Every bug here is a planted one."""

import pickle
import re
from dataclasses import dataclass
from functools import partial, partialmethod
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch
from torch import nn

import dsgd
from dsgd.backends import supervisor, tracing
from dsgd.backends.local import LocalBackend
from dsgd.errors import ConfigError
from dsgd.training.divergence.repetition import Repetition
from tests.helpers.fleets import Kept

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::UserWarning")]
thorough = partial(pytest.param, marks=pytest.mark.thorough)
NODE, EXAMPLE = 2, 84  # in the node's sixth mini-batch
ADVICE = "; lower learning_rate.lr"


def data(value=0.5):
    """Four clients of 32 examples. The first pixel of one example has this value."""
    x = 0.1 + torch.rand(160, 1, 4, 4, generator=torch.Generator().manual_seed(0))
    y = x.flatten(1)[:, :3].argmax(dim=1)
    x[EXAMPLE, 0, 0, 0] = value
    *clients, test = map(torch.utils.data.TensorDataset, x.split(32), y.split(32))
    return dsgd.data.per_replica(clients, test)


class Linear(nn.Linear):
    def __init__(self):
        super().__init__(16, 3)

    def forward(self, x):
        return super().forward(x.flatten(1))


class Log(Linear):
    def forward(self, x):
        return super().forward(torch.log1p(x))


class Root(Linear):
    def forward(self, x):
        return super().forward((x * self.bias[0].exp()).sqrt())


class Masked(Log):
    def forward(self, x):
        attention = x.masked_fill(torch.eye(4, dtype=torch.bool), -torch.inf).softmax(dim=-1)
        return super().forward(x + attention)


def normalised():
    return nn.Sequential(Log(), nn.BatchNorm1d(3), nn.Dropout(0.1))


def mlp():
    return nn.Sequential(nn.Flatten(), nn.Linear(16, 8), nn.ReLU(), nn.Linear(8, 3))


def cnn():
    return nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), Linear())


def naive(outputs, y):
    return -outputs.softmax(dim=-1).log().mean(dim=-1)


def naive_mean(outputs, y):
    return -outputs.softmax(dim=1).log().mean()


def squares(outputs, y):
    return (outputs - y[..., None]).square().mean(dim=-1)


def poisson(outputs, y):
    return (outputs.exp() - 5 * y[..., None] * outputs).mean(dim=-1)


class Sign(torch.optim.SGD):
    @torch.no_grad()
    def step(self, closure=None):
        for p in self.param_groups[0]["params"]:
            p -= 0.01 * p.grad / p.grad.abs()


@dataclass(frozen=True)
class Signs:
    delayed: bool = False

    def init(self, p):
        return {"signs": torch.zeros_like(p.matrix)}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        signs = grads.matrix / grads.matrix.abs()
        used = state.memory["algorithm"]["signs"] if self.delayed else signs
        return state.at(step.mix(state.params - grads.like(used) * 0.01)).remember("algorithm", {"signs": signs})


@dataclass(frozen=True)
class Logarithm:
    def apply(self, x, y, draws):
        return x.log(), y


def run_of(value=0.5, **settings):
    defaults = {"model": Linear, "n": 4, "batch_size": 4, "steps": 40, "lr": 0.01, "measure_every": 1000}
    return dsgd.Run(task=data(value), **defaults | settings)


def error_of(run, **options):
    with pytest.raises(dsgd.Diverged) as ended:
        dsgd.train(run, **options)
    return ended.value


def facts(error):
    return str(error), error.step, error.node, error.indices.tolist(), [row["step"] for row in error.history]


LINE = r"in test_nan_tracing.py, line \d+: `.*"
CAUSES = f"; training example {EXAMPLE} causes it"
OUTPUT = f"the input is finite, but the model's output is not, from log1p {LINE}log1p.*{CAUSES}"
GRADIENT = f"the loss is finite, but its gradient is not, from the derivative of sqrt {LINE}sqrt.*{CAUSES}"
LOSS = f"the model's output is finite, but the loss is not, from log {LINE}softmax.*{CAUSES}"
UPDATE = "loss and gradient are finite, but the update by the {}.* is not, from div " + LINE + "abs.*"
SPREADS = {"model": Root, "algorithm": "adapt_then_combine"}
SIGN = {"optimizer": Sign, "batch_size": 1}
SUDDEN = [
    (-5, {"model": Log}, OUTPUT),
    (0, SPREADS, GRADIENT),
    thorough(1e4, {"loss": naive}, LOSS),
    (1e4, {"loss": naive_mean}, LOSS),  # which runs under vmap
    (0, {"algorithm": Signs(), "batch_size": 1}, UPDATE.format("algorithm")),
    thorough(0, {"algorithm": Signs(delayed=True), "batch_size": 1}, UPDATE.format("algorithm")),
    thorough(0, SIGN | {"algorithm": "adapt_then_combine"}, UPDATE.format("optimizer")),
    thorough(0, SIGN | {"algorithm": "ad_psgd", "steps": 80}, UPDATE.format("optimizer")),
    thorough(-5, {"augment": [Logarithm()]}, f"the input is not finite{CAUSES}"),
    thorough(-1e4, {"model": Log, "augment": ["mixup"]}, OUTPUT.removesuffix(CAUSES) + "`"),
    thorough(-5, {"model": Masked}, OUTPUT),
    thorough(-5, {"model": normalised}, OUTPUT),
    thorough(-5, {"model": Log, "lr": 1e-6}, OUTPUT),
    thorough(-5, {"model": Log, "lr": 1e3}, OUTPUT),  # the loss grows too, but is not the cause
    thorough(-5, {"model": Log, "batch_size": 32}, OUTPUT),
    thorough(-5, {"model": Log, "plain": True, "gradient": "sam"}, OUTPUT),
    thorough(-5, {"model": Log, "micro_batch_size": 2, "gradient_noise": 0.1}, OUTPUT),
    thorough(0, SPREADS | {"local_steps": 3}, GRADIENT),
    thorough(0, SPREADS | {"optimizer": "adamw", "clip_norm": 1.0, "measure_every": 1}, GRADIENT),
    thorough(0, SPREADS | {"links": "participation"}, GRADIENT),
    thorough(0, SPREADS | {"max_staleness": 2, "network": "wan"}, GRADIENT),
    thorough(0, {"model": Root, "algorithm": "ad_psgd", "network": "wan"}, GRADIENT),
    thorough(0, {"model": Root, "algorithm": "centralized"}, GRADIENT),
    thorough(0, {"model": Root, "algorithm": "gradient_tracking"}, GRADIENT),
    thorough(0, {"model": Root, "twins": ["plain"]}, GRADIENT),
]


@pytest.mark.parametrize(("value", "settings", "cause"), SUDDEN, ids=map(str, range(len(SUDDEN))))
def test_a_sudden_nan_is_traced_to_its_node_example_and_line(value, settings, cause):
    run = run_of(value, **settings)
    error = error_of(run)
    assert re.fullmatch(
        f"replica {NODE} is not finite after {error.step} steps?; it came suddenly: {cause}", str(error)
    )
    assert (error.node, len(error.indices), error.history[0]["step"]) == (NODE, run.batch_size, 0)
    assert EXAMPLE in error.indices
    assert {*(error.indices // 32)} == {NODE}
    assert facts(pickle.loads(pickle.dumps(error))) == facts(error)


OPTIMIZERS = "sgd", {"name": "sgd", "momentum": 0.9}, {"name": "adamw", "weight_decay": 0.5}
GROWING = [
    {"lr": 10},
    {"lr": 1e30},
    thorough({"lr": 1e38}),
    thorough({"lr": 0.5}),
    thorough({"lr": 10, "loss": poisson}),
    thorough({"lr": 3, "loss": poisson, "model": cnn, "optimizer": "adamw"}),
    thorough({"lr": 1000, "loss": naive}),
    thorough({"lr": 10, "algorithm": "ad_psgd"}),
    thorough({"lr": 10, "local_steps": 5}),
    thorough({"lr": 10, "not_finite": "quarantine", "steps": 60}),
    *(
        thorough({"model": model, "optimizer": optimizer, "lr": lr})
        for model in (Linear, mlp, cnn)
        for optimizer in OPTIMIZERS
        for lr in (10, 1e4, 1e12)
    ),
]


@pytest.mark.parametrize("settings", GROWING)
def test_a_growing_loss_gets_the_advice_to_lower_the_learning_rate(settings):
    error = error_of(run_of(**{"loss": squares, "steps": 999} | settings))
    assert str(error).endswith(ADVICE)
    assert {*(error.indices // 32)} == {error.node}


def test_stacked_runs_have_the_errors_that_they_have_alone():
    first = run_of(0, **SPREADS)
    runs = [first, first.with_settings(seed=1)]
    stacked = LocalBackend("cpu").train_pack(runs, [[], []])
    assert [*map(facts, stacked)] == [facts(error_of(run)) for run in runs]


@pytest.mark.thorough
@pytest.mark.parametrize("settings", [{}, {"local_steps": 3}, {"algorithm": "ad_psgd"}])
def test_workers_have_the_same_error(settings):
    run = run_of(0, measure_every=2, **SPREADS | settings)
    assert facts(error_of(run, backend={"name": "processes", "actors": 2})) == facts(error_of(run))


def test_a_failing_or_skipped_search_leaves_the_error_without_advice(monkeypatch):
    run = run_of(-5, model=Log)
    monkeypatch.setattr(Repetition, "trace", lambda *_: 1 / 0)
    assert "replica 2; the search for the cause failed (ZeroDivisionError" in str(error_of(run))
    monkeypatch.setattr(tracing, "SHORT_SECONDS", -1)
    monkeypatch.setattr(tracing, "LONGEST_SECONDS", -1)
    assert str(error_of(run)).endswith("train it with out=, and then resume it")
    assert str(error_of(run_of(loss=squares, lr=10, measure_every=5))).endswith(ADVICE)


@pytest.mark.thorough
def test_a_long_run_is_repeated_from_its_checkpoint(tmp_path, monkeypatch, capsys):
    run, out = run_of(0, **SPREADS), tmp_path / "run"
    error = error_of(run, out=out, checkpoint_every=4)
    monkeypatch.setattr(tracing.Tracer, "explain", partialmethod(tracing.Tracer.explain, seconds=600))
    assert facts(error_of(run, out=out, resume=True)) == facts(error)
    assert "repeating the steps to find the cause" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("device", "remote", "searched_on", "gives_up"),
    [("cuda:2", False, "cuda:2", False), ("cuda", True, "cpu", True), ("cpu", True, "cpu", False)],
    ids=["processes", "ray", "ray on CPUs"],
)
def test_after_workers_the_search_takes_no_other_gpu(monkeypatch, device, remote, searched_on, gives_up):
    """The workers have trained for 30 s, and each look at the clock takes as long."""
    run, devices, clock = dsgd.Run(task=data(), model=Log, n=4, batch_size=4, steps=4), [], count(0, 30)
    monkeypatch.setattr(supervisor._Supervisor, "train_on", Mock(side_effect=dsgd.Diverged("diverged", 3)))
    monkeypatch.setattr(tracing, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    monkeypatch.setattr(tracing, "torch_device", lambda name: devices.append(name) or torch.device("cpu"))
    with pytest.raises(dsgd.Diverged) as caught:
        supervisor.supervise(Kept([]), supervisor.Terms(0, device, remote=remote), run)
    assert devices == [searched_on]
    assert ("given up" in str(caught.value)) == gives_up
    assert ("given up at step 2 after a minute on the driver's CPU" in str(caught.value)) == gives_up


def test_the_folder_gives_the_history_and_the_cause(tmp_path, capsys, dsgd_command):
    run, out = run_of(-5, model=Log, measure_every=1), tmp_path / "run"
    error = error_of(run, out=out, checkpoint_every=1)
    assert "train_loss_mean_model is nan before the first step" in capsys.readouterr().err
    assert facts(error_of(run, out=out, resume=True)) == facts(error)
    for arguments in ({}, {"run": run}, {"model": Log}):
        with pytest.warns(UserWarning, match=f"run: the run diverged at step {error.step}, ") as warned:
            result = dsgd.load(out, **arguments)
        assert len(warned) == 1
        assert [row["step"] for row in result.history[:-1]] == [*range(error.step + 1)]
        assert result.history[-1] == {"step": error.step, "diverged": 1.0}
        assert str(error) in repr(result)
        assert result.to_target("test_accuracy_mean_model", 0.01).diverged
        with pytest.raises(ConfigError, match="got a run that diverged"):
            result.model()
    assert CAUSES in dsgd_command("show", str(out))[1]


@pytest.mark.thorough
def test_a_sweep_gives_the_cause(tmp_path, dsgd_command):
    with pytest.raises(Exception, match=OUTPUT):
        dsgd.sweep(run_of(-5, model=Log), seed=[0, 1], out=tmp_path / "sweep")
    assert CAUSES in dsgd_command("show", str(tmp_path / "sweep"))[1]
    assert dsgd.load(tmp_path / "sweep", seed=1).history[0]["step"] == 0


def test_a_printed_result_names_the_nodes_in_quarantine(tmp_path, dsgd_command):
    result = dsgd.train(run_of(-5, model=Log, not_finite="quarantine", steps=9), out=tmp_path / "run")
    for text in (str(result), result._repr_html_(), str(dsgd.load(tmp_path / "run"))):
        assert f"in quarantine, which are not finite and do not count: {NODE}." in text
    assert re.search(f"^quarantined.nodes +{NODE}$", dsgd_command("show", str(tmp_path / "run"))[1], re.M)
