"""What releases hold from 0.6.0 on: rounds, names, model records, jobs, rivals and registered algorithms."""

from __future__ import annotations

import json
import pickle
import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.storage import read_history
from tests.released import test_since_0_4
from tests.released.test_since_0_3 import check_resumed, check_row, events_of_runs, read_json
from tests.released.test_since_0_4 import succeed

pytestmark = pytest.mark.slow

RELEASES = sorted(path.parents[1] for path in Path(__file__).parent.glob("*/folders/calls.py"))
SECONDS = ("start", "data", "computing", "waiting", "evaluation", "checkpoints")

copy = test_since_0_4.copy


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def calls(release, tmp_path, monkeypatch, own_parts):
    """The user's module that wrote the folders. A test may also import the plug-in `sign`."""
    shutil.copy(release / "folders" / "calls.py", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield import_module("calls")
    for name in ("calls", "sign"):
        sys.modules.pop(name, None)


def test_a_run_by_rounds_resumes_inside_a_round(copy, dsgd_command):
    run = copy("interrupted")
    succeed(dsgd_command, "resume interrupted")
    check_resumed(run)


def test_named_clients_resume_only_on_their_own_nodes(copy, calls):
    run = copy("interrupted_clients")
    with pytest.raises(dsgd.UserError, match="client"):
        dsgd.train(calls.clients(("Lima", "Tokyo", "Oslo", "Cairo")), out=run, resume=True)
    dsgd.train(calls.clients(), out=run, resume=True)
    check_resumed(run)


def test_a_registered_algorithm_resumes(copy, calls):
    run = copy("interrupted_registered")
    import_module("sign")
    dsgd.train(calls.registered(), out=run, resume=True)
    check_resumed(run)


def test_an_edited_registered_algorithm_is_refused(copy, calls):
    run = copy("interrupted_registered")
    Path("sign.py").write_text(Path("sign.py").read_text("utf-8").replace("0.01", "0.02"), "utf-8")
    import_module("sign")
    with pytest.raises(dsgd.UserError, match=r"Sign\.advance"):
        dsgd.train(calls.registered(), out=run, resume=True)


def test_named_clients_are_loaded_without_their_data(copy):
    result = dsgd.load(copy("clients"))
    then = read_json(Path("clients.json"))
    assert dict(zip(result.nodes.names, result.nodes.own_loss, strict=True)) == pytest.approx(then["own_loss"])
    torch.testing.assert_close(result.mixing_matrix(0).tolist(), then["mixing_matrix"])
    outputs = result.model("Oslo")(torch.eye(5, dtype=torch.float64))
    torch.testing.assert_close(outputs.tolist(), then["outputs_of_oslo"])


def test_a_networkx_graph_keeps_its_names(copy):
    assert [*dsgd.load(copy("own_graph")).nodes.names] == ["Cairo", "Lima", "Oslo", "Tokyo"]


@pytest.mark.filterwarnings("error::UserWarning")
def test_a_fine_tuned_model_has_its_frozen_tensors_without_its_source(copy, calls):
    run = copy("fine_tuned")
    shutil.rmtree(run / "inputs")
    model = dsgd.load(run, model=calls.frozen_body).model()
    (outputs,) = model(torch.ones(1, 1, 8, 8, dtype=torch.float64))
    assert outputs.tolist() == pytest.approx(read_json(Path("fine_tuned.json")))


def test_new_rows_are_predicted_without_the_table(copy):
    result = dsgd.load(copy("fruit"))
    x = result.preprocessing.inputs([{"colour": "red", "grams": 9}, {"colour": "green", "grams": 160}])
    torch.testing.assert_close(x, torch.tensor(read_json(Path("fruit.json"))))
    assert [*result.preprocessing.labels(result.model()(x))] == ["cherry", "apple"]


def test_the_seconds_of_each_worker_are_shown(copy, dsgd_command):
    workers = read_json(copy("workers") / "summary.json")["workers"]
    assert json.loads(succeed(dsgd_command, "show workers --json"))["workers"] == workers

    lines = [line.split() for line in succeed(dsgd_command, "show workers").splitlines()]
    (header,) = (words for words in lines if "waits_for" in words)
    first = lines.index(header) + 1
    for cells, worker in zip(lines[first : first + 2], workers, strict=True):
        for column in SECONDS:
            assert float(cells[header.index(column)]) == pytest.approx(worker[column], abs=0.006)


def test_a_sweep_keeps_the_names_of_its_values_and_reuses_its_runs(copy, calls, dsgd_command):
    sweep = copy("sweep")
    events = events_of_runs(sweep)
    (request,) = map(read_json, sweep.glob("run_index/*/request.json"))
    assert "complete_graph" in succeed(dsgd_command, "table sweep")
    for results in (dsgd.load_runs(sweep), calls.sweep()):
        for entry in request["entries"]:
            then = read_history(sweep / "runs" / entry["name"])[-1]["consensus_distance"]
            assert results.final("consensus_distance", **entry["key"]).mean == pytest.approx(then)
    assert len(events) == 4
    assert events_of_runs(sweep) == events


def test_a_stored_name_is_told_from_the_same_name_of_a_later_call(copy, calls):
    sweep = copy("sweep")
    dsgd.sweep(calls.SMALL, topology=["ring"], seed=[0], out=sweep)  # the stored ring is a networkx graph
    assert {key["topology"] for key in dsgd.load_runs(sweep)} == {"ring (call 1)", "complete_graph", "ring"}


def test_the_command_finishes_a_python_tuning(copy, calls, dsgd_command):
    tuning = copy("tuned") / "tuning"
    kept, lost = sorted(tuning.glob("runs/*"))
    events, then = (kept / "events.jsonl").read_bytes(), read_history(lost)[-1]
    shutil.rmtree(lost)
    succeed(dsgd_command, "resume tuned")
    check_row(read_history(lost)[-1], then)

    assert calls.tune().rate() == 0.1
    assert sorted(tuning.glob("runs/*")) == [kept, lost]
    assert (kept / "events.jsonl").read_bytes() == events


@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("way", ["command", "call"])
def test_a_python_equivalence_gets_its_answer_from_its_stored_runs(copy, calls, dsgd_command, way):
    folder = copy("equivalence")
    events, stored = events_of_runs(folder), read_json(folder / "equivalence.json")
    assert stored["answer"] in " ".join(succeed(dsgd_command, "show equivalence").split())
    (folder / "equivalence.json").write_text(json.dumps(stored | {"arms": []}), "utf-8")
    if way == "command":
        succeed(dsgd_command, "resume equivalence")
    else:
        calls.equivalence()
    assert len(events) == 4
    assert events_of_runs(folder) == events

    (now,), (then,) = read_json(folder / "equivalence.json")["arms"], stored["arms"]
    for name in ("generalisation", "flatness", "verdict", "scale", "seeds_needed"):
        assert now[name] == then[name]
    assert "accuracy_difference_vs_centralized_x2" in then["values"]
    for name, interval in then["values"].items():
        check_row(now["values"][name], interval)


def test_pickled_runs_equal_fresh_ones_and_train(release, calls):
    runs = pickle.loads((release / "folders" / "runs.pickle").read_bytes())
    assert runs == calls.pickled()
    for name, then in read_json(release / "folders" / "pickled_runs.json").items():
        assert runs[name].with_settings(lr=0.2) == calls.pickled()[name].with_settings(lr=0.2)
        check_row(dsgd.train(runs[name]).history[-1], then)
