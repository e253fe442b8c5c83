"""Swept values have the same names, order and colours in every reader."""

import json
import re
from functools import partial
from pathlib import Path

import networkx as nx
import pytest
import yaml
from matplotlib.figure import Figure
from torch import nn, optim

import dsgd
from dsgd.analysis.keys import Key
from dsgd.analysis.names import labelled, with_names
from dsgd.data import Dirichlet
from dsgd.errors import KnobError
from dsgd.gradients import Sam
from dsgd.study import Results
from tests.helpers.sweeps import LOSS, TINY

SMALL = {name: value for name, value in TINY.items() if name != "n"} | {"steps": 2}
GRAPHS = {"hubs": nx.star_graph(3), "caves": nx.path_graph(4), "loops": nx.cycle_graph(5)}
NAMES = [*GRAPHS]


def make(net, **settings):
    return dsgd.Run(**SMALL | settings, topology=GRAPHS.get(net, net))


def sweep(topology, **settings):
    return dsgd.sweep(topology=topology, out="out", **SMALL | settings)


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
def test_renaming_trains_nothing_and_recorded_values_select(dsgd_command):
    sweep([*GRAPHS.values()])
    returned = sweep([nx.Graph(graph, name=name) for name, graph in GRAPHS.items()])
    loaded = dsgd.load_runs("out")
    assert len([*Path("out/runs").iterdir()]) == 3
    assert returned[Key(topology="loops")] == loaded[Key(topology="loops")]
    for results, old in ((returned, "loops"), (loaded, "5 edges")):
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
    sweep(dsgd.named(a=GRAPHS["hubs"], b={"graph": "ring", "n": 4}), seed=[0])
    sweep(dsgd.named(a=GRAPHS["caves"], b={"graph": "ring", "n": 4}), seed=[1])
    assert len(dsgd.load_runs("out").tabulate().rows) == 3


@pytest.mark.slow
def test_free_keywords_and_recorded_settings_both_select_and_pair():
    graphs = {"hubs": "star", "caves": "ring"}
    dsgd.sweep(dsgd.grid(lambda net, trial: make(graphs[net], n=4, seed=trial), net=[*graphs], trial=[0, 1]), "out")
    loaded = dsgd.load_runs("out")
    assert dict(next(iter(loaded))) == {"net": "hubs", "seed": 0}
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
    graphs = [nx.Graph(graph, name=name) for name, graph in GRAPHS.items()]
    for results in (sweep(graphs), dsgd.load_runs("out")):
        assert yaml.safe_load(yaml.safe_dump(results.values_of("topology"))) == NAMES
        for frame in (results.table(), results.to_dataframe()):
            assert ([*frame["topology"].unique()], [*frame["n"].unique()]) == (NAMES, [4, 5])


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


PATH, FULL, STAR = nx.path_graph(4), nx.complete_graph(4), nx.star_graph(3)


def load_factory(keyword, settings):
    def make_run(seed, **chosen):
        return dsgd.Run(**SMALL | settings[chosen[keyword]], n=4, seed=seed)

    dsgd.sweep(dsgd.grid(make_run, **{keyword: [*settings]}, seed=[0, 1]), "out")
    return dsgd.load_runs("out")


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:out. its commands")
@pytest.mark.parametrize("form", ["keywords", "dict"])
@pytest.mark.parametrize(
    ("first", "second", "graphs"),
    [([PATH, FULL], [STAR, PATH], 3), (dsgd.named(a=PATH, b=FULL), dsgd.named(b=PATH, a=FULL), 2)],
)
def test_a_name_means_one_graph_in_all_calls(form, first, second, graphs):
    for topology, lr in ((first, [0.1, 0.2]), (second, [0.3])):
        dsgd.sweep(SMALL if form == "dict" else dsgd.Run(**SMALL), "out", topology=topology, lr=lr)
    loaded = dsgd.load_runs("out")
    names = [row[0] for row in loaded.tabulate(rows="topology", columns="lr").rows]
    assert [len(loaded.select(topology=name).values_of("rows")) for name in names] == [1] * graphs


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:out. its commands")
@pytest.mark.parametrize("change", [{"optimizer": "adamw"}, {"local_steps": 2}])
def test_a_name_hides_nothing_that_differs_between_calls(change):
    sweep(dsgd.named(a=PATH, b=FULL))
    sweep(dsgd.named(c=STAR), **change)
    assert change.keys() < {*dsgd.load_runs("out").tabulate(rows="topology").columns}


@pytest.mark.slow
def test_a_recorded_value_wins_over_a_free_keyword():
    settings = {"consensus": {}, "sam": {"gradient": "sam"}, "centralized": {"algorithm": "centralized"}}
    loaded = load_factory("algorithm", settings)
    assert len(loaded.select(algorithm="consensus")) == 4
    assert [*loaded.select(algorithm="consensus", gradient="sam")] == [*loaded.select(algorithm="sam")]


