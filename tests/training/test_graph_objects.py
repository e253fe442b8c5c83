"""A networkx graph works wherever a graph's name does. The judge is the same graph as a file."""

import json
import pickle
import random
import warnings
from pathlib import Path

import networkx as nx
import numpy as np
import pytest
from scipy.io import mmwrite

import dsgd
from dsgd import Run
from dsgd.checks.fit import check_mixing
from dsgd.config_parsing import load_config, parse
from dsgd.errors import UserError
from dsgd.provenance.fingerprint import key
from dsgd.storage.safe_yaml import read_text, to_text
from topologies import WEIGHTS, Explicit, Topology, facts
from topologies.node_names import names_of
from topologies.weights import auto, edge_weights, lazy

pytestmark = pytest.mark.filterwarnings("ignore:topology.weights. the graph's edge weights")


def weighted(graph, weights=range(1, 10**5)):
    for edge, weight in zip(graph.edges, weights, strict=False):
        graph.edges[edge]["weight"] = weight
    return graph


CITIES = weighted(nx.Graph([("Bern", "Oslo"), ("Bern", "Rome"), ("Oslo", "Rome"), ("Oslo", "Tokyo")]), [0.5, 2, 3, 7])
GRAPHS = {
    "named": CITIES,
    "tuples": nx.Graph(sorted(nx.complete_graph([(0, 0), (0, 1), (1, 0), (1, 1)]).edges)),
    "numbered": nx.path_graph([2, 9, 10, 11]),
    "directed": weighted(nx.DiGraph(["ab", "ac", "bc", "cd", "da"])),
}
SCHEDULES = ["static", "permuted", "random_matching", {"name": "periodic", "every": 2}]
SCHEDULES += [{"name": "post_local", "every": 2, "start": 1, "inner": "permuted"}]
RULES = [pytest.param(rule, marks=[pytest.mark.thorough] * (rule in ("fdla", "fmmc"))) for rule in WEIGHTS]
SMALL = {"model": "linear", "steps": 2, "batch_size": 4}


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def shuffled(graph):
    sample, other = random.Random(0).sample, type(graph)()
    other.add_nodes_from(sample([*graph], len(graph)))
    other.add_edges_from(sample([*graph.edges(data=True)], len(graph.edges)))
    return other


def outcome(run):
    try:
        return names_of(run.topology), [run.topology(step).toarray().tobytes() for step in range(4)]
    except UserError as error:
        return error.key


def stored(run):
    return read_text(to_text(run.describe()), "config")


@pytest.mark.slow
@pytest.mark.parametrize("rule", [*RULES, "custom", "w.npy"])
@pytest.mark.parametrize("name", ["named", *(pytest.param(name, marks=pytest.mark.thorough) for name in [*GRAPHS][1:])])
def test_a_graph_has_the_matrices_and_names_of_its_file(name, rule, monkeypatch):
    monkeypatch.setitem(WEIGHTS, "custom", lambda graph: (auto(graph) + np.eye(4)) / 2)
    np.save("w.npy", edge_weights(GRAPHS[name]).toarray())
    nx.write_graphml(GRAPHS[name], "g.graphml")
    graph = shuffled(GRAPHS[name])
    bare = parse(stored(Run(topology=graph)))
    assert bare.topology == Explicit.of(graph)
    for schedule in SCHEDULES:
        if rule == "shard_size" and schedule not in ("static", {"name": "periodic", "every": 2}):
            continue
        settings = {"weights": rule, "schedule": schedule}
        run = Run(topology={"graph": graph, **settings}, n=4)
        expected = outcome(Run(topology={"graph": "g.graphml", **settings}))
        for same in (run, bare.with_settings(topology=settings), parse(stored(run)), pickle.loads(pickle.dumps(run))):
            assert same == run
            assert outcome(same) == expected
        assert run.with_settings(topology={"weights": "auto", "schedule": "static"}) == bare


@pytest.mark.parametrize(("setting", "value"), [("weights", "edge_weights"), ("schedule", "random_matching")])
def test_an_override_keeps_the_graph_of_a_folder(setting, value):
    run = load_config(stored(Run(topology=CITIES)), [f"topology.{setting}={value}"])
    assert run.topology == Run(topology={"graph": CITIES, setting: value}).topology


