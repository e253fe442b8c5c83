"""Sweeps that are refused before they train: too many runs, and graphs of sizes that nobody chose."""

from pathlib import Path

import networkx as nx
import pytest

import dsgd
from dsgd.config_parsing.sweeps import read_sweep
from dsgd.errors import UserError
from dsgd.storage import run_count
from dsgd.sweeps.settings_grid import runs_of

RUN = dsgd.Run(model="linear", n=3, steps=1)
HUNDRED = [0.001 * k for k in range(1, 101)]
MANY = range(10**7)


def never(**settings):
    raise AssertionError("a run was built")


@pytest.mark.parametrize(
    ("call", "runs"),
    [
        (lambda out: dsgd.sweep(RUN, seed=MANY, out=out), 10**7),
        (lambda out: dsgd.sweep(RUN, seed=range(10**30), out=out), 10**30),
        (lambda out: dsgd.sweep([RUN] * 20, seed=range(100), lr=HUNDRED, out=out), 200_000),
        (lambda out: dsgd.grid(never, seed=MANY, n=[2, 4]), 2 * 10**7),
        (lambda out: dsgd.tune(never, lr=[0.1, 0.2], seed=MANY, out=out), 2 * 10**7),
        (lambda out: dsgd.tune(RUN, lr=[0.1, 0.2], tune_on={"seed": MANY}, out=out), 10**7),
        (lambda out: dsgd.tune({"a": RUN, "b": RUN}, lr=HUNDRED, seed=range(1000), out=out), 200_000),
        (
            lambda out: dsgd.tune(RUN, search=["lr", "clip_norm"], lr=HUNDRED, clip_norm=HUNDRED, seed=range(11)),
            110_000,
        ),
        (lambda out: dsgd.equivalence(RUN, seed=MANY, out=out), 10**7),
        (lambda out: dsgd.equivalence(RUN, seeds=20_000, batches=[3, 6], lr_factors=[0.5, 2], out=out), 120_000),
        (lambda out: read_sweep([f"{key}={','.join(map(str, HUNDRED))}" for key in "abc"]), 10**6),
    ],
)
def test_too_many_runs_are_refused_at_once(call, runs, tmp_path):
    with pytest.raises(UserError, match=f"got {runs:,} runs .*at most 100,000"):
        call(tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_the_limit_counts_only_what_is_swept(monkeypatch):
    assert len([*read_sweep([f"seed={','.join(map(str, range(2000)))}"]).choices()]) == 2000
    monkeypatch.setattr(run_count, "MOST_RUNS", 2)
    assert len(runs_of(RUN, {"seed": range(2), "metrics": ["consensus", "accuracy"]})) == 2


@pytest.mark.parametrize("other", [nx.path_graph(5), {"graph": "star", "n": 5}])
def test_compared_graphs_need_n_if_one_has_the_default_size(other, tmp_path):
    settings = {"model": "linear", "steps": 1, "topology": ["ring", other]}
    for call in (dsgd.sweep, dsgd.equivalence, lambda **given: dsgd.tune(lr=[0.1, 0.2], **given)):
        with pytest.raises(UserError, match=r"^n: .*expected n=5"):
            call(**settings, out=tmp_path / "out")
    assert not [*tmp_path.rglob("config.yaml")]


@pytest.mark.parametrize(
    ("base", "settings", "sizes"),
    [
        (None, {"topology": [nx.path_graph(5), "ring"], "n": 5}, [5, 5]),
        (None, {"topology": [nx.path_graph(5), {"graph": "ring", "n": 16}]}, [5, 16]),
        (None, {"topology": [nx.path_graph(16), "ring"]}, [16, 16]),
        (None, {"topology": [nx.path_graph(5), nx.path_graph(6)]}, [5, 6]),
        (RUN, {"topology": [nx.path_graph(5), "ring"]}, [5, 3]),
    ],
)
def test_chosen_sizes_may_differ(base, settings, sizes):
    assert [run.n for run in runs_of(base, settings).values()] == sizes


@pytest.mark.slow
def test_a_graph_file_beside_a_named_graph_needs_n(dsgd_command):
    Path("net.edgelist").write_text("0 1\n1 2\n2 3\n")
    words = ["run", "task=digits", "model=linear", "steps=1", "--out", "out"]
    status, _, said = dsgd_command(*words, "topology=net.edgelist,ring")
    assert (status, "expected n=4" in said, Path("out").exists()) == (2, True, False)
    assert dsgd_command(*words, "topology=net.edgelist,ring", "n=4")[0] == 0
    assert dsgd_command(*words, "topology=net.edgelist,{graph: ring, n: 16}")[0] == 0
