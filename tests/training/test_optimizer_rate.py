"""A run that is given no learning rate has its optimizer's, and keeps one that is given."""

import pickle
from dataclasses import dataclass, replace
from functools import partial

import pytest
from torch import optim

import dsgd
from dsgd.errors import KnobError
from dsgd.provenance.stored_configs import changed_defaults
from dsgd.recording.stored.kept_defaults import with_defaults
from dsgd.training import Constant, Cosine, Run, Sgd, Warmup

ADAMW = partial(optim.AdamW, lr=2e-5)
STEP_LR = partial(optim.lr_scheduler.StepLR, step_size=9)
SCHEDULES = [
    "cosine",
    "multistep",
    "wsd",
    {"warmup": 2},
    {"name": "torch", "kind": "StepLR", "options": {"step_size": 9}},
    Cosine(warmup=2),
    pickle.loads(pickle.dumps(Cosine())),
    Warmup(Constant(), 2),
    STEP_LR,
    Warmup(STEP_LR, 2),
]


@dataclass(frozen=True)
class Declaring(Sgd):
    default_lr = 0.3


class Forwarding(optim.Adamax):
    def __init__(self, parameters, **options):
        super().__init__(parameters, **options)


@pytest.mark.parametrize(
    ("optimizer", "lr"),
    [
        ("sgd", 0.1),
        ("projected_sgd", 0.1),
        ("adamw", 0.001),
        ("lamb", 0.001),
        ({"name": "grouped", "parameters": ["*.bias"], "rest": "lamb"}, 0.001),
        ({"name": "grouped", "parameters": ["*.bias"], "optimizer": "lamb"}, 0.1),
        ({"name": "torch", "kind": "adagrad"}, 0.01),
        (optim.Adadelta, 1.0),
        (partial(optim.NAdam, eps=0.1), 0.002),
        (Forwarding, 0.002),
        (Declaring(), 0.3),
        (lambda parameters, lr=0.04: optim.SGD(parameters, lr), 0.04),
        (lambda parameters, lr: optim.SGD(parameters, lr), 0.1),
    ],
)
def test_each_optimizer_has_its_default(optimizer, lr):
    run = Run(optimizer=optimizer)
    assert run.when(0).lr == lr
    assert Run(optimizer="lamb").with_settings(optimizer=optimizer).lr == lr
    assert Run(optimizer=optimizer, lr=0.1).lr == 0.1


@pytest.mark.parametrize("schedule", SCHEDULES, ids=str)
def test_a_schedule_without_a_rate_follows_the_optimizer(schedule):
    expected = Run(learning_rate=schedule, optimizer="adamw")
    assert expected.lr == 0.001
    assert Run(learning_rate=schedule).with_settings(seed=0).with_settings(optimizer="adamw") == expected
    assert Run().with_settings(learning_rate=schedule).with_settings(optimizer="adamw") == expected
    assert Run().with_settings(learning_rate=schedule, optimizer="adamw") == expected
    assert replace(pickle.loads(pickle.dumps(expected)), optimizer="sgd").lr == 0.1


@pytest.mark.parametrize(
    "make",
    [
        lambda: Run(lr=0.1),
        lambda: Run(learning_rate=0.1),
        lambda: Run(learning_rate=Cosine(0.1)),
        lambda: Run().with_settings(lr=0.1),
        lambda: Run(lr=0.1).with_settings(learning_rate="wsd"),
        lambda: dsgd.load_config(Run().describe()),
        lambda: dsgd.load_config(None, ["task=digits", "lr=0.1"]),
    ],
)
def test_a_given_or_stored_rate_stays(make):
    assert make().with_settings(optimizer="adamw").lr == 0.1
    assert replace(make(), optimizer="lamb").lr == 0.1


def test_a_configuration_without_a_rate_follows_the_optimizer():
    run = dsgd.load_config({"task": "digits", "learning_rate": "cosine"}, ["optimizer=lamb"])
    assert (run.lr, run.with_settings(optimizer="sgd").lr) == (0.001, 0.1)


def test_a_sweep_over_optimizers_trains_each_at_its_default(tmp_path):
    results = dsgd.sweep(Run(model="linear", n=2, steps=1), tmp_path, optimizer=["sgd", "adamw"])
    assert [results.select(optimizer=name).final("lr").mean for name in ("sgd", "adamw")] == [0.1, 0.001]
    assert "0.001" in str(results.tabulate())


def test_a_printed_run_names_a_rate_that_is_not_its_optimizers():
    assert str(Run(optimizer="adamw", lr=0.1)) == "Run(optimizer='adamw', lr=0.1)"
    assert str(Run(optimizer="adamw")) == "Run(optimizer='adamw')"


def test_only_a_folder_from_before_these_defaults_gives_its_rate_to_a_program():
    run, stored = Run(optimizer="lamb"), [Run(optimizer="lamb", lr=0.1).describe()]
    assert with_defaults(run, {}, stored).lr == 0.1
    assert with_defaults(run, changed_defaults(), stored).lr == 0.001
    assert with_defaults(run.with_settings(lr=0.001), {}, stored).lr == 0.001


@pytest.mark.parametrize("settings", [{}, {"lr": 2e-5}, {"learning_rate": "cosine"}, {"learning_rate": STEP_LR}])
def test_the_rate_in_a_partial_is_the_runs(settings):
    assert Run(optimizer=ADAMW, **settings) == Run(optimizer=optim.AdamW, **settings | {"lr": 2e-5})


def test_the_rate_in_a_partial_completes_a_schedule_object():
    assert Run(optimizer=ADAMW, learning_rate=Cosine()) == Run(optimizer=optim.AdamW, learning_rate=Cosine(2e-5))


def test_the_other_options_of_a_partial_stay():
    assert Run(optimizer=partial(ADAMW, eps=0.1)) == Run(optimizer=partial(optim.AdamW, eps=0.1), lr=2e-5)


@pytest.mark.parametrize("rate", [{"lr": 0.1}, *({"learning_rate": one} for one in (0.1, {"lr": 0.1}, Cosine(0.1)))])
def test_two_rates_are_refused(rate):
    with pytest.raises(KnobError, match=r"^optimizer: .*lr="):
        Run(optimizer=ADAMW, **rate)
