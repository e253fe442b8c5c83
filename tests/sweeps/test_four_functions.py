"""`train`, `sweep`, `tune` and `equivalence` take an optional run and the same settings."""

import json
from functools import partial

import networkx as nx
import pytest
import torch

import dsgd
from dsgd.gradients import Sam
from dsgd.study import Key, Results
from dsgd.sweeps.sweep import SweepJob
from tests.helpers.sweeps import TINY, WORDS, states

pytestmark = pytest.mark.filterwarnings("ignore:lr. the")

ACCURACY = "test_accuracy_mean_model"
BASE = {"task": {"name": "digits", "partition": "dirichlet"}, "topology": {"graph": "ring", "weights": "lazy"}}
BASE |= {"n": 6, "lr": 0.5, "steps": 4, "batch_size": 4, "model": "linear"}
CHANGES = {"topology": "star", "learning_rate": "cosine", "task.partition.alpha": 5}


class Built(Exception):
    pass


@pytest.fixture
def job_of(monkeypatch):
    """Return the job that a call builds, without executing it."""

    def execute(job, *_):
        raise Built(job)

    def built(function, *arguments, **settings):
        monkeypatch.setattr(f"{function.__module__}.execute", execute)
        with pytest.raises(Built) as raised:
            function(*arguments, **settings, out="unused")
        return raised.value.args[0]

    return built


@pytest.fixture
def scored(monkeypatch):
    """Replace a tuning's training: the best learning rate is a tenth of the run's n, and 3.2 diverges."""

    def history(run):
        last = {"diverged": 1.0} if run.lr > 3 else {ACCURACY: 0.9 - abs(run.lr - run.n / 10) / 10}
        return [{"step": 0, ACCURACY: 0.1}, {"step": 4} | last]

    def train(runs, trainer):
        return Results({key: history(run) for key, run in runs.items()})

    monkeypatch.setattr("dsgd.sweeps.tuning_job.train_runs", train)


@pytest.mark.parametrize("form", ["a run and changes", "keywords", "a dict"])
def test_all_four_keep_what_is_not_named(job_of, form):
    whole = BASE | {"topology": {"graph": "star", "weights": "lazy"}, "learning_rate": "cosine"}
    whole["task"] = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 5}}
    expected = dsgd.Run(**whole)
    first, settings = {
        "a run and changes": (dsgd.Run(**BASE), CHANGES),
        "keywords": (None, whole),
        "a dict": (whole, {}),
    }[form]
    if form != "a dict":
        assert dsgd.train(first, **settings).run == expected
    assert job_of(dsgd.sweep, first, **settings, seed=range(2)).runs["seed=0"] == expected
    assert job_of(dsgd.equivalence, first, **settings).plans[Key()].run == expected
    assert [*job_of(dsgd.tune, first, **settings | {"lr": [0.1, 0.5]}).samples()][1] == expected


def test_an_equivalence_sweeps_settings_and_takes_a_range_of_seeds(job_of):
    plans = job_of(dsgd.equivalence, dsgd.Run(**TINY), n=[3, 4], seed=range(7, 9)).plans
    assert [(str(key), plan.run.seed, plan.seeds) for key, plan in plans.items()] == [("n=3", 7, 2), ("n=4", 7, 2)]


@pytest.mark.usefixtures("scored")
def test_each_compared_setting_is_tuned_separately_as_by_the_command(dsgd_command, job_of):
    rates = [0.1, 0.2, 0.4, 0.8, 1.6]
    graphs = dsgd.named(pair=nx.path_graph(2), eight=nx.cycle_graph(8))
    tuned = dsgd.tune(dsgd.Run(**TINY), topology=graphs, lr=rates, seed=[0, 1])
    out = dsgd_command("tune", *WORDS, "n=2,8", "lr=0.1,0.2,0.4,0.8,1.6", "--json")[1]
    assert [tuned.rate(topology="pair"), tuned.rate(topology="eight")] == [0.2, 0.8]
    assert [row["best"] for row in json.loads(out)["table"]] == [0.2, 0.8]
    assert "<td>eight</td><td>0.8</td>" in tuned._repr_html_()
    assert "seed=range(2, 5)" in tuned._repr_html_()
    final = job_of(dsgd.sweep, tuned, seed=[5]).runs
    assert {label: run.lr for label, run in final.items()} == {
        "topology=pair seed=5": 0.2,
        "topology=eight seed=5": 0.8,
    }
    assert len(dsgd.tune(dsgd.Run(**TINY), topology=graphs, lr=rates, by=[]).choices) == 1
    assert len(dsgd.tune(dsgd.Run, topology=graphs, lr=rates).choices) == 2  # a function too
    plans = job_of(dsgd.equivalence, tuned, seed=range(2, 4)).plans
    assert [(str(key), plan.run.lr) for key, plan in plans.items()] == [("topology=pair", 0.2), ("topology=eight", 0.8)]


