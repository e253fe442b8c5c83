"""A run that failed to learn, or whose replicas flew apart, says so wherever its results are shown."""

import csv
import json
import warnings
from collections import deque
from dataclasses import replace

import pytest
import torch

import dsgd
from dsgd.cli.results.sweep_tables import csv_of_runs
from dsgd.diagnosis import FLEW_APART, ROSE, STALLED, diagnose, diagnose_folder
from dsgd.reports.run import cards
from dsgd.stepping.modifiers.aggregation import check_aggregation
from dsgd.storage.run_record import read_record
from tests.helpers.node_loops import example

LOSS, REMEDY = "train_loss_mean_model", "algorithm=adapt_then_combine"
APART = {LOSS: 1.5, "consensus_distance": 2.0}


def log(last, first=2.0):
    return [{"step": 0, LOSS: first}, {"step": 50, LOSS: 1.0, "consensus_distance": 0.1}, {"step": 100} | last]


class LastDeviations:
    """A callback for a run with `snapshot_every=1` that keeps the replicas' deviations in the last 12 steps."""

    def __init__(self):
        self.deviations = deque(maxlen=12)

    def snapshotted(self, step, params):
        w = torch.cat([leaf.flatten(1) for leaf in params.values()], dim=1)
        self.deviations.append((w - w.mean(dim=0)).flatten())

    def cosine(self):
        """Return the mean cosine of successive changes: 1 if the deviations creep, and -1 if they flip their sign."""
        changes = torch.stack([*self.deviations]).diff(dim=0)
        return float(torch.cosine_similarity(changes[1:], changes[:-1]).mean())


@pytest.mark.parametrize(
    ("rows", "config", "names"),
    [
        ([], {}, []),
        (log({LOSS: 3.0}), {}, [ROSE]),
        (log({LOSS: 3.0})[1:], {}, []),
        ([*log({LOSS: 3.0}), {"step": 101, "diverged": 1.0}], {}, []),
        (log({LOSS: 3.0}), {"local_parameters": ["head.*"]}, []),
        (log({LOSS: 2.01, "step": 99}), {}, []),
        (log({LOSS: 2.01}), {}, [STALLED]),
        (log({LOSS: 2.01}), {"pretraining": {"name": "scratch"}}, [STALLED]),
        (log({LOSS: 2.01}), {"pretraining": {"name": "saved"}}, []),
        (log({LOSS: 3.0}), {"pretraining": "saved"}, [ROSE]),
        (log({LOSS: -2.01, "step": 99}, first=-2.0), {}, []),
        (log({LOSS: -1.0}, first=-2.0), {}, [ROSE]),
        (log({LOSS: None}), {}, []),
        (log(APART), {}, [FLEW_APART]),
        (log(APART), {"algorithm": "adapt_then_combine"}, [FLEW_APART]),
        (log(APART), {"algorithm": {"name": "dac", "tau": 0}}, [FLEW_APART]),
        (log(APART), {"local_steps": 8}, [FLEW_APART]),
        (log(APART), {"local_parameters": ["head.*"]}, []),
        (log(APART, first=20.0), {}, []),  # nearly converged
        (log({LOSS: 0.9, "consensus_distance": 2.0}), {}, []),
        (log({LOSS: 1.5, "consensus_distance": 0.2}), {}, []),
    ],
)
def test_the_symptoms_of_a_log(rows, config, names):
    assert [one.name for one in diagnose(rows, config)] == names


@pytest.mark.slow
def test_stable_replicas_with_one_class_each_get_no_warning():
    task = {"name": "digits", "partition": {"name": "by_label", "labels_per_replica": 1}}
    run = dsgd.Run(task=task, model="linear", n=10, batch_size="full", lr=0.3, steps=100, snapshot_every=1)
    result = dsgd.train(run, observers=[movement := LastDeviations()])
    assert movement.cosine() > 0.99
    assert result.history[-1]["train_loss_replicas_mean"] > 1.2 * result.history[-1][LOSS]
    assert result.warnings == []


@pytest.mark.slow
def test_non_iid_drift_of_a_custom_algorithm_gives_no_warning(tmp_path):
    task = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.1}}
    algorithm = example("periodic.py", "PeriodicAverage")()
    result = dsgd.train(task=task, algorithm=algorithm, lr=0.5, steps=55, seed=2, out=tmp_path)
    assert result.warnings == dsgd.load(tmp_path).warnings == []


