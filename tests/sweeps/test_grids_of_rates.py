"""A grid of learning rates trains in stacks: their workers, resumes, divergences and errors."""

import json
import shutil
import sys
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import torch
from torch.utils.data import TensorDataset

import dsgd
from dsgd.backends import LocalBackend, groups
from dsgd.backends.tracing import Tracer
from dsgd.errors import Diverged, diverged
from dsgd.recording.signals import Terminated
from dsgd.storage.run_folder import read_events, read_summary
from dsgd.sweeps import StudyError
from dsgd.training import stacking
from dsgd.training.divergence.repetition import Repetition
from tests.helpers.rows import near
from tests.helpers.sweeps import WORDS, Signals, assert_same_bits, current, states

pytestmark = pytest.mark.slow

X = torch.randn(24, 5, generator=torch.Generator().manual_seed(0))
DATA = TensorDataset(X, X[:, :1] - X[:, 1:2])
RATES = [0.01, 0.1, 1e3]  # the last overflows within ten steps


def run_of(**settings):
    task = dsgd.data.from_torch(DATA, DATA, labels="numbers")
    defaults = {"model": "linear", "n": 3, "batch_size": 4, "steps": 24, "measure_every": 12, "metrics": ["consensus"]}
    return dsgd.Run(task=task, **defaults | settings)


def sweep(out, seeds=3, rates=RATES, **options):
    run = run_of(gradient_noise=0.1)
    return dsgd.sweep(run, lr=rates, seed=range(seeds), out=out, accepts_divergence=True, **options)


def stacks_in(folder):
    names = [event["stack"] for run in current(folder) for event in read_events(run.path) if "stack" in event]
    return sorted(map(names.count, {*names}))


@pytest.fixture
def small_stacks(monkeypatch):
    def limit(runs):
        monkeypatch.setattr(stacking, "MOST_ROWS", 3 * runs)
        monkeypatch.setattr(stacking, "TINY_NUMBERS", 0)

    return limit


@pytest.fixture
def repetitions():
    with patch.object(Repetition, "trace", autospec=True, side_effect=Repetition.trace) as spy:
        yield spy


def test_two_workers_share_a_grid_and_change_no_bit(small_stacks):
    small_stacks(20)
    rates = [*RATES, *(0.02 * k for k in range(6, 14))]
    sweep("one", rates=rates)
    with patch.object(groups.Receiver, "answer", autospec=True, side_effect=groups.Receiver.answer) as answers:
        sweep("two", rates=rates, workers=2)
    assert len({id(call.args[0]) for call in answers.call_args_list}) == 2
    assert stacks_in("two") == [16, 17]
    assert_same_bits("one", "two")
    errors = [read_summary(run.path)["error"] for run in current("two") if run.state == "diverged"]
    assert [("mini-batch loss grew" in error, "the first is" in error) for error in errors] == [(True, True)] * 3


class Kills:
    """Leaves the folders as a killed process does."""

    def __init__(self, step):
        self.step = step

    def stepped(self, step):
        if step == self.step:
            shutil.copytree("live", "cut", dirs_exist_ok=True)
            self.step = None


@pytest.mark.parametrize("how", ["signal", "kill", "kill without a checkpoint"])
def test_a_resume_after_a_divergence_changes_no_bit(small_stacks, how):
    small_stacks(5)
    if how == "signal":
        with pytest.raises(Terminated):
            sweep("cut", observers=[Signals(18)])
    else:
        sweep("live", observers=[Kills(18)], checkpoint_every=4 if how == "kill" else 0)
    sweep("cut")
    sweep("whole")
    assert states("cut").count("diverged") == 3
    assert stacks_in("cut") == stacks_in("whole") == [4, 5]
    assert_same_bits("cut", "whole")


@pytest.mark.parametrize(
    "settings", [{}, {"plain": True}, {"links": "participation"}], ids=["stacked", "alone", "churn"]
)
def test_a_sweep_does_not_repeat_a_run_that_has_exploded(repetitions, settings):
    with pytest.raises(StudyError, match=r"the mini-batch loss grew from .* to .*; lower learning_rate\.lr"):
        dsgd.sweep(run_of(**settings), lr=RATES, out="out")
    assert not repetitions.called


def test_a_single_run_that_has_exploded_is_traced(repetitions):
    with pytest.raises(Diverged) as raised:
        dsgd.train(run_of(lr=1e3), out="out")
    assert repetitions.call_count == 1
    assert len(raised.value.indices) == 4


def root_of_target(outputs, y):
    return (outputs - (y + 1.5).sqrt()).square().sum(-1)


