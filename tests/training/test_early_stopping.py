"""A run that stops early, by patience, target or callback, has the result of a run of that many steps."""

import json
import math
import pickle
import signal
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.backends.supervisor import supervise
from dsgd.provenance.fingerprint import key
from dsgd.recording.display.meter import Meter
from dsgd.sam_equivalence.notes import details_of
from dsgd.sam_equivalence.plan import Plan
from dsgd.training import EarlyStopping, Run
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import Forked, Keeping, patient_terms
from tests.helpers.planted_arms import arm, history

LOSS = "test_loss_mean_model"
THIRD = EarlyStopping(LOSS, patience=3, min_delta=100)  # no evaluation improves by so much


class SnapshotStep:
    every = None

    def __call__(self, snapshot):
        return {"at": snapshot.step}


def run_of(**settings):
    small = {"task": {"name": "digits", "train_size": 64, "test_size": 24}, "model": {"name": "mlp", "widths": [6]}}
    return Run(**small | {"n": 4, "steps": 20, "measure_every": 2, "batch_size": 8} | settings)


class StopAt:
    def __init__(self, step):
        self.step, self.asked = step, []

    def stop_training(self, row):
        self.asked.append(row["step"])
        return row["step"] >= self.step


def assert_same(result, expected):
    assert result.history == expected.history
    assert result.best_step == expected.best_step
    torch.testing.assert_close(result.params, expected.params, rtol=0, atol=0)
    torch.testing.assert_close(result.best_params, expected.best_params, rtol=0, atol=0)


@pytest.mark.parametrize(
    ("rule", "values", "stop"),
    [
        (EarlyStopping("min:x", 2), [5, 6, 4, 4, 5, 0], 4),
        (EarlyStopping("max:x", 2), [5, 6, 4, 4, 5, 0], 3),
        (EarlyStopping("min:x", 2, min_delta=1), [5, 4.5, 3.5, 3, 2.5, 0], 4),
        (EarlyStopping("min:x", 2), [None, 5, None, None, 6, 6], 5),
        (EarlyStopping("min:x", 2), [math.nan, 5, math.nan, math.inf], 3),
        (EarlyStopping("min:x", target=0), [0, 1, 1, 1, 0], 4),
        (EarlyStopping("max:x", 3, target=2), [0, 1, 3], 2),
    ],
)
def test_the_rule_stops_by_patience_or_target(rule, values, stop):
    plateau = ()
    for step, value in enumerate(values[: stop + 1]):
        reason, plateau = rule.check({"step": step, "x": value}, json.loads(json.dumps(plateau, allow_nan=False)))
        assert bool(reason) == (step == stop)


@pytest.mark.parametrize(
    ("given", "named"),
    [
        (True, ""),
        ({}, ".patience"),
        ({"patience": 0}, ".patience"),
        ({"patients": 1}, ".patients"),
        ({"patience": 1, "min_delta": -1}, ".min_delta"),
        ({"target": math.nan}, ".target"),
        ({"patience": 1, "monitor": "x"}, ".monitor"),
        ({"patience": 1, "monitor": "min:x"}, ".monitor"),
        ({"patience": 1}, ".monitor"),
    ],
)
def test_a_wrong_rule_is_refused_before_training(given, named):
    callback = StopAt(2)
    with pytest.raises(ValueError, match=rf"early_stopping{named}\b"):
        dsgd.train(run_of(early_stopping=given), observers=[callback])
    assert not callback.asked


def test_the_rule_survives_its_description_and_decides_the_key():
    run = run_of(early_stopping=EarlyStopping(LOSS, 2, 0, 1))
    assert Run(**run.describe()) == run == pickle.loads(pickle.dumps(run))
    assert key(Run(**run.describe())) == key(run) != key(run_of())


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"keep_best": "train_loss_mean_model", "twins": ["centralized"], "network": "wan"},
        {"links": "participation", "metrics": ["accuracy", {"name": "running_loss", "every": 4}]},
        {"metrics": ["accuracy", {"name": "consensus", "every": 1}, {"name": "running_loss", "every": 0}]},
        {"algorithm": "ad_psgd", "network": "wan"},
    ],
    ids=["best", "churn", "rows without the column", "asynchronous"],
)
def test_a_stopped_run_equals_the_run_of_that_many_steps(settings, tmp_path):
    expected = dsgd.train(run_of(steps=6, **settings))
    dsgd.train(run_of(early_stopping=THIRD, **settings), out=tmp_path / "run")
    for result in dsgd.load(tmp_path / "run"), dsgd.train(run_of(**settings), observers=[StopAt(6)]):
        assert_same(result, expected)
        assert "stopped early" in repr(result)
        assert result.measure(SnapshotStep()) == {"at": 6}
        torch.testing.assert_close(result.model().state_dict(), expected.model().state_dict(), rtol=0, atol=0)
        assert dsgd.clock(result.folder or result, "wan").seconds[-1] == dsgd.clock(expected, "wan").seconds[-1]


@pytest.mark.slow
def test_a_stopped_run_by_epochs_equals_the_shorter_run():
    run = Run(n=4, epochs=9, batch_size=128, evaluation="full")
    assert_same(dsgd.train(replace(run, early_stopping=THIRD)), dsgd.train(replace(run, epochs=3)))