def test_the_functions_of_topologies_take_named_nodes():
    assert facts(shuffled(CITIES)) == facts(Topology(CITIES, 4))
    assert (lazy(shuffled(CITIES)) != Topology(CITIES, 4, "lazy").matrix().sparse()).nnz == 0


def test_a_disconnected_graph_needs_permission():
    graph = nx.Graph(["ab", "cd"])
    with pytest.raises(UserError, match=r"\{a, b\}, \{c, d\}.*allow_disconnected"):
        Run(topology=graph)
    assert Run(topology={"graph": graph, "allow_disconnected": True}).topology(0).messages == 4


@pytest.mark.parametrize(
    ("topology", "wrong"),
    [
        ({"graph": CITIES, "n": 5}, "topology.n"),
        ({"graph": nx.Graph()}, "topology.graph"),
        ({"graph": {"name": CITIES, "k": 2}}, "topology.graph.k"),
        ({"graph": {"name": "networkx", "nodes": 2, "edge_list": "0-2"}}, "topology.graph.edge_list"),
        (
            {"graph": {"name": "networkx", "nodes": 1, "edge_list": "", "annotations": "["}},
            "topology.graph.annotations",
        ),
        (nx.path_graph(["a" * 2**20, "b"]), "topology"),
    ],
)
def test_a_wrong_graph_is_refused_at_its_key(topology, wrong):
    with pytest.raises(UserError) as caught:
        Run(topology=topology)
    assert caught.value.key == wrong


@pytest.mark.slow
def test_a_large_graph_keeps_its_names():
    for graph in (nx.complete_graph(range(1, 129)), nx.path_graph(["a" * 200_000, "b"])):
        assert names_of(parse(stored(Run(topology=graph))).topology) == tuple(map(str, graph))


def test_edge_weights_by_hand():
    # s = (2, 6, 6) for the path, and (6, 2, 2) for the directed graph.
    for scale in (1, 1e-300, 5e307):
        W = edge_weights(weighted(nx.path_graph(3), [scale, 3 * scale]))
        np.testing.assert_allclose(6 * W.toarray(), [[5, 1, 0], [1, 2, 3], [0, 3, 3]])
    W = edge_weights(weighted(nx.DiGraph(["ab", "ac", "bc", "ca"]), [1, 3, 1, 1]))
    np.testing.assert_allclose(6 * W.toarray(), [[2, 0, 3], [1, 3, 0], [3, 3, 3]])


@pytest.mark.parametrize("name", GRAPHS)
def test_nearly_equal_edge_weights_give_the_unweighted_matrix(name):
    graph = weighted(GRAPHS[name].copy(), [0.3 + 1e-12] + [0.3] * 9)
    np.testing.assert_allclose(edge_weights(graph).toarray(), auto(graph).toarray(), atol=1e-10)


def write_table(graph, file):
    rows = [f"{weight},{head},{tail},1" for head, tail, weight in graph.edges(data="weight")]
    Path(file).write_text("\n".join(["Weight,source,target,latency", *rows]))


WRITERS = {
    "g.gml": nx.write_gml,
    "g.net": nx.write_pajek,
    "g.edgelist": nx.write_edgelist,
    "g.edges": nx.write_weighted_edgelist,
    "g.csv": write_table,
    "g.tsv": lambda graph, file: nx.write_weighted_edgelist(graph, file, delimiter="\t"),
    "g.mtx": lambda graph, file: mmwrite(file, nx.to_scipy_sparse_array(graph)),
    "g.json": lambda graph, file: Path(file).write_text(json.dumps(nx.adjacency_data(graph))),
}


@pytest.mark.parametrize("file", WRITERS)
def test_the_edge_weights_of_a_file_are_used_or_noted(file):
    WRITERS[file](CITIES if file in ("g.gml", "g.net", "g.mtx") else shuffled(CITIES), file)
    assert (Topology(file, 4, "edge_weights").matrix().sparse() != edge_weights(CITIES)).nnz == 0
    with pytest.warns(UserWarning, match="topology.weights"):
        check_mixing(Run(topology=file))


