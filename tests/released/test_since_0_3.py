"""What releases hold from 0.3.0 on: more kinds of checkpoints, digests of a user's code, pickles, an equivalence."""

from __future__ import annotations

import json
import pickle
import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import dsgd
from dsgd.storage import read_ensemble, read_history
from tests.helpers.rows import near

RELEASES = sorted(path.parents[1] for path in Path(__file__).parent.glob("*/folders/own_runs.py"))
EQUIVALENCE = (
    "equivalence task=digits n=4 batch_size=4 model.widths=[2] steps=10 lr=0.5 dtype=float64"
    " --seeds 2 --points 2 --examples 32 --out equivalence"
)


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def folders(request, tmp_path, dsgd_command):
    """Copies of a release's folders in the working directory."""
    shutil.copytree(request.param / "folders", tmp_path, dirs_exist_ok=True)
    return tmp_path


@pytest.fixture
def own_runs(folders, monkeypatch, own_parts):
    """The user's module that made the runs."""
    monkeypatch.syspath_prepend(folders)
    yield import_module("own_runs")
    del sys.modules["own_runs"]


def read_json(path):
    return json.loads(path.read_text("utf-8"))


def read_lines(path):
    return [json.loads(line) for line in path.read_text("utf-8").splitlines()]


def events_of_runs(folder):
    return {path: path.read_bytes() for path in folder.glob("runs/*/events.jsonl")}


def check_row(now, then):
    assert {name: now[name] for name in then} == near(then, rel=1e-4, abs=1e-10)


def check_resumed(run):
    # A restart from step 0 would reach the same numbers.
    assert [row["step"] for row in read_lines(run / "events.jsonl") if row["event"] == "resumed"] == [12]
    for now, then in zip(read_history(run), read_lines(run.with_name(f"un{run.name}.jsonl")), strict=True):
        check_row(now, then)
    whole = load_file(run.with_name(f"un{run.name}.safetensors"))
    torch.testing.assert_close(dict(read_ensemble(run)), whole, rtol=1e-4, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("run", ["interrupted_attacked", "interrupted_ad_psgd", "interrupted_twins"])
def test_a_run_resumes_to_the_same_parameters(folders, dsgd_command, run):
    status, _, err = dsgd_command("resume", run, "--other-version")
    assert status == 0, err
    check_resumed(folders / run)


@pytest.mark.slow
def test_a_model_function_that_names_a_class_of_dsgd_resumes(folders, own_runs):
    dsgd.train(own_runs.own_model(), out="interrupted_own_model", resume=True)
    check_resumed(folders / "interrupted_own_model")


@pytest.mark.slow
def test_a_lazy_data_set_that_names_a_class_of_dsgd_resumes(folders, own_runs):
    run = folders / "interrupted_lazy_data"
    dsgd.train(own_runs.lazy_data(), out=run, resume=True)
    check_resumed(run)


@pytest.mark.slow
def test_a_sweep_of_a_user_s_model_is_not_trained_again(folders, own_runs):
    then = events_of_runs(folders / "own_sweep")
    found = dsgd.sweep(own_runs.swept(), "own_sweep")
    assert events_of_runs(folders / "own_sweep") == then
    first, second = (read_history(path.parent)[-1]["consensus_distance"] for path in then)
    assert found.final("consensus_distance").mean == pytest.approx((first + second) / 2)


@pytest.mark.slow
def test_pickled_runs_equal_fresh_ones_and_train(folders, own_runs):
    runs = pickle.loads((folders / "runs.pickle").read_bytes())
    assert runs == own_runs.pickled()
    for name, then in read_json(folders / "pickled_runs.json").items():
        check_row(dsgd.train(runs[name]).history[-1], then)


def test_an_equivalence_is_shown(folders, dsgd_command):
    status, out, _ = dsgd_command("show", "equivalence")
    assert status == 0
    assert read_json(folders / "equivalence" / "equivalence.json")["answer"] in " ".join(out.split())


@pytest.mark.slow
def test_an_equivalence_reuses_its_runs(folders, dsgd_command):
    folder = folders / "equivalence"
    events, (then,) = events_of_runs(folder), read_json(folder / "equivalence.json")["arms"]
    assert dsgd_command(*EQUIVALENCE.split())[0] == 0
    assert len(events) == 2
    assert events_of_runs(folder) == events
    (now,) = read_json(folder / "equivalence.json")["arms"]
    assert now["verdict"] == then["verdict"]
    for name, interval in then["values"].items():
        check_row(now["values"][name], interval)
