"""Folders that a release wrote open whole: runs, a sweep, a study, an interrupted run that goes on to its end."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from dsgd.storage import read_ensemble, read_history, read_summary
from tests.helpers.rows import near

pytestmark = pytest.mark.slow

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/folders"))
OWN = {"plugin": "sign.py", "batch_norm": "normalised.py"}
RUNS = ("finished", "own_graph", *OWN)


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def folders(request, tmp_path, dsgd_command):
    """Copies of a release's folders, with the user's files beside them, in the working directory."""
    shutil.copytree(request.param / "folders", tmp_path, dirs_exist_ok=True)
    return tmp_path


def plugin(run):
    return ("--plugin", OWN[run]) if run in OWN else ()


@pytest.mark.parametrize("run", RUNS)
def test_a_run_is_shown_reported_and_read(folders, dsgd_command, own_parts, run):
    last = read_history(folders / run)[-1]
    status, out, _ = dsgd_command("show", run, "--json")
    assert (status, json.loads(out)["steps"]) == (0, last["step"])
    assert dsgd_command("report", run, *plugin(run))[0] == 0
    assert f"step {last['step']}" in (folders / run / "report.html").read_text("utf-8")
    assert all(leaf.shape[0] == 4 for leaf in read_ensemble(folders / run).values())


@pytest.mark.parametrize("run", RUNS)
def test_a_run_s_configuration_trains_it_again(folders, dsgd_command, own_parts, run):
    assert dsgd_command("run", f"{run}/config.yaml", *plugin(run), "--out", "again")[0] == 0
    then, now = read_history(folders / run)[-1], read_history(folders / "again")[-1]
    assert {name: now[name] for name in then} == near(then, rel=1e-3)


def test_an_ensemble_is_probed_at_the_end_and_at_a_snapshot(folders, dsgd_command):
    for step in ((), ("--step", "15")):
        status, out, _ = dsgd_command("probe", "finished", *step, "--json")
        assert (status, json.loads(out)["slopes"]["residual"]) == (0, pytest.approx(3, abs=0.1))


def test_an_interrupted_run_goes_on_to_the_same_end(folders, dsgd_command):
    assert dsgd_command("resume", "interrupted", "--other-version")[0] == 0
    whole = [json.loads(line) for line in (folders / "uninterrupted.jsonl").read_text("utf-8").splitlines()]
    assert read_summary(folders / "interrupted")["status"] == "ok"
    for then, now in zip(whole, read_history(folders / "interrupted"), strict=True):
        assert now == near(then, rel=1e-3)


def test_a_sweep_is_shown_compared_and_continued(folders, dsgd_command):
    status, out, _ = dsgd_command("show", "sweep")
    assert (status, "ring" in out, "complete" in out) == (0, True, True)
    runs = [str(path) for path in sorted((folders / "sweep" / "runs").iterdir())]
    assert (len(runs), dsgd_command("compare", *runs)[0]) == (4, 0)


def test_a_study_is_shown_and_continued(folders, dsgd_command, own_parts):
    then = json.loads((folders / "study" / "summary.json").read_text("utf-8"))
    assert dsgd_command("show", "study")[0] == 0
    assert dsgd_command("study", "./signs.py", "--preset", "smoke", "--plugin", "sign.py", "--out", "study")[0] == 0
    now = json.loads((folders / "study" / "summary.json").read_text("utf-8"))
    assert now["claims"][0]["estimate"] == pytest.approx(then["claims"][0]["estimate"], rel=1e-3)