@pytest.mark.slow
def test_a_custom_algorithm_is_told_that_its_replicas_flew_apart(tmp_path):
    algorithm = example("periodic.py", "PeriodicAverage")()
    with pytest.warns(UserWarning, match=FLEW_APART):
        result = dsgd.train(algorithm=algorithm, n=4, steps=3, lr=30, out=tmp_path)
    assert result.warnings == dsgd.load(tmp_path).warnings
    assert result.warnings[-1].startswith(FLEW_APART)
    assert REMEDY not in result.warnings[-1]


def test_the_remedy_fits_the_run():
    assert REMEDY in diagnose(log(APART), {"algorithm": "consensus"})[0].remedy
    assert diagnose(log(APART), {"algorithm": {"name": "choco"}})[0].remedy == "try a lower lr"
    assert "aggregation" in diagnose(log({LOSS: 3.0}), {"attack": {"name": "sign_flip"}})[0].remedy
    exploded = log({LOSS: 3.0, "consensus_distance": 2.0})
    assert diagnose(exploded, {"algorithm": "consensus"})[0].remedy == f"try {REMEDY} and a lower lr"
    overfitted = [{"step": 0, "test_loss_mean_model": 2.0}, {"step": 9, "test_loss_mean_model": 3.0, LOSS: 0.1}]
    assert "early_stopping" in diagnose(overfitted, {})[0].remedy


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "unstable"),
    [
        ({}, True),
        ({"aggregation": "median"}, True),
        ({"aggregation": "krum"}, True),
        ({"topology": "hypercube", "n": 8}, True),
        ({"n": 20, "aggregation": "median"}, True),  # not bipartite
        ({"n": 400}, True),
        ({"n": 20}, False),
        ({"n": 25}, False),
        ({"topology": "complete", "aggregation": "median"}, False),
        ({"topology": "complete", "aggregation": "krum", "n": 5}, False),
        ({"topology": "exponential"}, False),
        ({"aggregation": "cs_plus"}, False),
        ({"aggregation": {"name": "trimmed_mean", "attackers": 0}}, False),
        ({"algorithm": "adapt_then_combine"}, False),
        ({"local_steps": 2}, False),
        ({"gossip": {"name": "partial", "share": 0.5}}, False),
    ],
    ids=str,
)
def test_an_unstable_rule_warns_before_training(settings, unstable):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        check_aggregation(dsgd.Run(**{"topology": "torus", "aggregation": "trimmed_mean"} | settings))
    assert any(REMEDY in str(one.message) for one in caught) == unstable


@pytest.mark.thorough
def test_the_trimmed_mean_collapses_on_a_torus_and_the_remedy_helps():
    run = dsgd.Run(topology="torus", aggregation="trimmed_mean", steps=300, snapshot_every=1)
    with pytest.warns(UserWarning, match=REMEDY):
        result = dsgd.train(run, observers=[movement := LastDeviations()])
    assert movement.cosine() < -0.99
    assert [one.partition(":")[0] for one in result.warnings] == [ROSE, FLEW_APART]
    mended = dsgd.train(replace(run, algorithm="adapt_then_combine", snapshot_every=0))
    assert mended.warnings == []
    assert mended.history[-1]["test_accuracy_mean_model"] > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("how", [{}, {"progress": True}, {"out": "a"}], ids=str)
