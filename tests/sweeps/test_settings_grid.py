"""`dsgd.sweep` takes a dict of lists."""

import json

import networkx as nx
import numpy as np
import pytest
from torch import nn

import dsgd
from dsgd.data import Digits, Dirichlet
from dsgd.sweeps.settings_grid import SettingsGrid, runs_of


@pytest.mark.slow
def test_a_dict_gives_the_runs_of_the_command_line(dsgd_command):
    settings = {"task.partition.alpha": [1, 10], "task.partition": "dirichlet", "topology": ["ring", "base_k"]}
    found = dsgd.sweep(settings | {"n": 4, "lr": 1, "epochs": 1, "clip_norm": 1, "model.widths": (8,)}, "out")
    assert str(next(iter(found))) == "task.partition.alpha=1 topology=ring"
    words = "task=digits task.partition=dirichlet task.partition.alpha=1,10 topology=ring,base_k n=4 lr=1 epochs=1"
    summary = json.loads(
        dsgd_command("run", *words.split(), "clip_norm=1", "model.widths=[8]", "--out=out", "--json")[1]
    )
    assert (summary["trained"], len(summary["runs"])) == (0, 4)
    assert [*dsgd.sweep({"lr": dsgd.Run(n=3, steps=1)}, "named")] == ["lr"]
    assert len(dsgd.sweep({"n": 3, "steps": 1}, "single")) == 1


def test_objects_mix_with_dotted_keys():
    nets = [nn.Sequential(nn.Flatten(), nn.Linear(64, 10, bias)) for bias in (True, False)]
    data, optimizer = Digits(256, 8), {"name": "sgd"}
    settings = {"model": nets, "task.partition.alpha": np.array([2.0]), "seed": range(1, 2), "n": 3}
    settings |= {"optimizer": [optimizer], "optimizer.momentum": 0.5}
    same = {"n": 3, "seed": 1, "optimizer": {"momentum": 0.5}}
    for task in ({"task": data, "task.partition": "dirichlet"}, {"task": dsgd.Task(data, Dirichlet(9))}):
        runs = runs_of(None, settings | task)
        assert [*runs.values()] == [dsgd.Run(dsgd.Task(data, Dirichlet(2.0)), net, **same) for net in nets]
    assert ([key["model"] for key in runs], optimizer) == (["Sequential #1", "Sequential #2"], {"name": "sgd"})


@pytest.mark.parametrize("settings", [{"metrics": ["consensus", lambda model: 1.0]}, {"twins": ["sam"]}, {"twins": []}])
def test_an_unambiguous_list_of_components_is_one_value(settings):
    assert [*runs_of(None, settings).values()] == [dsgd.Run(**settings)]


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"model.widths": [64, 32]}, r"write \[\[64, 32\]\]"),
        ({"topology": {"caves": nx.path_graph(4), "hubs": "star"}}, r"topology=dsgd.named\({'caves': ..., 'hubs'"),
        ({"task": (np.zeros(4), np.zeros(4)), "task.partition": "dirichlet"}, r"expected \(train, test\)"),
    ],
)
def test_a_near_miss_names_its_remedy(settings, remedy):
    with pytest.raises(ValueError, match=remedy):
        runs_of(None, settings)


@pytest.mark.parametrize(
    "settings",
    [
        {"lr": []},
        {"lr": [0.1, 0.1]},
        {"twins": ["plain", "sam"]},
        {"seed": (0, 1)},
        {"model.widths": [64, 32]},
        {"optimizer.momentun": [0.9]},
        {"task.size": 64, "task": Digits()},
        {"n": 5, "topology": [nx.path_graph(4), "ring"]},
        {"batch_size": [8, 9999]},
    ],
)
def test_a_wrong_setting_is_named_before_anything_is_written(settings, tmp_path):
    with pytest.raises(ValueError, match=f"^{next(iter(settings))}"):
        dsgd.sweep(settings, tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_a_grid_takes_labels_and_other_values_and_reads_its_data_once():
    calls = []

    def data():
        calls.append(1)
        return Digits(256, 8)

    grid = SettingsGrid(dsgd.Run(n=4, learning_rate="cosine"), {"task": data, "lr": [0.1, 0.2], "seed": range(2)})
    assert grid.values == {"lr": [0.1, 0.2], "seed": [0, 1]}
    assert grid(lr=0.4, seed=7) == dsgd.Run(Digits(256, 8), n=4, learning_rate="cosine", lr=0.4, seed=7)
    assert (len(grid.runs()), len(calls)) == (4, 1)


def test_new_seeds_replace_those_of_tuned_runs():
    rates = {"ring": 0.2, "star": 0.4}
    runs = dsgd.grid(lambda **one: dsgd.Run(lr=rates[one["topology"]], **one), topology=[*rates], seed=[0, 1])
    tuned = {key.shown_as(key.extended("lr", run.lr)): run for key, run in runs.items()}
    derived = runs_of(tuned, {"seed": range(2, 5), "steps": 3})
    assert [*map(dict, derived)] == [{"topology": graph, "seed": seed} for graph in rates for seed in (2, 3, 4)]
    assert all(run == dsgd.Run(**dict(key.shown), steps=3) for key, run in derived.items())
    assert [key["seed"] for key in runs_of(tuned, {"seed": 9})] == [9, 9]
    with pytest.raises(ValueError, match=r"^topology: got several different runs"):
        runs_of(tuned, {"topology": ["complete"]})
