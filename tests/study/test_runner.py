"""A study trains what is missing and nothing else, survives interruption, and never touches a folder of others."""

import json
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dsgd.study.runner import StudyError
from tests.helpers.fake_study import FakeRun, Settings, Trainer, a_study, key
from tests.helpers.waiting import DEADLINE, Clock, alive, until


def test_the_summary_is_the_contract_and_lies_in_the_folder(run_study, tmp_path):
    summary = run_study(seed=7)
    promised = {"study", "preset", "claims", "command", "seed", "versions", "git", "seconds"}
    assert promised <= summary.keys()
    assert (summary["study"], summary["preset"], summary["seed"]) == ("fake", "standard", 7)
    assert summary["command"] == "dsgd study fake --preset standard --seed 7"
    assert summary["setting"] == "Data: digits, shared by all replicas. Model: mlp. Graph: ring. n: 4. Steps: 10."
    (claim,) = summary["claims"]
    assert {"name", "kind", "estimate", "ci", "criterion", "verdict"} <= claim.keys()
    assert claim["verdict"] == "supported"
    assert claim["estimate"] == pytest.approx(2 / 3)
    assert json.loads((tmp_path / "out" / "summary.json").read_text()) == summary
    assert "&lt;b&gt;mean&lt;/b&gt;" in (tmp_path / "out" / "report.html").read_text()
    assert (tmp_path / "out" / "report.md").read_text().startswith("# fake")
    assert str(tmp_path) not in (tmp_path / "out" / "report.html").read_text()


def test_no_absolute_path_is_in_the_command(run_study):
    words = ("data.folder=/home/me/data", "rough={weights: /abs/w.pt, widths: [4]}", "graph=a/b.edgelist", "ratio=1/16")
    expected = ("data.folder=data", "'rough={weights: w.pt, widths: [4]}'", "graph=a/b.edgelist", "ratio=1/16")
    assert run_study(words=words)["command"].partition("--seed 0 ")[2] == " ".join(expected)


def test_a_second_call_trains_nothing_and_says_the_same(run_study):
    first, trainer = run_study(), Trainer()
    second = run_study(train=trainer)
    assert trainer.trained == []
    assert (first["trained"], second["trained"]) == (3, 0)
    assert {**first, "seconds": 0, "trained": 0} == {**second, "seconds": 0}


def test_an_interrupted_study_continues_without_repeating(run_study, tmp_path):
    interrupted = Trainer({1: KeyboardInterrupt()})
    with pytest.raises(KeyboardInterrupt):
        run_study(train=interrupted)
    assert [run.seed for run in interrupted.trained] == [0, 1]
    assert not (tmp_path / "out" / "summary.json").exists()

    continued = Trainer()
    summary = run_study(train=continued)
    assert [run.seed for run in continued.trained] == [1, 2]
    assert summary["trained"] == 2
    assert summary == {**run_study(), "seconds": summary["seconds"], "trained": 2}


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["summary.json", "metrics.jsonl"])
def test_a_damaged_run_is_trained_again(run_study, tmp_path, damage):
    run_study()
    (tmp_path / "out" / "runs" / key(FakeRun("ring", 1))[:20] / damage).write_text("{broken\n")
    trainer = Trainer()
    run_study(train=trainer)
    assert [run.seed for run in trainer.trained] == [1]


def test_a_failed_run_ends_the_study_after_the_others_and_is_tried_again(run_study, tmp_path):
    failing = Trainer({0: FloatingPointError("replica 3 is not finite")})
    with pytest.raises(StudyError, match=r"^run 'ring, seed 0': FloatingPointError: replica 3 is not finite$"):
        run_study(train=failing)
    assert [run.seed for run in failing.trained] == [0, 1, 2]
    kept = tmp_path / "out" / "runs" / key(FakeRun("ring", 0))[:20] / "summary.json"
    assert json.loads(kept.read_text())["status"] == "failed"

    again = Trainer()
    run_study(train=again)
    assert [run.seed for run in again.trained] == [0]


def test_of_several_failed_runs_the_first_is_named(run_study):
    failing = Trainer({0: ValueError("a"), 2: ValueError("c")})
    with pytest.raises(StudyError, match=r"^2 of 3 runs failed, first 'ring, seed 0': ValueError: a$"):
        run_study(train=failing)


@pytest.mark.slow
def test_inconclusive_doubles_the_seeds_once(run_study):
    trainer = Trainer()
    told = []
    summary = run_study(a_study(low=0.45, high=0.55), train=trainer, tell=told.append)
    assert summary["claims"][0]["verdict"] == "inconclusive"
    assert told == ["inconclusive: <b>mean</b>; the seeds are doubled, once"]
    assert summary["looks"] == 2
    assert [run.seed for run in trainer.trained] == [0, 1, 2, 3, 4, 5]
    assert (summary["seeds"], summary["claims"][0]["n"], summary["runs"], summary["trained"]) == (6, 6, 6, 6)
    again = Trainer()
    run_study(a_study(low=0.45, high=0.55), train=again)
    assert again.trained == []


def test_a_verdict_reached_doubles_nothing(run_study):
    trainer = Trainer()
    summary = run_study(a_study(low=50.0, high=None), train=trainer)
    assert (summary["claims"][0]["verdict"], summary["seeds"], len(trainer.trained)) == ("refuted", 3, 3)