def test_train_warns_a_script_that_never_prints_the_result(how, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.warns(UserWarning, match=ROSE) as caught:
        dsgd.train(n=4, steps=3, lr=30, **how)
    assert [one.filename for one in caught if ROSE in str(one.message)] == [__file__]


@pytest.mark.slow
def test_sweep_warns_once_and_the_warning_moves_no_csv_column(tmp_path):
    with pytest.warns(UserWarning, match=f"{ROSE} in 2 of 3 runs") as caught:
        found = dsgd.sweep([dsgd.Run(n=4, steps=3, lr=lr, algorithm="centralized") for lr in (0.1, 30, 40)], tmp_path)
    assert [one.filename for one in caught if ROSE in str(one.message)] == [__file__]
    with pytest.warns(UserWarning, match=f"{ROSE} in 2 of 3 runs"):
        assert "†" not in str(found.tabulate(flag=False))
    heads = next(csv.reader(found.tabulate(LOSS, "test_loss_mean_model", flag=True).csv().splitlines()))
    assert [head for head in heads if "warning" in head] == heads[-2:]
    rows = [{"values": {}, "metrics": {}, "symptoms": [{"name": ROSE}]}, {"values": {}, "metrics": {LOSS: 1.0}}]
    assert f"{LOSS},warning\n" in csv_of_runs(rows)


@pytest.mark.slow
def test_the_client_drift_of_fedavg_gives_no_warning():
    fedavg = "task=digits task.partition=dirichlet task.partition.alpha=0.1 topology=complete local_steps=8 steps=100"
    result = dsgd.train(dsgd.load_config(None, fedavg.split()))
    assert result.history[-1]["train_loss_replicas_mean"] > 1.2 * result.history[-1][LOSS]
    assert result.warnings == []


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_every_view_of_a_run_warns(dsgd_command, tmp_path):
    status, out, _ = dsgd_command("run", "task=digits", "n=4", "steps=3", "lr=30", "--out", "a")
    assert status == 0
    assert dsgd_command("report", "a")[0] == 0
    result, page = dsgd.load("a"), (tmp_path / "a/report.html").read_text(encoding="utf-8")
    printed = [dsgd_command(*words.split())[1] for words in ("show a", "show a --json", "resume a", "runs .")]
    for text in (out, *printed, repr(result), result._repr_html_(), page):
        assert ROSE in text
    assert "verdicts calm" not in page
    stored = json.loads((tmp_path / "a/summary.json").read_text())
    assert (stored["status"], "symptoms" in stored) == ("ok", False)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_tables_of_a_sweep_mark_only_the_failed_runs(dsgd_command, tmp_path):
    sweep = "task=digits topology=torus aggregation=trimmed_mean lr=0.5 steps=100 batch_size=8"
    out = dsgd_command("run", *sweep.split(), "algorithm=consensus,adapt_then_combine", "--out", "a")[1]
    found = dsgd.load_runs("a")
    table, costs = found.tabulate(flag=True), found.to_target("test_accuracy_mean_model", 0.5).tabulate(flag=True)
    assert "†" not in str(json.loads(dsgd_command("table", "a", "--rows", "algorithm", "--json")[1])["rows"])
    marks = {out: "†", dsgd_command("show", "a")[1]: "†", dsgd_command("table", "a")[1]: "†"}
    marks |= {table.latex(): r"\dagger", table.markdown(): "†", table.csv(): "yes", str(costs): "†"}
    marks |= {file.read_text(): FLEW_APART for file in (tmp_path / "a").glob("*.csv")}
    for text, mark in marks.items():
        lines = [line.lstrip("| ") for line in text.splitlines()]
        assert {line[:5]: mark in line for line in lines if line[:5] in ("conse", "adapt")} == {
            "conse": True,
            "adapt": False,
        }
    printed = [line for line in table.latex().splitlines() if not line.startswith("%")]
    assert rf"$^\dagger$ In at least one run: {ROSE}, or {FLEW_APART}." in printed[-2]
    assert str(found.tabulate("test_accuracy_mean_model", "bytes_sent", flag=True).rows).count("†") == 1
    assert dsgd_command("report", "a")[0] == 0
    for text in (out, str(table), (tmp_path / "a/report.html").read_text(encoding="utf-8")):
        assert f"{FLEW_APART} in 1 of 2 runs; try {REMEDY}" in text


def test_an_attacked_report_shows_the_averaged_model_and_the_mean_accuracy(tmp_path):
    last = dsgd.train(n=4, steps=5, lr=1.0, attack="sign_flip", out=tmp_path / "a").history[-1]
    shown = {note: float(value) for name, value, note in cards(read_record(tmp_path / "a")) if "accuracy" in name}
    expected = {
        "averaged honest model": last["test_accuracy_mean_model"],
        "over the honest replicas": last["test_accuracy_replicas_mean"],
    }
    assert shown == pytest.approx(expected, abs=1e-3)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:loss stalled")
def test_a_warm_start_need_not_improve(tmp_path):
    settings = {"model": "linear", "n": 2, "steps": 100, "lr": 1e-6, "metrics": ["accuracy"]}
    with pytest.warns(UserWarning, match=STALLED):
        dsgd.train(**settings, out=tmp_path / "cold")
    warm = dsgd.train(**settings, pretraining={"name": "saved", "path": str(tmp_path / "cold")}, out=tmp_path / "warm")
    assert warm.warnings == diagnose_folder(warm.history, warm.folder) == []
