"""A plain function of the torch module as a metric."""

import random
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

import dsgd
from dsgd.ensemble.kernels.draws import generator_states
from dsgd.errors import InputError
from tests.helpers.own_modules import CPU, ODD, TEST, around, run_of

LOSS = "test_loss_mean_model"
LOADER = DataLoader(TensorDataset(*TEST), batch_size=16, shuffle=True)


def normalised():
    return around(nn.BatchNorm1d(16), nn.Dropout(0.5))


def my_loss(model):
    return sum(F.cross_entropy(model(x), y) for x, y in LOADER) / len(LOADER)


def careless(model):
    """Train the module, overwrite it, and draw from all generators."""
    model.train()(TEST[0]).sum().backward()
    for tensor in model.state_dict().values():
        tensor.zero_()
    return {"drawn": np.float32(np.random.rand() + random.random()), "more": torch.rand(2)}  # noqa: NPY002


def column(history, name):
    return [row[name] for row in history]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "settings"),
    [
        (normalised, {"running_statistics": "recalibrate", "plain": True, "steps": 3}),
        ({"widths": [4], "norm": "batch"}, {"steps": 3}),
        (lambda: around(nn.Linear(16, 16).requires_grad_(False), nn.BatchNorm1d(16), nn.Dropout(0.5)), {"steps": 3}),
        *(pytest.param(odd[0], {}, id=name, marks=pytest.mark.thorough) for name, odd in ODD.items()),
    ],
)
def test_it_gets_the_averaged_model_and_changes_nothing(model, settings):
    without, states = dsgd.train(run_of(model, **settings)), generator_states(CPU)
    result = dsgd.train(run_of(model, metrics=[careless, my_loss], **settings))
    assert generator_states(CPU) == states
    torch.testing.assert_close(result.params, without.params, rtol=0, atol=0)
    assert all(old.items() < new.items() for old, new in zip(without.history, result.history, strict=True))
    assert column(result.history, "my_loss") == pytest.approx(column(result.history, LOSS), rel=1e-5)
    assert {*map(type, column(result.history, "drawn"))} == {float}


def test_functions_alone_are_added_to_the_defaults():
    for length in ({"steps": 5}, {"epochs": 1}):
        run = dsgd.Run(metrics=my_loss, **length)
        assert run.metrics[:-1] == dsgd.Run(**length).metrics
        assert replace(run, seed=1).metrics == run.metrics
    assert len(dsgd.Run(metrics=["consensus", my_loss]).metrics) == 2
    assert dsgd.Run(metrics=[]).metrics == ()


def test_a_failing_function_is_named_before_training():
    def broken(model):
        return model.missing

    with pytest.raises(InputError, match=r"metrics\[3\]: got broken, which fails before step 1 \(AttributeError"):
        dsgd.train(run_of({"widths": [4]}, metrics=[broken]))


@pytest.mark.slow
def test_a_resume_repeats_the_numbers_and_refuses_another_function(tmp_path):
    def make(steps, *others):
        return run_of({"widths": [4], "norm": "batch"}, metrics=[careless, *others], steps=steps)

    dsgd.train(make(2, my_loss), out=tmp_path, checkpoint_every=2)
    assert dsgd.train(make(4, my_loss), out=tmp_path, resume=True).history == dsgd.train(make(4, my_loss)).history
    with pytest.raises(ValueError, match="another run"):
        dsgd.train(make(4, lambda model: 0), out=tmp_path, resume=True)


@pytest.mark.slow
def test_each_run_of_a_sweep_has_its_own_model(tmp_path):
    runs = dsgd.grid(lambda seed: run_of({"widths": [4]}, metrics=[my_loss], seed=seed, steps=2), seed=[0, 1])
    for found in (dsgd.sweep(runs, tmp_path), dsgd.load_runs(tmp_path)):
        assert found.final("my_loss").available == pytest.approx(found.final(LOSS).available, rel=1e-5)


@pytest.mark.slow
def test_workers_give_the_numbers_of_one_process():
    check_metric_functions("processes")


def check_metric_functions(backend):
    run = run_of(normalised, metrics=[careless, lambda model: {"mine": my_loss(model)}])
    alone, shared = dsgd.train(run), dsgd.train(run, backend={"name": backend, "actors": 2})
    assert shared.places == 2
    for name in ("mine", "drawn"):
        assert column(shared.history, name) == pytest.approx(column(alone.history, name), rel=1e-5)