@pytest.mark.usefixtures("scored")
def test_a_tuning_has_a_data_frame(monkeypatch):
    monkeypatch.setattr("dsgd.sweeps.tuned.import_pandas", lambda: type("pandas", (), {"DataFrame": list}))
    rows = dsgd.tune(**TINY | {"n": [4]}, lr=[0.2, 0.4, 1.6, 3.2]).to_dataframe()
    assert rows[1] == {"n": 4, "lr": 0.4, "score": 0.9, "failed": False, "chosen": True}
    assert [(row["failed"], row["chosen"]) for row in rows[2:]] == [(False, False), (True, False)]


@pytest.mark.slow
def test_a_recorded_tuning_of_objects_gives_the_same_runs(dsgd_command):
    swept = {"gradient": [Sam(0.1), "plain"], "topology": [nx.path_graph(3)], "lr": [0.1, 0.2]}
    tuned = dsgd.tune(dsgd.Run(**TINY, epochs=1, clip_norm=2), **swept, widen=0, out="out")
    status, out, err = dsgd_command("resume", "out", "--json")
    assert status == 0, err
    scores = [[one["score"] for one in row["scores"]] for row in json.loads(out)["table"]]
    assert scores == [[*choice.means.values()] for choice in tuned.choices.values()]
    assert states("out/tuning") == ["finished"] * 4


@pytest.mark.parametrize(
    ("call", "key"),
    [
        (lambda: dsgd.equivalence(seed=[0, 2]), "seed"),
        (lambda: dsgd.equivalence(seed=range(3), seeds=2), "seeds"),
        (lambda: dsgd.sweep([dsgd.Run(seed=0), dsgd.Run(seed=1)], "unused", seed=[5, 6]), "runs"),
        (lambda: dsgd.tune(n=[2, 4], clip_norm=[1, 2]), "search"),
        (lambda: dsgd.tune(dsgd.grid(dsgd.Run, n=[2, 4]), lr=[0.1, 0.2]), "make"),
        (lambda: dsgd.tune(lr=[0.1, 0.2], by=["n"]), "by"),
    ],
)
def test_an_ambiguous_call_names_its_key(call, key):
    with pytest.raises(dsgd.UserError) as raised:
        call()
    assert raised.value.key == key


@pytest.mark.usefixtures("scored")
def test_a_key_shows_the_rate_that_is_trained(job_of):
    tuned = dsgd.tune(**TINY, lr=[0.15, 0.3, 0.6])
    for change, lr in [({"seed": 1}, 0.3), ({"learning_rate": 0.01}, 0.01)]:
        (key,) = job_of(dsgd.sweep, tuned, **change).keys.values()
        assert dict(key.shown)["lr"] == lr


def test_unnamed_graphs_keep_their_numbers_in_later_rounds(job_of):
    graphs = [nx.path_graph(4), nx.star_graph(3), nx.cycle_graph(4)]
    job = job_of(dsgd.tune, dsgd.Run, topology=graphs, by=["topology"], lr=[0.1, 0.2])
    assert [*SweepJob.of(job._round({Key(topology=graphs[2]): [0.4]})).runs] == ["topology=Graph #3 lr=0.4"]


def test_a_restated_option_of_a_torch_optimizer_gives_the_same_run():
    run = dsgd.Run(optimizer=partial(torch.optim.AdamW, weight_decay=0.05), lr=0.01)
    assert run.with_settings(optimizer={"weight_decay": 0.05}).describe() == run.describe()


def test_a_kept_partition_that_pools_clients_is_refused():
    client = torch.utils.data.TensorDataset(torch.arange(8.0).view(4, 2), torch.tensor([0, 1, 0, 1]))
    run = dsgd.train(**TINY | {"task": {"partition": "dirichlet"}}, steps=1).run
    clients = dsgd.data.per_replica([client] * 3, client)
    with pytest.raises(ValueError, match=r"partition dirichlet pools; expected dsgd\.Task"):
        run.with_settings(task=clients)
    assert run.with_settings(task=dsgd.Task(clients)).task.partition == dsgd.data.Iid()
    assert run.with_settings(**{"task": clients, "task.partition": "dirichlet"}).task.partition == run.task.partition