@pytest.mark.parametrize("weights", [[1, -1], [1, 0], [1, np.nan], [1, np.inf], [1, "heavy"], [1], [-1, -1]], ids=str)
def test_unusable_edge_weights_are_refused(weights):
    run = Run(topology={"graph": weighted(nx.path_graph("abc"), weights), "weights": "edge_weights"})
    with pytest.raises(UserError, match=r"^topology.weights: got .* on the edge from [ab] to [bc]"):
        check_mixing(run)


@pytest.mark.parametrize(
    ("topology", "notes"),
    [
        (CITIES, 1),
        (weighted(nx.path_graph(3), [-1, -2]), 1),
        (weighted(nx.path_graph(3), [2, 2.0]), 0),
        ({"graph": CITIES, "schedule": "permuted"}, 1),
        ({"graph": CITIES, "weights": "metropolis_hastings"}, 0),
        ({"graph": CITIES, "weights": "edge_weights"}, 0),
        ({"graph": CITIES, "weights": "edge_weights", "schedule": "random_matching"}, 1),
    ],
)
def test_unused_edge_weights_get_one_note(topology, notes):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        check_mixing(Run(topology=topology))
    assert ["topology.weights" in str(note.message) for note in caught] == [True] * notes


def test_the_digest_follows_the_weights_and_not_the_order():
    graphs = CITIES, shuffled(CITIES), weighted(CITIES.copy(), [0.6])
    first, reordered, edited = (key(Run(topology={"graph": one, "weights": "edge_weights"})) for one in graphs)
    assert first == reordered != edited


@pytest.mark.thorough
@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "relay_sgd"},
        {"gradient": "spectral_sam"},
        {"algorithm": "push_sum", "links": "lossy"},
        {"algorithm": "ad_psgd", "network": {"name": "wan", "latency": "edges"}},
        {"backend": {"name": "processes", "actors": 2}},
    ],
    ids=str,
)
def test_a_graph_trains_as_its_file(settings):
    tree = weighted(nx.path_graph("cabd"))
    nx.set_edge_attributes(tree, nx.get_edge_attributes(tree, "weight"), "latency_ms")
    nx.write_graphml(tree, "g.graphml")
    ours, theirs = (
        dsgd.train(topology={"graph": graph, "weights": "edge_weights"}, **SMALL, **settings)
        for graph in (tree, "g.graphml")
    )
    assert all(ours.params[name].equal(theirs.params[name]) for name in ours.params)


@pytest.mark.thorough
def test_folders_keep_the_graph_and_print_no_edges(dsgd_command):
    run = Run(topology={"graph": CITIES, "weights": "lazy"}, **SMALL)
    assert "{'graph': <graph of 4 edges>, 'weights': 'lazy'}" in str(run)
    dsgd.train(run, out="run")
    assert dsgd.load("run").run == run
    with pytest.raises(UserError, match=r"topology.graph.edge_list differs"):
        dsgd.train(run, topology=nx.cycle_graph(4), out="run", resume=True)
    assert dsgd_command("resume", "run", "steps=4")[0] == 0

    dsgd.sweep(run, out="sweep", **{"topology.weights": ["auto", "lazy"]})
    assert [[*dict(one.shown).values()] for one in dsgd.load_runs("sweep")] == [["auto"], ["lazy"]]


def test_a_table_without_the_column_weight_is_refused_and_decimal_commas_are_read(tmp_path):
    def matrix(name, text):
        (tmp_path / name).write_text(text)
        return Topology(str(tmp_path / name), 3, "edge_weights").matrix().toarray().tolist()

    equal = matrix("other.csv", "source,target,strength\na,b,1.5\nb,c,4\n")
    other = str(tmp_path / "other.csv")
    with pytest.raises(ValueError, match=r"no edge attribute or column 'weight'.*weights=auto"):
        dsgd.train(topology={"graph": other, "weights": "edge_weights"})
    np.testing.assert_allclose(Topology(other, 3).matrix().toarray(), equal)
    german = matrix("german.csv", "source;target;weight\na;b;1,5\nb;c;4\n")
    assert german == matrix("plain.csv", "source,target,weight\na,b,1.5\nb,c,4\n")
