"""`dsgd runs` lists what lies in a folder, and `dsgd show` shows one again."""

import json
import os
import re
import shlex
import shutil
from contextlib import chdir
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

import dsgd
from dsgd import cli
from dsgd.cli.results import run_status, runs
from dsgd.storage.locks import locked
from dsgd.storage.safe_yaml import to_text
from tests.helpers.commands import SMALL


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    project = tmp_path_factory.mktemp("project")
    with chdir(project):
        assert cli.main(["run", *SMALL, "--out", "runs/good"]) == 0
        assert cli.main(["run", *SMALL, "learning_rate.lr=1e38", "--out", "runs/deep/bad"]) == 1
        assert cli.main(["run", *SMALL, "seed=0,1", "--out", "runs/both"]) == 0
    return project / "runs"


@pytest.fixture
def trained(originals, dsgd_command):
    """A finished run, one that diverged, one cut short, and a sweep."""
    shutil.copytree(originals, "runs")
    cut = Path("runs/cut")
    cut.mkdir()
    (cut / "config.yaml").write_text(Path("runs/good/config.yaml").read_text())
    rows = Path("runs/good/metrics.jsonl").read_text().splitlines(keepends=True)
    (cut / "metrics.jsonl").write_text("".join(rows[:2]) + rows[2][:10])
    return dsgd_command


def listed(command, *where):
    status, out, err = command("runs", *where, "--json")
    assert (status, err) == (0, "")
    return {one["folder"]: one for one in json.loads(out)}


@pytest.mark.slow
def test_runs_are_listed_with_how_they_stand(trained):
    found = listed(trained)
    standing = {name: (one["kind"], one["status"]) for name, one in found.items()}
    assert standing == {
        "runs/good": ("run", "ok"),
        "runs/deep/bad": ("run", "diverged"),
        "runs/both": ("sweep", "ok"),
        "runs/cut": ("run", "unfinished"),
    }
    assert (found["runs/good"]["steps"], found["runs/cut"]["steps"], found["runs/cut"]["of_steps"]) == (4, 2, 4)
    assert found["runs/good"]["metrics"]["step"] == 4
    assert found["runs/both"]["runs"] == 2
    assert found["runs/cut"]["next"] == ["dsgd resume runs/cut"]
    lines = trained("runs")[1].splitlines()
    assert re.split("  +", lines[0])[3:] == ["test accuracy", "train loss", "consensus distance", "age"]
    assert re.search(r"^cut +unfinished +2 of 4 ", "\n".join(lines), re.M)
    inside = listed(trained, "runs/both")
    assert [Path(name).name[:6] for name in inside] == ["seed-0", "seed-1"]


@pytest.mark.slow
def test_one_that_is_being_trained_is_running(trained):
    with locked(Path("runs/cut")), locked(Path("runs/both")):
        found = listed(trained)
    assert found["runs/cut"]["status"] == "running"
    assert found["runs/cut"]["next"] == []
    assert found["runs/good"]["status"] == "ok"


@pytest.mark.slow
def test_a_damaged_folder_hides_no_other(trained):
    Path("runs/good/summary.json").write_text('{"status": ')
    Path("runs/both/sweep.json").write_text("[]")
    found = listed(trained)
    assert {name for name, one in found.items() if one["status"] == "damaged"} == {"runs/good", "runs/both"}
    status, out, _ = trained("show", "runs/good")
    assert (status, "not JSON" in out) == (0, True)


@pytest.mark.slow
def test_a_run_is_shown_again(trained):
    status, out, err = trained("show", "runs/good")
    assert (status, err) == (0, "")
    assert re.search(r"^model +mlp widths=\[4\] ", out, re.M)
    assert re.search(r"^test_accuracy_mean_model +0\.\d+$", out, re.M)
    assert out.endswith("  dsgd probe runs/good\n  dsgd landscape runs/good --out landscape.svg\n")
    found = json.loads(trained("show", "runs/good", "--json")[1])
    assert found["metrics"] == json.loads(Path("runs/good/metrics.jsonl").read_text().splitlines()[-1])
    assert found["config"]["topology"]["n"] == 4
    status, out, _ = trained("show", "runs/cut")
    assert (status, out.splitlines()[-1]) == (0, "  dsgd resume runs/cut")
    status, out, _ = trained("show", "runs/deep/bad")
    assert re.search(r"^error +Diverged: .*lower learning_rate.lr$", out, re.M)


@pytest.mark.slow
def test_a_sweep_and_its_runs_are_shown_again(trained):
    told = trained("run", *SMALL, "seed=0,1", "--out", "runs/both")[1]
    status, out, _ = trained("show", "runs/both")
    assert (status, out.startswith(told)) == (0, True)
    assert out.splitlines()[-1].endswith("seed=0,1 --out runs/both")
    first = next(Path("runs/both/runs").iterdir())
    (first / "summary.json").unlink()
    assert trained("show", str(first))[1].splitlines()[-1].endswith("seed=0,1 --out runs/both")


