"""The runs of a sweep save checkpoints, and continue to the bits of an uninterrupted sweep."""

import shutil
import signal
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch
from torch import nn
from torch.optim.lr_scheduler import LinearLR

import dsgd
from dsgd.ensemble.state import State, World
from dsgd.recording.checkpoints import generations, step_of
from dsgd.recording.signals import Terminated
from dsgd.sweeps.trainer import Execution
from dsgd.training import checkpoint_schedule
from tests.helpers.sweeps import TINY, Signals, Steps, assert_same_bits, current, resumed_at, seeded, states


class PlainSchedule:
    def at(self, step, steps):
        return 0.1


KINDS = {
    "stacked": {"optimizer": {"name": "sgd", "momentum": 0.9}, "keep_best": "test_loss_mean_model"},
    "twins": {"twins": ["centralized", "rotated"], "snapshot_every": 5},
    "tracking on a network": {"algorithm": "gradient_tracking", "network": "wan"},
    "churn": {"links": "on_off", "metrics": ["consensus", "running_loss"]},
    "varying rounds": {"gossip": {"name": "until", "trace_xi": 1e-3}, "n": 8, "optimizer": "adamw", "lr": 0.01},
    "local steps": {"algorithm": "slowmo", "local_steps": 4},
    "a plain class": {"learning_rate": PlainSchedule()},
    "batch norm": {"model": lambda shape, classes: nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64), nn.Linear(64, 10))},
}


@pytest.fixture(scope="module")
def whole(kind, tmp_path_factory):
    """The folder of the uninterrupted sweep."""
    folder = tmp_path_factory.mktemp("whole")
    dsgd.sweep(seeded(**KINDS[kind]), folder)
    return folder


class Crashes:
    """Ends the training without a further checkpoint."""

    def __init__(self, step):
        self.step = step

    def stepped(self, step):
        if step >= self.step:
            raise KeyboardInterrupt


def saved(folder):
    return [[*map(step_of, generations(run.path))] for run in current(folder)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, scope="module")
def test_a_signal_saves_and_the_same_call_continues(kind, whole):
    runs = seeded(**KINDS[kind])
    with pytest.raises(Terminated):
        dsgd.sweep(runs, "cut", observers=[Signals(5)])
    assert states("cut") == ["waiting", "waiting"]
    dsgd.sweep(runs, "cut", observers=[steps := Steps()])
    assert (steps[0], saved("cut")) == (6, [[10], [10]])
    assert_same_bits("cut", whole)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", ["stacked", "twins", "tracking on a network", "churn", "a plain class"], scope="module"
)
def test_more_steps_continue_from_the_final_state(kind, whole):
    for length in (6, 8):  # the longer run evaluates at 8, but not at 6
        short = dsgd.sweep(seeded(**KINDS[kind], steps=length), "grown")
    dsgd.sweep(seeded(**KINDS[kind]), "grown", observers=[steps := Steps()])
    assert sorted(steps) == [9, 9, 10, 10]
    assert_same_bits("grown", whole)
    stored = dsgd.load_runs("grown", replaced=True).select(steps=8)
    assert {key.without(["steps"]): rows for key, rows in stored.items()} == dict(short)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "options", "reason"),
    [
        (
            {"gossip": "adaptive", "lr": 0.1, "learning_rate": partial(LinearLR, total_iters=20)},
            {},
            "depends on the length",
        ),
        ({"learning_rate": "cosine"}, {}, "depends on the length"),
        ({}, {"final_state_mb": 1e-3}, "no training state"),
    ],
)
def test_a_longer_run_that_cannot_continue_says_why(settings, options, reason, capsys):
    dsgd.sweep(seeded([0], **settings, steps=6), "out", **options)
    (found,), (run,) = dsgd.sweep(runs := seeded([0], **settings), "out").values(), runs.values()
    assert reason in capsys.readouterr().err
    assert found == dsgd.train(run).history


@pytest.mark.slow
def test_a_stack_that_was_killed_between_two_checkpoints_goes_back_together():
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep(seeded(), "cut", checkpoint_every=3, observers=[Crashes(7)])
    assert saved("cut") == [[3, 6], [3, 6]]
    shutil.rmtree(generations(current("cut")[1].path)[-1])
    dsgd.sweep(seeded(), "cut")
    assert resumed_at("cut") == [[3], [3]]
    dsgd.sweep(seeded(), "whole")
    assert_same_bits("cut", "whole")


