"""What releases hold from 0.7.0 on: text files, logged quantities, stacked rates, named runs and corrections."""

from __future__ import annotations

import pickle
import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest
import torch

import dsgd
from tests.released import test_since_0_4
from tests.released.test_since_0_3 import check_resumed, check_row, events_of_runs, read_json
from tests.released.test_since_0_4 import resumed_at, succeed

pytestmark = pytest.mark.slow

RELEASES = sorted(path.parents[1] for path in Path(__file__).parent.glob("*/folders/paper.py"))

copy = test_since_0_4.copy


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def paper(release, tmp_path, monkeypatch, own_parts):
    """The user's module that wrote the folders."""
    shutil.copy(release / "folders" / "paper.py", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield import_module("paper")
    sys.modules.pop("paper", None)


def test_a_centralized_run_resumes_inside_a_round(copy, dsgd_command):
    run = copy("interrupted")
    succeed(dsgd_command, "resume interrupted")
    check_resumed(run)


def test_a_run_by_tokens_resumes_before_its_cooldown(copy, dsgd_command):
    run = copy("interrupted_text")
    succeed(dsgd_command, "resume interrupted_text")
    check_resumed(run)


def test_characters_are_converted_without_the_text(copy):
    run = copy("text")
    Path("input.txt").unlink()
    result, then = dsgd.load(run), read_json(Path("text.json"))
    tokens = result.preprocessing.inputs("the café")
    assert tokens.tolist() == then["tokens"]
    assert "".join(result.preprocessing.labels(tokens[0])) == "the café"
    torch.testing.assert_close(result.model()(tokens)[0, -1].tolist(), then["logits"])


def test_an_algorithm_resumes_with_its_logged_quantities(copy, paper):
    run = copy("interrupted_logging")
    result = dsgd.train(paper.logging(), out=run, resume=True)
    check_resumed(run)
    assert result.history[-1]["early_gradient"] > 0  # logged only before the checkpoint


def test_a_stack_of_rates_and_noise_levels_resumes(copy, paper):
    sweep = copy("rates")
    results = paper.rates()
    assert [*map(resumed_at, sweep.glob("runs/*"))] == [[12]] * 4
    for stored in read_json(Path("rates.json")):
        (rows,) = results.select(**stored["key"]).values()
        for now, then in zip(rows, stored["rows"], strict=True):
            check_row(now, then)


def test_a_table_has_the_names_and_tuned_values_without_the_algorithm(copy):
    results = dsgd.load_runs(copy("methods"))
    lines = str(results.tabulate("suboptimality", rows="run")).splitlines()
    for name, then in read_json(Path("methods.json")).items():
        assert results.final("suboptimality", run=name).mean == pytest.approx(then["suboptimality"])
        (cells,) = (line.split() for line in lines if line.startswith(name))
        assert {*map(str, then["best"].values())} <= {*cells}


def test_a_joint_tuning_and_its_sweep_reuse_their_runs(copy, paper):
    folder = copy("methods")
    trials, runs = events_of_runs(folder / "tuning"), events_of_runs(folder)
    tuned = paper.tune()
    paper.sweep(tuned)
    assert (len(trials), len(runs)) == (6, 4)
    assert (events_of_runs(folder / "tuning"), events_of_runs(folder)) == (trials, runs)
    for name, then in read_json(Path("methods.json")).items():
        assert tuned.best(run=name) == then["best"]


@pytest.mark.usefixtures("undrawn")
def test_an_equivalence_gets_both_regularisers_from_its_stored_runs(copy, paper):
    folder = copy("batches")
    events, stored = events_of_runs(folder), read_json(folder / "equivalence.json")
    found = paper.equivalence()
    assert len(events) == 2
    assert events_of_runs(folder) == events
    assert [arm["batch"] for arm in stored["arms"]] == [*found.arms] == [6, 12]
    for arm in stored["arms"]:
        for name in ("regulariser", "regulariser_centralized", "power_centralized"):
            assert found.arms[arm["batch"]].values[name].estimate == pytest.approx(arm["values"][name]["estimate"])


@pytest.mark.filterwarnings("error::UserWarning")
def test_index_lists_keep_meaning_the_user_s_rows(copy, paper, capsys):
    nodes = dsgd.load(copy("listed"), paper.listed()).nodes
    assert "warning" not in capsys.readouterr().err
    assert [indices.tolist() for indices in nodes.indices] == read_json(Path("listed.json"))
    for indices, listed in zip(nodes.indices, read_json(Path("lists.json")), strict=True):
        assert {*indices.tolist()} < {*listed}


def test_a_run_resumes_on_the_listed_rows(copy, paper):
    run = copy("interrupted_listed")
    dsgd.train(paper.listed(), out=run, resume=True)
    check_resumed(run)


def test_pickled_runs_equal_fresh_ones_and_train(release, paper, tmp_path, monkeypatch):
    shutil.copy(release / "folders" / "input.txt", tmp_path)
    monkeypatch.chdir(tmp_path)
    runs = pickle.loads((release / "folders" / "runs.pickle").read_bytes())
    assert runs == paper.pickled()
    for name, then in read_json(release / "folders" / "pickled_runs.json").items():
        assert runs[name].with_settings(lr=0.2) == paper.pickled()[name].with_settings(lr=0.2)
        check_row(dsgd.train(runs[name]).history[-1], then)
