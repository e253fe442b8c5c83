"""A sweep's tables name what differs between its runs."""

from pathlib import Path

import networkx as nx
import pytest
from torch import nn

import dsgd
from tests.helpers.sweeps import WORDS, summary_of


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))


def labels(**settings):
    dsgd.sweep({"steps": 1, **settings}, "out")
    return [row["label"] for row in summary_of(Path("out"))["runs"]]


@pytest.mark.slow
def test_models_have_a_number_only_if_they_share_a_name():
    found = labels(n=3, model=[net, net(), net()])
    assert found == ["model=net", "model=Sequential #2", "model=Sequential #3"]
    assert [key.fits({"model": "Sequential"}) for key in dsgd.load_runs("out")].count(True) == 2


@pytest.mark.slow
def test_the_graphs_of_a_list_of_runs_are_named_by_their_edges():
    graphs = [nx.cycle_graph(4), nx.path_graph(4), nx.star_graph(3)]
    dsgd.sweep([dsgd.Run(topology=graph, steps=1) for graph in graphs], "out")
    assert dsgd.load_runs("out").values_of("graph") == ["4 edges", "3 edges #1", "3 edges #2"]


def test_a_setting_that_one_command_leaves_out_shows_its_value(dsgd_command):
    for more in ([], ["fusion=never"]):
        dsgd_command("run", *WORDS, "steps=1", "--sweep", "--out", "out", *more)
    assert [line.split(",")[0] for line in Path("out/table.csv").read_text().splitlines()] == [
        "fusion",
        "auto",
        "never",
    ]
