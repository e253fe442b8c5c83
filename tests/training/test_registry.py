"""What may be registered, under what names, and which built-in names a plug-in may take."""

from dataclasses import dataclass

import networkx as nx
import pytest
from torch import nn

import dsgd
from dsgd.algorithms import AdaptThenCombine
from dsgd.config_parsing import read
from dsgd.data import Shards
from dsgd.gradients import GRADIENTS
from dsgd.gradients.plain import Plain
from dsgd.settings.registry import KINDS, PARTS, name_of
from topologies import OnePeerExponential, Topology, build_graph

pytestmark = pytest.mark.usefixtures("own_parts")


@dataclass(frozen=True)
class Mine(Plain):
    scale: float = 1.0


@dataclass
class Loose:
    scale: float = 1.0


@dataclass(frozen=True)
class Half:
    def init(self, p):
        return {}


def test_a_registered_part_is_read_and_described_like_ours():
    dsgd.register("gradient", "mine")(Mine)
    run = read({"task": "digits", "gradient": {"name": "mine", "scale": 2}}).run
    assert run.gradient == Mine(2)
    assert run.describe()["gradient"] == {"name": "mine", "scale": 2.0}
    assert read(run.describe()).run == run


def test_in_a_notebook_a_cell_is_run_again():
    dsgd.register("gradient", "mine")(Mine)
    again = dataclass(frozen=True)(type("Mine", (Plain,), {"__module__": Mine.__module__}))
    dsgd.register("gradient", "mine")(again)
    assert GRADIENTS["mine"] is again


def test_a_graph_that_is_registered_again_is_built_again():
    def star(n):
        return nx.star_graph(n - 1)

    def line(n):
        return nx.path_graph(n)

    dsgd.register("graph", "mine")(star)
    assert Topology("mine", 5).edge_count() == 4
    assert max(dict(Topology("mine", 5).graph_object().degree).values()) == 4
    dsgd.register("graph", "mine")(line)
    assert max(dict(Topology("mine", 5).graph_object().degree).values()) == 2


def test_a_graph_of_other_nodes_and_weights_that_do_not_average_are_refused():
    dsgd.register("graph", "mine")(lambda n: nx.path_graph(n + 1))
    with pytest.raises(ValueError, match="graph: "):
        Topology("mine", 5).matrix()
    dsgd.register("weights", "none")(lambda graph: nx.to_scipy_sparse_array(graph, dtype=float))
    with pytest.raises(ValueError, match="row 0 sums to 2"):
        Topology("ring", 5, "none").matrix()


@pytest.mark.parametrize(
    ("kind", "name", "part", "message"),
    [
        ("gradients", "mine", Mine, "got 'gradients'"),
        ("gradient", "my sam", Mine, "got 'my sam' for a gradient"),
        ("gradient", "plain", Mine, "got 'plain', a gradient of dsgd's own"),
        ("graph", "complete", nx.path_graph, "got 'complete', a graph of dsgd's own"),
        ("gradient", "mine", Loose, r"got <class 'tests\.training\.test_registry\.Loose'>"),
        ("gradient", "mine", Mine(), r"got Mine\(scale=1\.0\)"),
        ("gradient", "mine", Half, "got a class without estimate"),
        ("loss", "mine", Half, "got a class without __call__"),
        ("graph", "mine", Half, r"got <class 'tests\.training\.test_registry\.Half'>"),
    ],
)
def test_what_is_no_part_is_refused(kind, name, part, message):
    with pytest.raises(ValueError, match=message):
        dsgd.register(kind, name)(part)
    assert KINDS.get(kind, KINDS["gradient"]).table.get(name) is not part


def test_a_knob_of_an_unknown_type_is_refused():
    part = dataclass(frozen=True)(type("Mine", (Plain,), {"__annotations__": {"a": "Gone"}, "a": 1}))
    with pytest.raises(ValueError, match=r"gradient mine has a parameter of a type that is not there .*'Gone'"):
        dsgd.register("gradient", "mine")(part)


@pytest.mark.usefixtures("own_parts")
def test_a_plug_in_replaces_the_built_in_of_its_name():
    @dsgd.register("partition", "index_lists")
    @dataclass(frozen=True)
    class Mine:
        def shards(self, y, n, seed):
            return None

    assert dsgd.Run(task={"name": "digits", "partition": "index_lists"}).task.partition == Mine()


def test_the_parts_of_the_default_run_have_reserved_names():
    run = dsgd.Run()
    parts = [*run.settings().values(), *run.metrics, run.task.data, run.task.partition]
    for kind in KINDS.values():
        names = {name_of(part) for part in parts if type(part) in kind.table.values()}
        assert names <= {*kind.reserved} <= kind.table.keys()
    assert run.algorithm in KINDS["algorithm"].reserved


def test_a_graph_replaces_the_built_in_of_its_name():
    dsgd.register("graph", "star")(lambda n: nx.path_graph(n))
    assert nx.is_isomorphic(build_graph("star", 4), nx.path_graph(4))


@pytest.mark.parametrize("name", ["push_sum", "ad_psgd"])
def test_an_algorithm_replaces_the_built_in_of_its_name(small, name):
    @dsgd.register("algorithm", name)
    @dataclass(frozen=True)
    class Mine(AdaptThenCombine):
        pass

    mine, usual = (dsgd.train(small(algorithm=one, steps=2)) for one in (name, "adapt_then_combine"))
    assert mine.history == usual.history


def test_a_custom_schedule_may_have_the_name_of_a_networkx_graph():
    @dsgd.register("schedule", "ladder")
    @dataclass(frozen=True)
    class Ladder(OnePeerExponential):
        pass

    assert dsgd.Run(topology="ladder").topology == Ladder(16)


def own_graph(n):
    return nx.star_graph(n - 1)


@dataclass(frozen=True)
class OwnPartition(Shards):
    pass


@dataclass(frozen=True)
class OwnSchedule(OnePeerExponential):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name", "component", "key"),
    [
        ("graph", "lollipop", own_graph, "topology"),
        ("schedule", "one_peer_ring", OwnSchedule, "topology"),
        ("partition", "balanced_dirichlet", OwnPartition, "task.partition"),
    ],
)
def test_a_folder_does_not_get_the_built_in_of_its_custom_name(dsgd_command, monkeypatch, kind, name, component, key):
    with monkeypatch.context() as registered:
        registered.setitem(KINDS[kind].table, name, component)
        registered.setitem(PARTS, component, name)
        trained = dsgd.train(task="digits", model="linear", n=4, steps=1, out="run", **{key: name})
        assert dsgd.load("run").run == trained.run
    loaded = dsgd.load("run")
    assert (loaded.run, loaded.history) == (None, trained.history)
    assert f"got the built-in {name}" in dsgd_command("resume", "run", "steps=2", "--other-version")[2]
    if key == "topology":
        with pytest.raises(ValueError, match="custom"):
            loaded.mixing_matrix()


@dsgd.models.from_torch
def mlp(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))


class OwnTask(dsgd.Task):
    pass


@pytest.mark.slow
def test_a_given_model_and_a_subclass_of_task_are_no_namesakes(tmp_path):
    dsgd.train(dsgd.Run(task=OwnTask(), model=mlp(), n=2, steps=1), out=tmp_path)
    assert dsgd.load(tmp_path, model=mlp()).run.model == mlp()