@pytest.mark.slow
def test_a_stack_keeps_its_rounding_although_one_of_its_runs_has_ended():
    """Five of these runs mix by a sparse product, and four by a dense one."""
    runs, signals = seeded(range(5), n=16, model="mlp", metrics=["consensus"]), Signals(6)

    def callbacks(key):
        return [SimpleNamespace(stop_training=lambda row: True)] if key["seed"] == 0 else [signals]

    with pytest.raises(Terminated):
        dsgd.sweep(runs, "cut", observers=callbacks)
    assert states("cut") == ["stopped early", *["waiting"] * 4]
    for out in ("cut", "whole"):
        dsgd.sweep(runs, out, observers=callbacks)
    assert_same_bits("cut", "whole")


@pytest.mark.slow
def test_by_default_runs_save_every_ten_minutes(monkeypatch):
    monkeypatch.setattr(checkpoint_schedule, "time", SimpleNamespace(monotonic=count(0, 200).__next__))
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep(seeded(), "many", observers=[Crashes(8)])
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(**TINY, out="one", observers=[Crashes(8)])
    assert [*saved("many"), [*map(step_of, generations(Path("one")))]] == [[3, 6]] * 3


@pytest.mark.parametrize("holds_all", [False, True])
def test_a_state_of_any_size_is_saved_by_time(holds_all, monkeypatch):
    monkeypatch.setattr(checkpoint_schedule, "time", SimpleNamespace(monotonic=count(0, 600).__next__))
    monkeypatch.setattr(checkpoint_schedule, "in_any_worker", lambda _, *flags: flags)
    simulation = Mock(holds_all=holds_all, **{"network.verdict": None, "run.n": 2, "communicator.rows": [0]})
    keeper, said = SimpleNamespace(every=0, interval=600, stopping=bool), []
    world = World(8, State(Mock(matrix=torch.empty(1, 2**36, device="meta"))))
    assert checkpoint_schedule.CheckpointSchedule(simulation, keeper, said.append).after_step(world) == (True, False)
    assert said == []


class Warming(nn.Module):
    """Has state in Python, which no checkpoint holds."""

    def __init__(self, shape, classes):
        super().__init__()
        self.linear, self.calls = nn.Linear(64, classes), 0

    def forward(self, x):
        self.calls += self.training
        return self.linear(x.flatten(1)) * min(1, (1 + self.calls) / 8)


@pytest.mark.slow
def test_a_checkpoint_that_cannot_be_taken_warns_and_ends_no_run(monkeypatch, capsys):
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep(runs := seeded([0], model=Warming), "out", checkpoint_every=2, observers=[Signals(5, signal.SIGINT)])
    assert capsys.readouterr().err.count("no checkpoint is saved: the model has state in Python (calls)") == 1
    assert [*dsgd.sweep(runs, "out").values()] == [dsgd.train(*runs.values()).history]
    monkeypatch.setattr("dsgd.recording.checkpoints.save_tensors", lambda *_: torch.empty(-1))
    dsgd.sweep(seeded([0]), "unsaved", checkpoint_minutes=1e-12)
    assert (states("unsaved"), capsys.readouterr().err.count("and the run goes on")) == (["finished"], 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "how", [{"workers": 2}, {"backend": {"name": "processes", "actors": 2}}], ids=["pool", "actors"]
)
def test_workers_save_by_time_and_at_a_signal_and_obey_callbacks(how, monkeypatch):
    monkeypatch.setattr("dsgd.sweeps.sweep.Execution", partial(Execution, runs_a_worker=1))
    runs, signals = seeded(steps=40, twins=["centralized"]), Signals(12)
    # Workers wait for this hook, so they cannot finish before the signal.
    callback = SimpleNamespace(stop_training=lambda row: signals.stepped(row["step"]) or row["step"] == 32)
    with pytest.raises(Terminated):
        dsgd.sweep(runs, "cut", observers=[callback], checkpoint_minutes=1e-12, **how)
    assert max(map(len, saved("cut"))) > 1
    for out in ("cut", "whole"):
        found = dsgd.sweep(runs, out, observers=[callback], **how)
    assert max(resumed_at("cut"))[0] >= 12
    assert [rows[-1]["step"] for rows in found.values()] == [32, 32]
    assert_same_bits("cut", "whole")


@pytest.mark.slow
def test_a_run_that_a_callback_has_stopped_trains_on_without_it():
    dsgd.sweep(seeded(), "out", observers=[SimpleNamespace(stop_training=lambda row: True)])
    assert states("out") == ["stopped early"] * 2
    assert dsgd.sweep(seeded(), "out") == dsgd.sweep(seeded(), "whole")
    assert resumed_at("out") == [[4], [4]]