def test_equal_runs_are_trained_once(run_study):
    study = a_study()
    study.runs = lambda settings: {"one": FakeRun("ring", 0), "same": FakeRun("ring", 0), "other": FakeRun("ring", 1)}
    trainer = Trainer()
    assert run_study(study, train=trainer)["runs"] == 2
    assert len(trainer.trained) == 2


def test_progress_tells_what_is_done_what_comes_and_how_long_it_takes(run_study):
    told = []
    with pytest.raises(KeyboardInterrupt):
        run_study(train=Trainer({1: KeyboardInterrupt()}))
    run_study(progress=lambda *what: told.append(what))
    assert [what[:3] for what in told] == [(1, 3, "ring, seed 1"), (2, 3, "ring, seed 1"), (3, 3, "ring, seed 2")]
    assert told[0][3] is None
    assert told[1][3] > 0
    assert told[2][3] == 0


@pytest.mark.events
def test_runs_that_are_trained_together_share_their_time(run_study, monkeypatch):
    monkeypatch.setattr("dsgd.sweeps.time_left.time", clock := Clock())

    class Together(Trainer):
        def packs(self, runs):
            return [[0, 1], [2, 3]]

        def train_pack(self, runs, observers, worlds, keepers):
            clock.sleep(20)
            return [self.train(run, some) for run, some in zip(runs, observers, strict=True)]

    told, study = [], a_study()
    study.presets = {"standard": Settings(4)}
    run_study(study, Together(), progress=lambda *what: told.append(what[3]))
    assert told == [None, 20, 20, 0, 0]


def test_observers_follow_every_run(run_study):
    rows = []
    run_study(observers=(SimpleNamespace(measured=rows.append),))
    assert [row["value"] for row in rows] == [0, 1, 0]


def test_a_folder_of_others_is_refused_and_left_as_it_was(run_study, tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "thesis.txt").write_text("keep")
    trainer = Trainer()
    with pytest.raises(FileExistsError, match=r"is not empty: give a new or empty folder"):
        run_study(train=trainer)
    assert [file.name for file in (tmp_path / "out").iterdir()] == ["thesis.txt"]
    assert trainer.trained == []


def test_the_folder_of_another_study_is_refused(run_study):
    run_study()
    other = a_study()
    other.__name__ = "other"
    with pytest.raises(FileExistsError, match="is not empty"):
        run_study(other)


def test_nothing_is_made_when_the_data_is_missing(run_study, tmp_path, monkeypatch):
    def missing(run):
        raise FileNotFoundError("Fashion-MNIST is not there: make data")

    monkeypatch.setattr("dsgd.provenance.fingerprint.key", missing)
    with pytest.raises(FileNotFoundError, match="make data"):
        run_study()
    assert not (tmp_path / "out").exists()


def test_the_default_folder_names_study_and_preset(run_study, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run_study(out=None, preset="smoke")
    assert (tmp_path / "runs" / "study-fake-smoke" / "report.html").is_file()
    run_study(out=None, preset="smoke", seed=7)
    run_study(out=None, preset="smoke", seed=0)
    assert {path.name for path in (tmp_path / "runs").iterdir()} == {"study-fake-smoke", "study-fake-smoke-seed-7"}


def test_changed_settings_have_a_default_folder_of_their_own(run_study, tmp_path, monkeypatch):
    """So that they do not take the place of the preset's own report."""
    monkeypatch.chdir(tmp_path)
    run_study(out=None)
    run_study(out=None, changes={"seeds": 2}, words=["seeds=2"])
    run_study(out=None, changes={"seeds": 4}, words=["seeds=4"])
    folders = sorted(path.name for path in (tmp_path / "runs").iterdir())
    assert folders[0] == "study-fake-standard"
    assert len(folders) == 3
    assert all(re.fullmatch(r"study-fake-standard-changed-[0-9a-f]{8}", name) for name in folders[1:])


@pytest.mark.slow
@pytest.mark.events
def test_workers_end_with_the_process_that_started_them(tmp_path):
    """Also when it is killed and can tell nobody."""
    program = """
import os, signal, time
from dsgd.backends.pool import train_in_pool
from dsgd.backends.recording import RecordedGroup
class Busy:
    def train(self, run, observers, world=None, keeper=None):
        print(os.getpid(), flush=True)
        os.kill(os.getppid(), signal.SIGKILL)
        time.sleep(600)
if __name__ == "__main__":
    train_in_pool([RecordedGroup([None])], lambda: False, Busy(), "cpu", [], 1)
"""
    (tmp_path / "parent.py").write_text(program)
    told = subprocess.run([sys.executable, "parent.py"], cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE)
    until(lambda: not alive(int(told.stdout)))


def test_an_unknown_preset_is_refused_with_the_known_ones(run_study):
    with pytest.raises(ValueError, match="got the preset 'huge'"):
        run_study(preset="huge")


@pytest.mark.parametrize(
    ("presets", "message"),
    [
        ({}, "got no presets"),
        ({"smoke": FakeRun("ring", 0)}, "got a preset smoke of another kind"),
        ({"smoke": {"seeds": 1, "seed": 0}}, "got a preset smoke of another kind"),
    ],
)
def test_settings_that_are_none_are_refused(run_study, presets, message):
    study = a_study()
    study.presets = presets
    with pytest.raises(ValueError, match=message):
        run_study(study)
