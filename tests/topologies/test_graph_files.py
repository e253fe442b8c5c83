"""A graph survives every file format; a broken or hostile file is one sentence with its name."""

import json
import pickle

import networkx as nx
import numpy as np
import pytest
from scipy.io import mmwrite

from tests.helpers.graph_files import named_graph_from_file
from topologies import Topology, build_graph, graph_from_file, matrix_from_file


def write_links(graph, file):
    """Node-link data under the key "links", as networkx before 3.6 wrote it."""
    nodes = [{"id": node} for node in graph]
    links = [{"source": i, "target": j} for i, j in graph.edges]
    file.write_text(json.dumps({"directed": graph.is_directed(), "nodes": nodes, "links": links}))


def write_edges(graph, file):
    directed = {"directed": True} if graph.is_directed() else {}
    file.write_text(json.dumps({"n": len(graph), "edges": list(graph.edges), **directed}))


WRITERS = {
    "graphml": ("g.graphml", lambda graph, file: nx.write_graphml(graph, file)),
    "npy": ("g.npy", lambda graph, file: np.save(file, nx.to_numpy_array(graph, nodelist=sorted(graph)))),
    "node_link": ("g.json", lambda graph, file: file.write_text(json.dumps(nx.node_link_data(graph)))),
    "links": ("g.json", write_links),
    "edges": ("g.json", write_edges),
    "adjacency": ("g.json", lambda graph, file: file.write_text(json.dumps(nx.adjacency_data(graph)))),
    "gml": ("g.GML", lambda graph, file: nx.write_gml(graph, file)),
    "pajek": ("g.net", lambda graph, file: nx.write_pajek(nx.relabel_nodes(graph, str), file)),
    "market": ("g.mtx", lambda graph, file: mmwrite(file, nx.to_scipy_sparse_array(graph, nodelist=sorted(graph)))),
    "edgelist": ("g.edgelist", lambda graph, file: nx.write_edgelist(graph, file)),
    "adjlist": ("g.adjlist", lambda graph, file: nx.write_adjlist(graph, file)),
}
UNDIRECTED = ("edgelist", "adjlist")  # which cannot say that a graph is directed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writer", "name"),
    [(writer, name) for writer in WRITERS for name in ("ring", "grid", "barbell")]
    + [(writer, "exponential") for writer in WRITERS if writer not in UNDIRECTED],
)
def test_round_trip(tmp_path, writer, name):
    graph, (file, write) = build_graph(name, 12), WRITERS[writer]
    write(graph, tmp_path / file)
    read = graph_from_file(tmp_path / file)
    assert list(read) == list(range(12))
    assert nx.utils.graphs_equal(nx.DiGraph(read), nx.DiGraph(graph))
    assert read.is_directed() == graph.is_directed()


def test_comments_weights_self_loops_and_repeats_are_dropped(tmp_path):
    file = tmp_path / "g.edgelist"
    file.write_text("# a comment\n10 9 {'weight': 3}\n9 10\n\n9 9\n100 9  # hub\n")
    assert sorted(graph_from_file(file).edges) == [(0, 1), (0, 2)]


def test_names_are_sorted_as_numbers_or_as_text(tmp_path):
    file = tmp_path / "g.edgelist"
    file.write_text("b a\nb c\n")
    assert sorted(graph_from_file(file)[1]) == [0, 2]


def test_a_byte_order_mark_is_no_part_of_a_name(tmp_path):
    for name, content in (("g.edgelist", "0 1\n1 0\n"), ("g.json", '{"n": 2, "edges": [[0, 1]]}')):
        (tmp_path / name).write_text("\ufeff" + content, encoding="utf-8")
        assert sorted(graph_from_file(tmp_path / name).edges) == [(0, 1)]


def test_numbers_in_names_are_in_the_order_of_their_values(tmp_path):
    nx.write_graphml(nx.path_graph([f"n{i}" for i in range(12)]), tmp_path / "g.graphml")
    graph, names = named_graph_from_file(tmp_path / "g.graphml")
    assert names == tuple(f"n{i}" for i in range(12))
    assert sorted(graph.edges) == [(i, i + 1) for i in range(11)]
    as_text = Topology.from_file(tmp_path / "g.graphml", knobs={"order": "text"})
    assert as_text.node_names()[:3] == ("n0", "n1", "n10")
    (tmp_path / "g.edgelist").write_text("10.5 9.5\n9.5 1\n")
    assert named_graph_from_file(tmp_path / "g.edgelist")[1] == ("1", "9.5", "10.5")