@pytest.mark.slow
def test_a_sweep_of_a_program_is_shown_like_that_of_the_command(dsgd_command, small):
    dsgd.sweep(dsgd.grid(lambda n, seed: small(n=n, steps=2, seed=seed), n=[16, 8], seed=[0, 1]), "both")
    status, out, err = dsgd_command("show", "both")
    assert (status, err, [line.split()[:2] for line in out.splitlines()[1:3]]) == (0, "", [["8", "2"], ["16", "2"]])
    assert out.endswith("\nsweep: both\n")
    for summary in Path("both/runs").glob("*/summary.json"):
        summary.unlink()
    assert re.search(r"^status +unfinished\nruns +4$", dsgd_command("show", "both")[1], re.M)


def test_a_study_is_shown_again(dsgd_command):
    folder = Path("runs/study")
    folder.mkdir(parents=True)
    begun = "dsgd study 'my sums.py' --preset smoke --seed 3 n=4"
    (folder / "study.json").write_text(json.dumps({"study": "sums", "command": begun}))
    status, out, _ = dsgd_command("show", "runs/study")
    assert (status, "unfinished" in out, out.splitlines()[-1]) == (0, True, f"  {begun} --out runs/study")
    (folder / "study.json").write_text('{"study": "sums"}')
    status, out, _ = dsgd_command("show", "runs/study")
    said = (
        "does not say with which preset, seed and settings it was begun; name them: dsgd study sums.py --preset PRESET"
    )
    assert (status, said in out, "to continue" in out) == (0, True, False)
    assert listed(dsgd_command)["runs/study"]["next"] == []
    claim = {"name": "it adds", "kind": "claim", "estimate": 2.0, "ci": [1.5, 2.5], "verdict": "supported"}
    summary = {"study": "sums", "claims": [claim], "runs": 3, "command": "dsgd study sums --preset smoke"}
    (folder / "summary.json").write_text(json.dumps(summary))
    lines = dsgd_command("show", "runs/study")[1].splitlines()
    assert lines[2] == "supported  claim  it adds  2.00  [1.50, 2.50]"
    assert lines[-1] == "  dsgd study sums --preset smoke --out runs/study"
    assert listed(dsgd_command)["runs/study"]["runs"] == 3


def test_nothing_there_is_said(dsgd_command, tmp_path):
    assert dsgd_command("runs")[::2] == (
        2,
        "runs: no such folder; expected one that holds runs (dsgd run writes into runs/)\n",
    )
    assert dsgd_command("runs", ".") == (0, "no runs in .\n", "")
    for folder in (".", "gone"):
        status, _, err = dsgd_command("show", folder)
        assert (status, err.startswith(f"{folder}: ")) == (2, True)


@pytest.mark.slow
def test_what_a_terminal_would_obey_is_spelled_out(trained):
    rows = Path("runs/good/metrics.jsonl").read_text().splitlines()
    Path("runs/good/metrics.jsonl").write_text("\n".join([*rows[:-1], '{"step": 4, "\\u001b[2Jx": "\\u001b]0;"}\n']))
    out = trained("show", "runs/good")[1]
    assert "\x1b" not in out
    assert "\\x1b[2Jx" in out


@pytest.mark.slow
def test_names_in_a_folder_that_anybody_wrote_stay_words_of_the_commands_to_copy(trained):
    name, study = "it's; touch hit.py", Path("runs/study")
    config = Path("runs/cut/config.yaml")
    config.write_text(config.read_text() + to_text({"plugins": [{"file": name, "sha256": "0" * 64}]}))
    study.mkdir()
    (study / "study.json").write_text(json.dumps({"study": name}))
    found = listed(trained)
    assert [shlex.split(one) for one in found["runs/cut"]["next"]] == [["dsgd", "resume", "runs/cut", "--plugin", name]]
    assert (found["runs/study"]["next"], shlex.quote(f"{name}.py") in found["runs/study"]["note"]) == ([], True)
    for begun, said in {f"dsgd study a; {name}": False, "dsgd study a; touch hit.py": True, "curl a": False}.items():
        (study / "study.json").write_text(json.dumps({"study": name, "command": begun}))
        commands = [shlex.split(one) for one in listed(trained)["runs/study"]["next"]]
        assert commands == [["dsgd", "study", "a;", "touch", "hit.py", "--out", "runs/study"]] * said


@pytest.mark.parametrize(("seconds", "words"), [(0.4, "0 s"), (59, "59 s"), (3700, "1 h"), (1e6, "11 d")])
def test_an_age_is_a_number_and_a_unit(seconds, words):
    assert runs.age(seconds) == words


def test_a_pause_between_two_folders_does_not_change_their_order(tmp_path, monkeypatch):
    for name, written in (("first", 100), ("second", 101)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "config.yaml").write_text("steps: 1")
        os.utime(tmp_path / name, (written, written))
    monkeypatch.setattr(run_status, "time", SimpleNamespace(time=count(200, 10).__next__))
    assert [Path(one["folder"]).name for one in run_status.listed(tmp_path)] == ["first", "second"]
