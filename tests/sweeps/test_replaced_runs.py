"""A run replaces another only if their settings agree, apart from length, evaluation, and digests of code and data."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import dsgd
from dsgd.storage.run_index import Entry, Request
from dsgd.sweeps.results.run_store import read_store, replacements
from tests.helpers.sweeps import TINY, WORDS, seeded, states

pytestmark = pytest.mark.filterwarnings("error:.*(left out|also differ|several runs with one label)")

RELEASED = Path(__file__).parents[1] / "released"
RATES = [(0.1, 0), (0.1, 1), (0.5, 0), (0.5, 1)]
CONFIG = dsgd.Run(**TINY, steps=2).describe() | {
    "task": {"name": "Own", "of": "rows", "sha256": "a", "partition": {"name": "iid"}},
    "model": {"name": "net", "sha256": "a", "smooth": False},
}
LOOPS = {
    "grid": lambda lr: seeded(lr=lr, steps=1),
    "settings": lambda lr: TINY | {"lr": lr, "seed": [0, 1], "steps": 1},
    "list": lambda lr: [*seeded(lr=lr, steps=1).values()],
}
# The key of a run, and the fields of its request. A tuning is requested like a call or a command.
REQUESTS = {
    "call": ({"seed": 0}, {}),
    "list": ({}, {}),
    "command": ({"seed": 0}, {"fixed": {"file": "my.yaml"}, "command": "dsgd run my.yaml seed=0 --sweep"}),
    "equivalence": ({"batch": 12, "seed": 0}, {}),
    "study": ({"label": "ring"}, {}),
}
SAME_RUN = {
    "length": {"steps": 4},
    "unit of length": {"steps": None, "epochs": 1.0},
    "evaluation": {"measure_every": 1, "metrics": []},
    "code": {"model": CONFIG["model"] | {"sha256": "b"}},
    "data": {"task": CONFIG["task"] | {"sha256": "b"}},
    "plug-in": {"plugins": [{"file": "own.py", "sha256": "b"}]},
}
OTHER_RUN = {
    "learning rate": {"learning_rate": {"name": "constant", "lr": 0.5}},
    "model": {"model": CONFIG["model"] | {"name": "deeper_net"}},
    "partition": {"task": CONFIG["task"] | {"partition": {"name": "shards"}}},
    "network": {"network": {"name": "wan"}},
    "twins": {"twins": [{"name": "centralized"}]},
    "length and batch size": {"steps": 4, "batch_size": 8},
}


def request(kind, order, **changed):
    key, fields = REQUESTS[kind]
    return Request([Entry(f"run-{order}", "label", key, "digest", CONFIG | changed)], order=order, **fields)


def rates_and_seeds(folder):
    return sorted((key["lr"], key["seed"]) for key in dsgd.load_runs(folder))


@pytest.mark.slow
@pytest.mark.parametrize("form", LOOPS)
def test_a_loop_of_calls_adds_runs(form):
    for lr in (0.1, 0.5):
        dsgd.sweep(LOOPS[form](lr), "rates")
    assert rates_and_seeds("rates") == RATES
    assert len(dsgd.load_runs("rates").tabulate().rows) == 2


@pytest.mark.parametrize("indexed", [True, False], ids=["0.4", "without an index"])
def test_a_stored_loop_has_all_its_runs(indexed):
    shutil.copytree(RELEASED / "0.4.0/folders/rates", "rates")
    if not indexed:
        shutil.rmtree("rates/run_index")
    assert rates_and_seeds("rates") == RATES


@pytest.mark.parametrize("kind", REQUESTS)
def test_only_length_evaluation_and_digests_may_differ(kind):
    for second in REQUESTS.keys() & {kind, "call", "command"}:
        replacing = [
            name
            for name, changed in (SAME_RUN | OTHER_RUN).items()
            if replacements(Path(), [request(kind, 1), request(second, 2, **changed)])
        ]
        assert replacing == [*SAME_RUN], second


def test_a_run_of_an_earlier_release_is_compared_by_the_settings_that_it_recorded():
    old = replace(request("list", 0), entries=[Entry("old", "label", config=CONFIG)])
    assert [*replacements(Path(), [old, request("call", 1, model=CONFIG["model"] | {"later_field": 1})])] == ["old"]
    for changed in OTHER_RUN.values():
        assert replacements(Path(), [old, request("call", 1, **changed)]) == {}


@pytest.mark.slow
def test_a_longer_call_replaces_only_the_runs_of_its_own_settings():
    for lr, steps in [(0.1, 1), (0.5, 1), (0.1, 2)]:
        dsgd.sweep(seeded([0], lr=lr, steps=steps), "rates")
    assert states("rates") == ["replaced", "finished", "finished"]


@pytest.mark.slow
def test_a_longer_call_with_fewer_seeds_warns():
    for seeds, steps in [([0, 1], 1), ([0], 2)]:
        dsgd.sweep(seeded(seeds, steps=steps), "rates")
    (warning,) = read_store(Path("rates")).warnings
    assert "1 of the runs still count" in warning


@pytest.mark.slow
def test_calls_with_other_settings_and_other_seeds_warn():
    for seeds, lr in [([0, 1], 0.1), ([0], 0.5)]:
        dsgd.sweep(seeded(seeds, lr=lr, steps=1), "rates")
    assert states("rates") == ["finished"] * 3
    (warning,) = read_store(Path("rates")).warnings
    assert "learning_rate" in warning


@pytest.mark.slow
def test_an_edited_configuration_file_adds_runs_with_a_warning(dsgd_command):
    for lr in (0.1, 0.5):
        Path("my.yaml").write_text(json.dumps(TINY | {"steps": 1, "lr": lr}))
        assert dsgd_command("run", "my.yaml", "seed=0,1", "--out", "rates")[0] == 0
    with pytest.warns(UserWarning, match="also differ in learning_rate"):
        assert rates_and_seeds("rates") == RATES
    assert Path("rates/runs.csv").read_text().startswith("lr,seed,")
    table = [line.split(",")[:2] for line in Path("rates/table.csv").read_text().splitlines()]
    assert table == [["lr", "runs"], ["0.1", "2"], ["0.5", "2"]]


@pytest.mark.slow
@pytest.mark.parametrize("graphs", [["ring"], ["ring", "star"]], ids=["some replaced", "all replaced"])
def test_a_call_keeps_the_names_of_a_command_s_settings(dsgd_command, graphs):
    assert dsgd_command("run", *WORDS, "steps=2", "topology.graph=ring,star", "seed=0,1", "--out", "out")[0] == 0
    settings = TINY | {"steps": 2, "measure_every": 1}
    runs = dsgd.grid(lambda graph, seed: dsgd.Run(**settings, topology=graph, seed=seed), graph=graphs, seed=[0, 1])
    dsgd.sweep(runs, "out")
    summary = json.loads(dsgd_command("show", "out", "--json")[1])["summary"]
    assert sorted((row["values"]["graph"], row["runs"]) for row in summary["table"]) == [
        ("ring", 2),
        ("star", 2),
    ]
    assert {frozenset(row["values"]) for row in summary["runs"]} == {frozenset(["topology.graph", "seed"])}


def test_a_longer_call_whose_schedule_follows_the_length_warns():
    for steps in (2, 4):
        schedule = {"name": "multistep", "warmup": steps // 2}
        dsgd.sweep(seeded([0], learning_rate=schedule, steps=steps), "rates")
    assert states("rates") == ["finished"] * 2
    (warning,) = read_store(Path("rates")).warnings
    assert "learning_rate, steps" in warning


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_an_equivalence_with_other_twins_counts_each_seed_once():
    run = dsgd.Run(**TINY | {"n": 4}, steps=2)
    for baseline in (True, False):
        dsgd.equivalence(run, baseline=baseline, seeds=2, points=1, examples=16, lr_factors=[], out="twice")
    assert states("twice") == ["replaced", "replaced", "finished", "finished"]