def test_names_in_json_may_be_lists(tmp_path):
    (tmp_path / "g.json").write_text(json.dumps(nx.node_link_data(nx.grid_2d_graph(2, 2))))
    graph, names = named_graph_from_file(tmp_path / "g.json")
    assert names == ("(0, 0)", "(0, 1)", "(1, 0)", "(1, 1)")
    assert sorted(graph.edges) == [(0, 1), (0, 2), (1, 3), (2, 3)]


def test_labels_of_gml_and_pajek_are_shown(tmp_path):
    (tmp_path / "g.gml").write_text(
        'graph [\n node [ id 5 label "b" ]\n node [ id 7 label "a" ]\n edge [ source 5 target 7 ]\n'
        " edge [ source 7 target 5 ]\n]\n"
    )
    (tmp_path / "g.net").write_text('*Vertices 2\n1 "b"\n2 "a"\n*Arcs\n*Edges\n1 2 1.0\n')
    for name in ("g.gml", "g.net"):
        graph, names = named_graph_from_file(tmp_path / name)
        assert (list(graph.edges), names, graph.is_directed()) == ([(0, 1)], ("b", "a"), False)


@pytest.mark.parametrize(
    ("rows", "edges", "directed"),
    [("0 1 0\n1 0 1\n0 1 0", [(0, 1), (1, 2)], False), ("0 1 0\n0 0 1\n1 0 0", [(0, 1), (1, 2), (2, 0)], True)],
)
def test_a_pajek_matrix_is_directed_unless_it_is_symmetric(tmp_path, rows, edges, directed):
    (tmp_path / "g.net").write_text(f"*Vertices 3\n*Matrix\n{rows}\n")
    graph = graph_from_file(tmp_path / "g.net")
    assert (sorted(graph.edges), graph.is_directed()) == (edges, directed)


def test_graphml_is_utf_8_whatever_it_declares(tmp_path):
    text = "\n".join(nx.generate_graphml(nx.path_graph(["\u00e5", "b"])))
    for encoding, declared in (("utf-8", "utf-16"), ("utf-8", "windows-1252"), ("utf-8-sig", "utf-8")):
        content = f'<?xml version="1.0" encoding="{declared}"?>\n{text}'.encode(encoding)
        (tmp_path / "g.graphml").write_bytes(content)
        assert named_graph_from_file(tmp_path / "g.graphml")[1] == ("b", "\u00e5")


def test_a_disconnected_graph_is_told_by_the_names_in_its_file(tmp_path):
    (tmp_path / "g.edgelist").write_text("Ann\tBo\nCy 1\tCy 2\n")
    with pytest.raises(ValueError, match=r"its components are \{Ann, Bo\}, \{Cy 1, Cy 2\}"):
        Topology.from_file(tmp_path / "g.edgelist").graph_object()


def test_graphml_with_parallel_edges(tmp_path):
    nx.write_graphml(nx.MultiGraph([("a", "b"), ("a", "b"), ("b", "c")]), tmp_path / "g.graphml")
    assert sorted(graph_from_file(tmp_path / "g.graphml").edges) == [(0, 1), (1, 2)]