def test_a_sudden_nan_in_a_sweep_is_traced(repetitions):
    (example,) = (DATA.tensors[1] < -1.5).nonzero()[:, 0].tolist()
    with pytest.raises(StudyError, match=f"it came suddenly: .* training example {example} causes it"):
        dsgd.sweep(run_of(loss=root_of_target), lr=[0.01, 0.02], out="out")
    assert repetitions.call_count == 2


def test_a_huge_test_loss_does_not_hide_a_sudden_nan(repetitions):
    run = run_of(loss=root_of_target, metrics=["accuracy"], measure_every=1)
    rows = [{"step": 0, "test_loss_mean_model": 1.0}, {"step": 1, "test_loss_mean_model": 1e9}]
    tracer = Tracer(run, (), None, SimpleNamespace(in_sweep=True, stopping=lambda: False))
    tracer.history += rows
    tracer.explain(error := diverged("replica 0 is", 5), "cpu")
    assert "it came suddenly" in str(error)


@dataclass(frozen=True)
class Bounded:
    every: int | None = 2

    def __call__(self, snapshot):
        if snapshot.params.matrix.abs().max() > 1e3:
            raise OverflowError("too large")
        return {}


@pytest.mark.parametrize("checkpoint_every", [0, 1])
def test_an_error_at_one_rate_fails_only_its_runs(checkpoint_every):
    with (
        patch.object(LocalBackend, "train_pack", autospec=True, side_effect=LocalBackend.train_pack) as stacks,
        pytest.warns(UserWarning, match="trains apart"),
        pytest.raises(StudyError, match="too large"),
    ):
        dsgd.sweep(run_of(metrics=[Bounded()]), lr=RATES, seed=[0, 1], out="out", checkpoint_every=checkpoint_every)
    assert states("out") == ["finished"] * 4 + ["failed"] * 2
    assert [len(call.args[1]) for call in stacks.call_args_list] == [6, 2, 2, 2]


def test_tracked_stacks_form_again_after_an_interruption(small_stacks, monkeypatch):
    small_stacks(5)
    monkeypatch.setattr("dsgd.sweeps.trainer.MOST_TRACKED", 3)
    monkeypatch.setattr("dsgd.recording.recorded.start_trackers", lambda *_: [])
    monkeypatch.setattr("dsgd.sweeps.trainer.track_afterwards", lambda *_: None)
    monkeypatch.setattr("dsgd.sweeps.jobs.check_trackers", lambda *_: None)
    options = {"track": ["tensorboard"], "seeds": 5, "rates": RATES[:2]}
    with pytest.raises(Terminated):
        sweep("cut", observers=[Signals(18)], **options)
    for out in ("cut", "whole"):
        sweep(out, **options)
    assert stacks_in("cut") == stacks_in("whole") == [2, 2, 3, 3]


PLUGIN = """
import dataclasses, dsgd

@dsgd.register("algorithm", "own")
@dataclasses.dataclass(frozen=True)
class Own(dsgd.algorithms.Consensus):
    row_wise = True
"""


@pytest.mark.parametrize("command", ["run", "tune"])
def test_the_dry_run_names_the_missing_declaration(dsgd_command, own_parts, command):
    Path("own.py").write_text(PLUGIN)
    words = command, *WORDS, "algorithm=own", "lr=0.1,0.2", "steps=4", "--plugin", "own.py", "--dry-run"
    status, _, err = dsgd_command(*words)
    assert status == 0
    assert "Own does not declare `lr_by_row = True`," in err


def test_a_grid_of_rates_resumes_with_the_stack_that_it_had_begun(tmp_path, monkeypatch):
    stored = shutil.copytree(Path(__file__).parents[1] / "released" / "0.6.0" / "stacks", tmp_path / "stacks")
    monkeypatch.syspath_prepend(stored)
    monkeypatch.delitem(sys.modules, "rates", raising=False)
    stacks, train_pack = [], LocalBackend.train_pack

    def noting(backend, runs, observers, worlds, keepers):
        stacks.append((sorted({run.lr for run in runs}), [world.step for world in worlds]))
        return train_pack(backend, runs, observers, worlds, keepers)

    monkeypatch.setattr(LocalBackend, "train_pack", noting)
    results = import_module("rates").sweep(stored / "interrupted")
    assert stacks == [([0.2], [4, 4]), ([0.3, 0.4], [])]
    then = json.loads((stored / "uninterrupted.json").read_text("utf-8"))
    assert len(results) == len(then)
    for key in results:
        for now, row in zip(results[key], then[f"{key['lr']} {key['seed']}"], strict=True):
            assert {name: now[name] for name in row} == near(row, rel=1e-10, abs=1e-12)