@pytest.mark.thorough
def test_a_keyword_that_spells_a_setting_labels_and_selects():
    loaded = load_factory("model", {"small": {"model": "linear"}, "big": {"model": "mlp"}})
    assert [*loaded.groups("model")["big",]] == [*loaded.select(model="big")] == [*loaded.select(model="mlp")]
    assert [row[0] for row in loaded.tabulate().rows] == ["small", "big"]
    assert [row[0] for row in loaded.tabulate(labels={"big": "MLP"}).rows] == ["small", "MLP"]
    gains = [loaded.final(LOSS, model="big").minus(loaded.final(LOSS, model=name)) for name in ("small", "linear")]
    assert gains[0] == gains[1]


@pytest.mark.thorough
def test_recorded_settings_group_across_a_keyword():
    kinds = {f"{graph}-{lr}": {"topology": graph, "lr": lr} for graph in ("ring", "star") for lr in (0.1, 0.2)}
    loaded = load_factory("kind", kinds)
    for options in ({"over": ["seed", "lr"]}, {"columns": "lr"}):
        assert [row[0] for row in loaded.tabulate(**options).rows] == ["ring", "star"]
    assert loaded.plot(x="lr").axes[0].get_legend_handles_labels()[1] == ["ring", "star"]


@pytest.mark.slow
def test_python_and_the_commands_give_one_table_with_the_names(dsgd_command):
    loaded = load_factory("method", {"sharp": {"gradient": "sam"}, "base": {}})
    table = loaded.tabulate()
    assert dsgd_command("table", "out", "--out", "table.csv")[1].startswith(str(table))
    assert Path("table.csv").read_text("utf-8") == table.csv()
    assert json.loads(dsgd_command("table", "out", "--json")[1])["columns"] == table.columns
    assert table.columns[0] == "method"
    assert "SAM" in dsgd_command("table", "out", "--label", "sharp=SAM", "--json")[1]
    run = json.loads(dsgd_command("show", "out", "--json")[1])["summary"]["runs"][0]
    assert run["values"]["method"] == "sharp"


@pytest.mark.slow
def test_a_dict_of_settings_has_the_names_and_a_component_selects_its_runs():
    graphs = [nx.Graph(graph, name=name) for name, graph in GRAPHS.items()]
    returned = dsgd.sweep(SMALL | {"topology": graphs, "gradient": [Sam(0.1), Sam(0.2)]}, "out")
    for results in (returned, dsgd.load_runs("out")):
        assert yaml.safe_load(yaml.safe_dump(results.values_of("topology"))) == NAMES
        assert results.tabulate(labels={"hubs": "Star"}).rows[0][0] == "Star"
        assert results.select(gradient=Sam(0.2)).values_of("gradient") == ["sam(rho=0.2)"]


@pytest.mark.thorough
def test_a_single_value_keeps_its_name():
    sweep(dsgd.named(caves=PATH), seed=[0, 1])
    assert counts() == [("caves", 2)]


def test_named_lists_join_only_each_other():
    assert (dsgd.named(a=1) + dsgd.named(b=2)).names == {"a": 1, "b": 2}
    for first, second in ((dsgd.named(a=1), [2]), ([2], dsgd.named(a=1))):
        with pytest.raises(KnobError, match=r"^named: "):
            first + second


@pytest.mark.thorough
def test_no_table_or_error_names_a_digest():
    optimizers = [partial(optim.AdamW, weight_decay=decay) for decay in (0, 0.5)]
    settings = SMALL | {"n": 4, "lr": 0.01}
    dsgd.sweep(settings | {"optimizer": optimizers}, "out")
    assert dsgd.load_runs("out").tabulate().rows[0][0] == "AdamW(weight_decay=0)"
    dsgd.sweep([dsgd.Run(**settings, optimizer=optimizer) for optimizer in optimizers], "listed")
    assert dsgd.load_runs("listed").tabulate().columns[0] == "optimizer variant"
    with pytest.raises(KnobError, match=r"^hue: (?!.*sha256)"):
        dsgd.load_runs("out").plot(hue="unknown")


@pytest.mark.slow
def test_two_plots_on_the_same_axes_have_their_own_names_and_colours():
    results = Results({Key(): [{"step": step, LOSS: 1.0} for step in range(2)]})
    axes = Figure().add_subplot()
    for name in ("hubs", "caves", None):
        results.plot(LOSS, ax=axes, labels=name)
    assert [name for name, _ in colours(axes.figure)] == ["hubs", "caves"]
    assert len({line.get_color() for line in axes.lines}) == 3
    with pytest.raises(KnobError, match="an argument for each"):
        results.plot([LOSS, "step"])