HOSTILE = {
    "empty.edgelist": (b"", "got a graph of 0 nodes"),
    "short.edgelist": (b"0 1\n2\n", "line 2: got '2'; expected an edge"),
    "commas.edgelist": (b"0, 1\n1, 2\n", "line 1: got '0, 1'; expected an edge"),
    "binary.edgelist": (b"\xff\xfe\x00", "got another encoding"),
    "empty.graphml": (b"", "is not GraphML"),
    "html.graphml": (b"<html></html>", "is not GraphML"),
    "laughs.graphml": (
        b'<!DOCTYPE x [<!ENTITY a "%s">%s]><graphml>&k9;</graphml>'
        % (b"h" * 100, b"".join(b'<!ENTITY k%d "%s">' % (i, b"&k%d;" % (i - 1) * 20) for i in range(1, 10))),
        "is not GraphML",
    ),
    "latin1.json": ('{"nodes": [{"id": "\u00e5"}], "links": []}'.encode("cp1252"), "got another encoding"),
    "unnamed.json": (b'{"nodes": [{"id": "a"}], "links": [{"source": "a", "target": "a "}]}', "got an edge to 'a '"),
    "empty.json": (b"", "is not JSON"),
    "list.json": (b"[1, 2]", "got JSON without a graph"),
    "weights.json": (b"[[0.5, 0.5], [0.5, 0.5]]", "got JSON without a graph"),
    "number.json": (b"3", "got JSON without a graph"),
    "triple.json": (b'{"edges": [[0, 1, 2]]}', "got JSON without a graph"),
    "huge.json": (b'{"edges": [], "n": 1000000000000}', "expected 1 to 1048576"),
    "float.json": (b'{"edges": [[0.5, 1]]}', "got JSON without a graph"),
    "outside.json": (b'{"edges": [[0, 7]], "n": 3}', "expected one of the 3 nodes"),
    "negative.json": (b'{"edges": [[0, -1]], "n": 3}', "expected one of the 3 nodes"),
    "without.json": (b'{"nodes": [{}], "links": []}', "got JSON without a graph"),
    "deep.json": (b"[" * 200_000, "got JSON that is too deep or has too large"),
    "digits.json": (b'{"n": ' + b"9" * 10_000 + b', "edges": []}', "got JSON that is too deep or has too large"),
    "junk.npy": (b"junk", r"got no \.npy array of numbers"),
    "empty.npy": (b"", r"got no \.npy array of numbers"),
    "pickle.npy": (pickle.dumps({"a": 1}), r"got no \.npy array of numbers"),
    "graph.txt": (b"0 1", r"must end in one of \.edgelist, \.graphml, \.npy, \.json.*; rename a plain edge list"),
    "graph.gexf": (b"", r'to convert it: nx\.write_graphml\(nx\.read_gexf\("graph\.gexf"\), "graph\.graphml"\)'),
    "mixing.mtx": (
        b"%%MatrixMarket matrix array real general\n1 1\n1.0\n2",
        r"got another format \(Line 4: Too many values in",
    ),
    "short.net": (b"*Vertices 2\n*Edges\n1 3\n", "got '1 3'"),
    "broken.gml": (b"graph [", "is not GML"),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_a_bad_graph_file_is_one_sentence(tmp_path, name):
    content, sentence = HOSTILE[name]
    (tmp_path / name).write_bytes(content)
    with pytest.raises(ValueError, match=sentence) as caught:
        graph_from_file(tmp_path / name)
    assert name in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("array", "sentence"),
    [
        (np.ones((2, 3)), r"got an array of shape \(2, 3\)"),
        (np.ones(3), r"got an array of shape \(3,\)"),
        (np.zeros((0, 0)), r"got an array of shape \(0, 0\)"),
        (np.array([[0, np.nan], [1, 0]]), r"got nan at \[0, 1\]"),
        (np.array([["a"]]), "got an array of <U1"),
        (np.array([[1j]]), "got an array of complex128"),
    ],
)
def test_a_bad_array_is_one_sentence(tmp_path, array, sentence):
    np.save(tmp_path / "g.npy", array)
    for read in (graph_from_file, matrix_from_file):
        with pytest.raises(ValueError, match=sentence):
            read(tmp_path / "g.npy")


@pytest.mark.parametrize("entry", [0.5, 2, -1])
def test_weights_are_no_graph(tmp_path, entry):
    np.save(tmp_path / "g.npy", [[0, 1], [entry, 0]])
    with pytest.raises(ValueError, match=rf"g.npy: got {entry} at \[1, 0\]; expected only 0 and 1"):
        graph_from_file(tmp_path / "g.npy")
    np.save(tmp_path / "g.npy", [[False, True], [True, False]])
    assert graph_from_file(tmp_path / "g.npy").number_of_edges() == 1


def test_nothing_is_unpickled(tmp_path):
    np.save(tmp_path / "g.npy", np.array([[print]], dtype=object), allow_pickle=True)
    with pytest.raises(ValueError, match=r"got no \.npy array of numbers"):
        matrix_from_file(tmp_path / "g.npy")


def test_a_header_that_promises_too_much_takes_no_memory(tmp_path):
    header = {"descr": "<f8", "fortran_order": False, "shape": (10**6, 10**6)}
    with (tmp_path / "g.npy").open("wb") as file:
        np.lib.format.write_array_header_1_0(file, header)
        file.write(b"0" * 64)
    with pytest.raises(ValueError, match=r"got no \.npy array of numbers"):
        matrix_from_file(tmp_path / "g.npy")


def test_missing_directory_and_oversized_files(tmp_path, monkeypatch):
    with pytest.raises(FileNotFoundError, match=" no such file"):
        graph_from_file(tmp_path / "none.json")
    (tmp_path / "folder.json").mkdir()
    with pytest.raises(ValueError, match="got no plain file"):
        graph_from_file(tmp_path / "folder.json")
    monkeypatch.setattr("topologies.formats.files.MOST_BYTES", 2**20)
    (tmp_path / "big.json").write_bytes(b" " * (2**20 + 1))
    with pytest.raises(ValueError, match="got more than 1 MiB"):
        graph_from_file(tmp_path / "big.json")


