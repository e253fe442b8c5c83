"""Swept values have the same names, order and colours in every reader."""

import json
import re
from functools import partial
from pathlib import Path

import networkx as nx
import pytest
from matplotlib.figure import Figure
from torch import nn

import dsgd
from dsgd.data import Dirichlet
from dsgd.errors import KnobError
from dsgd.study.analysis.keys import Key
from dsgd.study.analysis.names import labelled, with_names
from tests.helpers.sweeps import LOSS, TINY

SMALL = {name: value for name, value in TINY.items() if name != "n"} | {"steps": 2}
GRAPHS = {"hubs": nx.star_graph(3), "caves": nx.path_graph(4), "loops": nx.cycle_graph(5)}
NAMES = [*GRAPHS]


def make(net, **settings):
    return dsgd.Run(**SMALL | settings, topology=GRAPHS.get(net, net))


def sweep(topology, **settings):
    return dsgd.sweep(SMALL | {"topology": topology} | settings, "out")


def names_in(text):
    return [*dict.fromkeys(re.findall("|".join(NAMES), str(text)))]


def colours(figure):
    legends = [*figure.legends, *filter(None, (axes.get_legend() for axes in figure.axes))]
    entries = (pair for legend in legends for pair in zip(legend.get_texts(), legend.legend_handles, strict=True))
    return [(name, line.get_color()) for text, line in entries for name in names_in(text.get_text())]


def counts():
    return [(name, len(runs)) for (name,), runs in dsgd.load_runs("out").groups("topology").items()]


@pytest.mark.parametrize(
    ("values", "names"),
    [
        ([nx.Graph(name="caves"), nx.Graph(), nx.Graph(), "ring"], ["caves", "Graph #2", "Graph #3", "ring"]),
        ([nx.Graph(name="ring"), "ring"], ["ring #1", "ring"]),
        ([nn.Linear, make, partial(nn.Linear, 3, bias=False)], ["Linear", "make", "Linear(3, bias=False)"]),
        ([Dirichlet(7.0), 0.5], ["dirichlet(alpha=7.0)", "0.5"]),
        (dsgd.named({"small world": [1]}, values=2), ["small world", "values"]),
    ],
)
def test_values_have_the_same_names_in_a_sweep_and_in_a_grid(values, names):
    for runs in ({Key(x=label): x for label, x in labelled(values).items()}, dsgd.grid(lambda x: x, x=values)):
        assert [*map(str, with_names(runs))] == [f"x={name}" for name in names]
        assert [*runs.values()] == values


@pytest.mark.parametrize("values", [["ring"], {1: "ring"}, {"": "ring"}, {"a\nb": "ring"}, {"twice": "ring"}])
def test_wrong_names_are_refused(values):
    with pytest.raises(KnobError, match=r"^named: "):
        dsgd.named(values, twice="star")


SWEEPS = {
    "named": lambda: SMALL | {"topology": dsgd.named(GRAPHS)},
    "keywords": lambda: dsgd.grid(make, net=NAMES, seed=[0, 1]),
    "tuned": lambda: dsgd.tune(make, net=dsgd.named(GRAPHS), by=["net"], lr=[0.2, 0.3], widen=0),
}


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:lr. the learning rate")
@pytest.mark.parametrize("kind", SWEEPS)
def test_all_readers_agree_in_names_order_and_colours(kind, dsgd_command, monkeypatch):
    returned, loaded = dsgd.sweep(SWEEPS[kind](), "out"), dsgd.load_runs("out")
    assert [*loaded] == [*returned]
    assert loaded.markdown() == returned.markdown()
    expected = colours(returned.plot())
    assert [name for name, _ in expected] == NAMES
    assert colours(loaded.plot()) == expected

    drawn, save = [], Figure.savefig

    def save_and_note(figure, *arguments, **options):
        drawn.append(colours(figure))
        save(figure, *arguments, **options)

    monkeypatch.setattr(Figure, "savefig", save_and_note)
    for command, *options in (["plot", "--out=a.svg"], ["report"]):
        drawn.clear()
        dsgd_command(command, "out", *options)
        assert [*dict.fromkeys(next(filter(None, drawn)))] == expected, command
    for command, *options in (["table"], ["compare"], ["show"], ["runs"], ["landscape", "--points=3", "--out=b.svg"]):
        text = dsgd_command(command, "out", *options)[1]
        assert names_in(text) == NAMES, command
        assert not re.search(r"\s[0-9a-f]{8}|edges", text), command


