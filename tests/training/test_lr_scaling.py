"""The learning rate follows the batch size, and any schedule takes a warm-up."""

import pickle
from dataclasses import dataclass, replace
from functools import partial

import pytest
import torch
from torch import nn
from torch.optim.lr_scheduler import ChainedScheduler, LinearLR, StepLR

import dsgd
from dsgd import Run
from dsgd.checks.fit import check, sampler_of
from dsgd.config_parsing import ConfigError, parse
from dsgd.optim.learning_rates import LEARNING_RATES
from dsgd.provenance.fingerprint import key
from dsgd.training import Constant, Cosine, LrScaling, Warmup, per_epoch

LINEAR = {"name": "linear", "base_batch_size": 8}
STEP = partial(StepLR, step_size=3, gamma=0.5)
TORCH_STEP = {"name": "torch", "kind": "StepLR", "options": {"step_size": 3, "gamma": 0.5}}


@dataclass(frozen=True)
class Inverse:
    start: float = 1.0

    def at(self, step, steps):
        return self.start / (1 + step)


def rates(run):
    return [run.when(step).lr for step in range(run.steps)]


def cnn():
    torch.manual_seed(0)
    return nn.Sequential(nn.Conv2d(1, 2, 3), nn.Tanh(), nn.Flatten(), nn.Linear(72, 10)).double()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scaling", "schedule", "lr"),
    [
        (LINEAR, TORCH_STEP | {"warmup": 4}, 0.05 * 2),
        ({"name": "sqrt", "base_total_batch_size": 4}, Warmup(STEP, 4), 0.05 * 8**0.5),
    ],
    ids=["linear", "sqrt"],
)
def test_training_equals_a_pytorch_loop_with_that_learning_rate_and_warm_up(scaling, schedule, lr):
    settings = {"n": 2, "algorithm": "centralized", "batch_size": 16, "steps": 8, "dtype": "float64", "metrics": ()}
    optimizer = {"name": "sgd", "momentum": 0.9}
    run = Run(model=cnn(), lr=0.05, learning_rate=schedule, lr_scaling=scaling, optimizer=optimizer, **settings)
    data, module = run.task.data.load(), cnn()
    batches = sampler_of(run, data)
    sgd = torch.optim.SGD(module.parameters(), lr=lr, momentum=0.9)
    scheduler = ChainedScheduler([LinearLR(sgd, start_factor=0.1, total_iters=4), STEP(sgd)])
    for step in range(8):
        rows = batches.indices(step).flatten()
        x, y = torch.as_tensor(data.train.x[rows]).double(), torch.as_tensor(data.train.y[rows])
        sgd.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        sgd.step()
        scheduler.step()
    torch.testing.assert_close(dsgd.train(run).model().state_dict(), module.state_dict(), rtol=1e-10, atol=1e-12)


@pytest.mark.parametrize("schedule", [Constant(), Cosine(warmup=2, final=0.1), TORCH_STEP, Inverse()], ids=str)
def test_scaling_multiplies_every_rate_and_the_span_of_any_schedule(schedule):
    plain = Run(learning_rate=schedule, batch_size=32, steps=7)
    scaled = replace(plain, lr_scaling=LINEAR)
    assert rates(scaled) == [4 * rate for rate in rates(plain)]
    assert (scaled.when(0).lr_max, scaled.when(0).lr_last) == (max(rates(scaled)), rates(scaled)[-1])
    assert rates(replace(scaled, learning_rate=scaled.rates)) == rates(scaled)


@pytest.mark.parametrize("gradient", ["plain", "spectral_sam"])
def test_only_a_total_base_follows_the_number_of_nodes(gradient):
    def factors(**base):
        return [
            Run(n=n, batch_size=8, gradient=gradient, lr_scaling=LrScaling("linear", **base))._lr_factor for n in (4, 8)
        ]

    assert factors(base_batch_size=4) == [2, 2]
    assert factors(base_total_batch_size=32) == [1, 2]