@pytest.mark.slow
def test_stacked_runs_stop_each_at_its_own_step():
    runs = [run_of(seed=seed, early_stopping=THIRD, keep_best="train_loss_mean_model") for seed in range(3)]
    stops = 4, 99, 2
    stacked = LocalBackend().train_pack(runs, [[StopAt(step)] for step in stops])
    assert [result.history[-1]["step"] for result in stacked] == [4, 6, 2]
    for run, step, result in zip(runs, stops, stacked, strict=True):
        assert_same(result, dsgd.train(run, observers=[StopAt(step)]))


@pytest.mark.slow
@pytest.mark.parametrize(("hook", "at"), [("stepped", 5), ("measured", 6)])
def test_a_resume_keeps_the_count_of_the_patience(tmp_path, hook, at):
    def interrupt(_, seen):
        if (seen if hook == "stepped" else seen["step"]) == at:
            raise KeyboardInterrupt

    run, out = run_of(early_stopping=THIRD), tmp_path / "run"
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=out, checkpoint_every=2, observers=[type("Interrupt", (), {hook: interrupt})()])
    expected = dsgd.train(run)
    for again in (run, run, replace(run, steps=30)):
        result = dsgd.train(again, out=out, resume=True)
        assert_same(result, expected)
        assert result.stopped_early


@pytest.mark.slow
def test_the_runs_of_a_sweep_stop_early(tmp_path):
    runs = [run_of(seed=seed, early_stopping=THIRD) for seed in (0, 1)]
    for observers, step in (([StopAt(2)], 2), ([], 6)):  # without the callback, its runs train on
        found = dsgd.sweep(runs, out=tmp_path, observers=observers)
        assert [rows[-1]["step"] for rows in found.values()] == [step, step]


class StopsFrom:
    def __init__(self, step):
        self.step = step

    def stop_training(self, row):
        return row["step"] >= self.step


@pytest.mark.slow
def test_a_sweep_reuses_only_runs_with_the_same_stopping_callback(tmp_path):
    run = dsgd.Run(model="linear", n=4, steps=8, measure_every=2)
    for step, is_new in ((99, True), (2, True), (6, True), (4, True), (2, False), (99, False)):
        steps = []
        observers = [StopsFrom(step), SimpleNamespace(stepped=steps.append)]
        found = dsgd.sweep(run, seed=[0], out=tmp_path, observers=observers)
        for results in (found, dsgd.load_runs(tmp_path)):
            assert [rows[-1]["step"] for rows in results.values()] == [min(step, 8)]
        assert bool(steps) == is_new


def test_the_progress_ends_at_the_stop():
    run, done = run_of(early_stopping=THIRD), []
    dsgd.train(run, observers=[Meter(run, lambda meter: done.append(meter.done))])
    assert done.index(True) == len(done) - 1


def test_an_equivalence_drops_the_rule_and_says_so():
    plan = Plan(run_of(early_stopping=THIRD))
    assert not any(run.early_stopping for runs in plan.runs.values() for run in runs)
    assert any("Early stopping is off" in note for note in details_of(plan, [arm([history(0)])], []))


def test_a_callback_without_hooks_gets_a_warning():
    with pytest.warns(UserWarning, match="observers: got print.*stop_training"):
        dsgd.train(run_of(steps=1), observers=[print])


@pytest.mark.slow
def test_the_command_line_takes_the_rule_and_tells_the_reason(tmp_path, dsgd_command, undrawn):
    words = [
        "run",
        "task=digits",
        "model=linear",
        "n=4",
        "steps=20",
        "measure_every=2",
        f"early_stopping.monitor=max:{LOSS}",
    ]
    words += ["early_stopping.patience=2", "early_stopping.min_delta=100"]
    assert dsgd_command(*words, "--dry-run")[0] == 0
    assert "has not improved for 2" in dsgd_command(*words, "--out", "run")[1]
    assert dsgd_command("report", "run")[0] == 0
    assert "Stopped early" in (tmp_path / "run" / "report.html").read_text()


@pytest.mark.slow
def test_workers_stop_at_the_same_step(tmp_path):
    backend, callback = {"name": "processes", "actors": 2}, StopAt(6)
    expected = dsgd.train(run_of(steps=6), backend=backend)
    by_rule = dsgd.train(run_of(early_stopping=THIRD), backend=backend, out=tmp_path / "run")
    by_callback = dsgd.train(run_of(), backend=backend, observers=[callback])
    for result in by_rule, by_callback:
        assert_same(result, expected)
        assert result.stopped_early
    assert callback.asked == [2, 4, 6]


@pytest.mark.slow
@pytest.mark.events
def test_a_lost_worker_neither_resets_the_patience_nor_repeats_a_callback(tmp_path):
    run = gated(run_of(steps=99, measure_every=10, early_stopping=THIRD), tmp_path, 27)
    fleet, callback = Doomed(Forked(), [22], by_signal(signal.SIGKILL), run.learning_rate), StopAt(99)
    result = supervise(fleet, patient_terms(2), run, [callback], keeper=Keeping(15))
    assert fleet.struck
    assert [row["step"] for row in result.history] == [0, 10, 20, 30]
    assert callback.asked == [10, 20]