@pytest.mark.slow
def test_renaming_trains_nothing_and_old_labels_select(dsgd_command):
    sweep([*GRAPHS.values()])
    returned = sweep([nx.Graph(graph, name=name) for name, graph in GRAPHS.items()])
    loaded = dsgd.load_runs("out")
    assert len([*Path("out/runs").iterdir()]) == 3
    assert returned[Key(topology="Graph #3")] == loaded[Key(topology="loops")]
    for results, old in ((returned, "Graph #3"), (loaded, "5 edges")):
        assert results.values_of("topology") == NAMES
        assert results.select(graph=old).values_of("topology") == ["loops"]
        assert names_in(results.tabulate(rows={"topology": [old, "hubs"]})) == ["loops", "hubs"]
        assert results.tabulate(rows="topology").columns[1] == "n"
    assert loaded.select(rows=next(iter(loaded))["rows"]).values_of("topology") == ["hubs"]
    assert names_in(dsgd_command("runs", "out")[1]) == NAMES
    assert "settings" not in json.loads(dsgd_command("runs", "out", "--json")[1])[0]


@pytest.mark.thorough
def test_later_calls_keep_names_and_order(dsgd_command):
    hubs, caves, loops = GRAPHS.values()
    sweep([hubs, caves], seed=[0])
    sweep(dsgd.named(hubs=hubs, caves=caves), seed=[1])
    sweep(dsgd.named(loops=loops), seed=[0, 1])
    sweep(hubs, seed=[2])
    assert counts() == [("hubs", 3), ("caves", 2), ("loops", 2)]
    assert dsgd_command("resume", "out", "steps=3")[0] == 0
    assert counts() == [("hubs", 3), ("caves", 2), ("loops", 2)]
    sweep(dsgd.named(c=loops, a=hubs, b=caves), seed=range(3), steps=4)
    assert counts() == [("c", 3), ("a", 3), ("b", 3)]


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:out. its commands")
def test_one_name_never_pools_two_graphs():
    sweep(dsgd.named(a=GRAPHS["hubs"], b="ring"), seed=[0])
    sweep(dsgd.named(a=GRAPHS["caves"], b="ring"), seed=[1])
    assert len(dsgd.load_runs("out").tabulate().rows) == 3


@pytest.mark.slow
def test_free_keywords_and_recorded_settings_both_select_and_pair():
    graphs = {"hubs": "star", "caves": "ring"}
    dsgd.sweep(dsgd.grid(lambda net, trial: make(graphs[net], n=4, seed=trial), net=[*graphs], trial=[0, 1]), "out")
    loaded = dsgd.load_runs("out")
    assert dict(next(iter(loaded))) == {"graph": "star", "seed": 0}
    gains = [loaded.final(LOSS, net="hubs").minus(loaded.final(LOSS, net="caves"))]
    assert gains == [loaded.final(LOSS, graph="star").minus(loaded.final(LOSS, topology="ring"))]
    assert [row[0] for row in loaded.tabulate().rows] == ["hubs", "caves"]
    assert [row[0] for row in loaded.tabulate(rows="graph").rows] == ["star", "ring"]
    assert len(loaded.tabulate(over="graph").rows) == 1


@pytest.mark.thorough
def test_a_name_that_is_also_a_component_selects_only_its_own_runs():
    sweep("ring", model=dsgd.named(mlp="mlp", narrow={"name": "mlp", "widths": [2]}, linear="linear"))
    assert len(dsgd.load_runs("out").select(model="mlp")) == 1


@pytest.mark.thorough
def test_data_frames_have_the_names():
    pytest.importorskip("pandas")
    runs = dsgd.grid(make, net=[nx.Graph(graph, name=name) for name, graph in GRAPHS.items()])
    for results in (dsgd.sweep(runs, "out"), dsgd.load_runs("out")):
        for frame in (results.table(), results.to_dataframe()):
            assert ([*frame["net"].unique()], [*frame["n"].unique()]) == (NAMES, [4, 5])


@pytest.mark.thorough
def test_a_swept_equivalence_has_the_names():
    runs = dsgd.grid(make, net=[nx.Graph(graph, name=name) for name, graph in GRAPHS.items()])
    found = dsgd.equivalence(runs, seeds=1, points=1, examples=8, lr_factors=(), out="out")
    assert [arm.settings["net"] for arm in found.arms.values()] == dsgd.load_runs("out").values_of("net") == NAMES


@pytest.mark.slow
def test_plain_values_keep_the_order_of_the_latest_call():
    for graphs in (["ring", "star"], ["star", "ring"]):
        sweep(graphs, n=4)
        assert dsgd.load_runs("out").values_of("topology") == graphs