@pytest.mark.parametrize(
    ("words", "setting"),
    [
        ("lr_scaling=linear", "lr_scaling.base_batch_size"),
        ("lr_scaling.base_batch_size=8", "lr_scaling"),
        ("lr_scaling=cubic", "lr_scaling"),
        ("lr_scaling=sqrt lr_scaling.base_batch_size=0", "lr_scaling.base_batch_size"),
        ("lr_scaling={name:sqrt,base_batch_size:1,base_total_batch_size:1}", "lr_scaling.base_total_batch_size"),
        ("lr_scaling=sqrt lr_scaling.base_batch_size=8 batch_size=full", "batch_size"),
        ("learning_rate.warmup=9 steps=9", "learning_rate.warmup"),
        ("learning_rate.warmup=-1", "learning_rate.warmup"),
        ("learning_rate.warmup=1 learning_rate.warmup_epochs=1", "learning_rate.warmup_epochs"),
        ("learning_rate.floor=0", "learning_rate.floor"),
    ],
)
def test_an_ambiguous_or_impossible_setting_is_refused(words, setting):
    with pytest.raises(ConfigError) as caught:
        dsgd.load_config({"task": "digits"}, [word.replace(":", ": ") for word in words.split()])
    assert [problem.partition(":")[0] for problem in caught.value.problems] == [setting]


def test_scaling_for_more_examples_than_the_shards_have_warns():
    with pytest.warns(UserWarning, match="lr_scaling: .* only 1,[0-4].. of the 2,048"):
        check(Run(task={"name": "digits", "partition": "dirichlet"}, n=16, batch_size=128, lr_scaling=LINEAR))


def test_a_run_without_scaling_and_warm_up_keeps_its_identity():
    run = Run(steps=5)
    assert Run(steps=5, lr_scaling=LINEAR | {"name": "none"}, learning_rate={"warmup": 0}) == run
    assert run.describe()["learning_rate"] == {"name": "constant", "lr": 0.1}
    others = [replace(run, lr_scaling=LINEAR), replace(run, learning_rate={"warmup": 2})]
    assert len({key(one) for one in (run, *others)}) == 3

    old = pickle.loads(pickle.dumps(run))
    del vars(old)["lr_scaling"]
    assert rates(pickle.loads(pickle.dumps(old))) == [0.1] * 5


@pytest.mark.parametrize("schedule", [{}, TORCH_STEP, {"name": "inverse", "start": 2.0}], ids=str)
def test_a_named_schedule_takes_a_warm_up_and_its_configuration_reads_back(schedule, monkeypatch):
    monkeypatch.setitem(LEARNING_RATES, "inverse", Inverse)
    monkeypatch.setitem(dsgd.training.run.PARTS, Inverse, "inverse")
    plain = rates(Run(learning_rate=schedule, steps=5))
    run = Run(learning_rate=schedule | {"warmup": 2, "floor": 0.5}, steps=5)
    assert rates(run) == [0.5 * plain[0], 0.75 * plain[1], *plain[2:]]
    assert parse(run.describe()) == run


@pytest.mark.parametrize("create", [STEP, per_epoch(STEP)], ids=["per step", "per epoch"])
def test_a_warm_up_in_epochs_keeps_the_interval_of_a_scheduler(create):
    settings = {"n": 4, "batch_size": 180, "steps": 12, "lr": 1.0}  # two steps per epoch
    plain = rates(Run(learning_rate=create, **settings))
    run = Run(learning_rate=Warmup(create, warmup_epochs=2, floor=0.0), **settings)
    assert rates(run) == [rate * min(1, step / 4) for step, rate in enumerate(plain)]


def test_a_scheduler_in_a_warm_up_starts_from_the_optimizers_learning_rate():
    run = Run(optimizer=partial(torch.optim.SGD, lr=2.0), learning_rate=Warmup(STEP, 1), steps=4)
    assert rates(run) == [0.2, 2.0, 2.0, 1.0]


@pytest.mark.parametrize("schedule", [Cosine(), Warmup(Constant(), 1), 0.1, Constant])
def test_a_warm_up_needs_a_schedule_that_has_none(schedule):
    with pytest.raises(ValueError, match=r"^schedule: got"):
        Warmup(schedule, 2)
