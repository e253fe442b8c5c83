"""A new hook needs one method and an entry of HOOKS, and then works alone, in a stack and on workers."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.training.hooks import HOOKS, Hook
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.post import everywhere

LIMIT = 200_000  # bytes; per step the ring sends 39,040 and the complete graph 58,560


class BeforeStep(Hook):
    def ends_before(self, world):
        return "too many bytes" if world.bytes_sent > LIMIT else ""


class AtRow(Hook):
    def ends_at(self, world, row):
        return "too many bytes" if row["bytes_sent"] > LIMIT else ""


def alone(runs):
    return [dsgd.train(run) for run in runs]


def stacked(runs):
    return LocalBackend("cpu").train_pack(runs, [()] * len(runs))


def on_workers(runs):
    def train(run):
        return everywhere(((0,), (1, 2, 3)), lambda worker: simulate(Simulation(run, worker, torch.device("cpu"))))[0]

    return [train(run) for run in runs]


@pytest.mark.parametrize("train", [alone, stacked, on_workers])
@pytest.mark.parametrize(("rule", "last_steps"), [(BeforeStep, [6, 4]), (AtRow, [10, 5])])
def test_a_new_rule_ends_each_run_at_its_own_step(small, monkeypatch, train, rule, last_steps):
    runs = [small(graph, measure_every=5) for graph in ("ring", "complete")]
    shorter = alone([replace(run, steps=steps) for run, steps in zip(runs, last_steps, strict=True)])
    monkeypatch.setattr("dsgd.training.monitor.HOOKS", (*HOOKS, rule))
    for result, expected in zip(train(runs), shorter, strict=True):
        assert result.stopped_early == "too many bytes"
        assert [row["step"] for row in result.history] == [row["step"] for row in expected.history]
        torch.testing.assert_close(result.params, expected.params, rtol=0, atol=1e-12)


def test_the_last_evaluation_is_no_early_stop(small, monkeypatch):
    monkeypatch.setattr("dsgd.training.monitor.HOOKS", (*HOOKS, BeforeStep, AtRow))
    result = dsgd.train(small(steps=6))
    assert result.history[-1]["bytes_sent"] > LIMIT
    assert result.stopped_early == ""


def test_a_run_that_another_hook_ends_saves_the_plateau_before_its_last_row(small, monkeypatch):
    monkeypatch.setattr("dsgd.training.monitor.HOOKS", (*HOOKS, AtRow))
    run = small(measure_every=5, early_stopping={"monitor": "min:step", "patience": 9})
    saved = []
    keeper = SimpleNamespace(every=0, stopping=lambda: False, keep_last=lambda world, params: saved.append(world))
    LocalBackend("cpu").train(run, keeper=keeper)
    assert [(world.step, world.plateau) for world in saved] == [(10, (0, 1))]  # resuming evaluates step 10 again


def test_advice_on_an_evaluation_comes_between_its_row_and_its_snapshot(small, monkeypatch):
    monkeypatch.setattr("dsgd.training.hooks.advice.initial_loss_warning", lambda row: "advice")
    heard = []
    observer = SimpleNamespace(
        measured=lambda row: heard.append("row"),
        event=lambda name, sentence: heard.append(sentence),
        snapshotted=lambda step, params: heard.append("snapshot"),
    )
    dsgd.train(small(steps=1, snapshot_every=1), observers=[observer])
    assert heard == ["row", "advice", "snapshot", "row", "snapshot"]