def test_a_matrix_from_rows_or_an_array(tmp_path):
    (tmp_path / "w.json").write_text("[[0.5, 0.5], [0.5, 0.5]]")
    np.save(tmp_path / "w.npy", np.full((2, 2), 0.5, dtype=np.float32))
    for name in ("w.json", "w.npy"):
        W = matrix_from_file(tmp_path / name)
        assert W.dtype == np.float64
        np.testing.assert_array_equal(W.toarray(), 0.5)


@pytest.mark.parametrize(
    ("content", "sentence"),
    [
        ("[[0.5, 0.5], [1]]", "got other JSON"),
        ('[["a"]]', "got other JSON"),
        ('{"a": 1}', "got other JSON"),
        ("[[NaN]]", r"got nan at \[0, 0\]"),
        ("[0.5]", r"got an array of shape \(1,\)"),
        ("{", "is not JSON"),
    ],
)
def test_a_bad_matrix_is_one_sentence(tmp_path, content, sentence):
    (tmp_path / "w.json").write_text(content)
    with pytest.raises(ValueError, match=sentence) as caught:
        matrix_from_file(tmp_path / "w.json")
    assert "w.json" in str(caught.value)


def test_a_matrix_has_its_own_formats(tmp_path):
    with pytest.raises(ValueError, match=r"must end in one of \.npy, \.json"):
        matrix_from_file(tmp_path / "w.edgelist")


MATRICES = {
    "commas.csv": "0.5,0.25,0.25\n0.25,0.5,0.25\n0.25,0.25,0.5\n",
    "german.csv": "0,5;0,25;0,25\r\n0,25;0,5;0,25\r\n0,25;0,25;0,5\r\n;;\r\n",
    "quoted.csv": 'sep=,\n"0.5","0.25","0.25",\n \n"0.25","0.5","0.25",\n"0.25","0.25","0.5",\n',
    "spaces.csv": "0.5 0.25 0.25\n\n0.25 0.5 0.25\n0.25 0.25 0.5\n",
    "market.mtx": "%%MatrixMarket matrix array real symmetric\n3 3\n0.5\n0.25\n0.25\n0.5\n0.25\n0.5\n",
}


@pytest.mark.parametrize("name", MATRICES)
def test_a_matrix_in_text(tmp_path, name):
    (tmp_path / name).write_text(MATRICES[name])
    np.testing.assert_array_equal(matrix_from_file(tmp_path / name).toarray(), (np.ones((3, 3)) + np.eye(3)) / 4)


@pytest.mark.parametrize("name", ["w.npy", "w.json", "w.csv"])
def test_a_matrix_in_single_precision_becomes_exact(tmp_path, name):
    club = nx.karate_club_graph()
    np.save(tmp_path / "g.npy", nx.to_numpy_array(club, weight=None))
    exact = Topology(str(tmp_path / "g.npy"), 34).matrix().csr.toarray()
    single = exact.astype(np.float32)
    assert abs(single.astype(np.float64).sum(axis=1) - 1).max() > 1e-8
    if name == "w.npy":
        np.save(tmp_path / name, single)
    elif name == "w.json":
        (tmp_path / name).write_text(json.dumps(single.tolist()))
    else:
        np.savetxt(tmp_path / name, single.astype(np.float64), delimiter=",", fmt="%.17g")
    W = Topology(str(tmp_path / "g.npy"), 34, str(tmp_path / name)).matrix().csr.toarray()
    np.testing.assert_allclose(W, exact, atol=1e-6)
    for axis in (0, 1):
        np.testing.assert_allclose(W.sum(axis=axis), 1, atol=1e-12)


@pytest.mark.filterwarnings("error")
def test_a_directed_matrix_in_single_precision_becomes_exact(tmp_path):
    turns = [np.eye(5)[order] for order in ([1, 2, 3, 4, 0], [1, 0, 3, 2, 4], [2, 0, 1, 4, 3])]
    exact = 0.1 * turns[0] + 0.23 * turns[1] + 0.67 * turns[2]
    np.save(tmp_path / "w.npy", exact.astype(np.float32))
    W = matrix_from_file(tmp_path / "w.npy").toarray()
    np.testing.assert_allclose(W, exact, atol=1e-6)
    for axis in (0, 1):
        np.testing.assert_allclose(W.sum(axis=axis), 1, atol=1e-12)


def test_a_matrix_in_half_precision_that_does_not_average_is_refused(tmp_path):
    np.save(tmp_path / "w.npy", np.array([[0.5, 0.485], [0.485, 0.5]], dtype=np.float16))
    with pytest.raises(ValueError, match=r"row 0 sums to 0\.985"):
        Topology("complete", 2, str(tmp_path / "w.npy")).matrix()
