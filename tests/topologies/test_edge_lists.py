"""Edge lists, tables and adjacency lists as people save them: the right graph, or the line that is not clear."""

import networkx as nx
import numpy as np
import pytest

from tests.helpers.graph_files import named_graph_from_file
from topologies.formats import edge_lists

TRIANGLE = [("a", "b"), ("a", "c"), ("b", "c")]


def read(folder, name, text, encoding="utf-8"):
    """The names of the nodes, and the edges between them."""
    (folder / name).write_bytes(text.encode(encoding))
    graph, names = named_graph_from_file(folder / name)
    return list(names), sorted(tuple(sorted((names[i], names[j]))) for i, j in graph.edges)


SAME = {
    "konect.edgelist": "% sym unweighted\n% 3 3 3\na b\nb c\nc a\n",
    "header.edgelist": "source target\na b\nb c\nc a\n",
    "weights.edges": "a b 1.5\nb c 2\nc a 0.5\n",
    "dates.edges": "a\tb\t2020-01-01\nb\tc\t2020-01-02\nc\ta\t2020-01-03\n",
    "data.EdgeList": "a b {'weight': 3}\nb c {}\nc a {}\n",
    "semicolons.csv": "sep=;\r\nSource;Target;Weight\r\na;b;1,5\r\nb;c;1\r\nc;a;1\r\n",
    "labels.edges": "a b friend\nb c colleague\nc a friend\n",
    "index.edgelist": " source target\n0 a b\n1 b c\n2 c a\n",
    "index_tabs.edgelist": "\tsource\ttarget\n0\ta\tb\n1\tb\tc\n2\tc\ta\n",
    "later.edgelist": "weight source target\n0.5 a b\n0.5 b c\n2 c a\n",
    "columns.csv": '"Id","Target","Source"\n"7","b","a"\n\n"8","c","b"\n"9","a","c"\n',
    "plain.csv": "a, b\nb, c\nc, a\n",
    "tabs.tsv": "from\tto\na\tb\nb\tc\nc\ta\n",
    "list.adjlist": "#a comment\na b c\nb c\nc\n",
    "colons.adjlist": "a: b c\nb: a c\nc: a b\n",
}


@pytest.mark.parametrize("name", SAME)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_triangle_is_a_triangle(tmp_path, name, encoding):
    assert read(tmp_path, name, SAME[name], encoding) == (["a", "b", "c"], TRIANGLE)


def test_a_name_may_hold_spaces_between_tabs_and_a_hash(tmp_path):
    text = "Actor 1\tActor 2\nActor 2\tActor 3\nActor 3\tActor 1\n"
    actors = ["Actor 1", "Actor 2", "Actor 3"]
    assert read(tmp_path, "g.edgelist", text) == (
        actors,
        [(actors[0], b) for b in actors[1:]] + [(actors[1], actors[2])],
    )
    assert read(tmp_path, "hash.edgelist", "a#1 a#2\n")[0] == ["a#1", "a#2"]


def test_places_in_a_grid_are_names_between_tabs(tmp_path):
    grid = nx.grid_2d_graph(3, 3)
    text = "".join(f"{a} {b}\t{c} {d}\n" for (a, b), (c, d) in grid.edges)
    names, edges = read(tmp_path, "g.edgelist", text)
    assert names == [f"{a} {b}" for a, b in grid]
    assert edges == sorted((f"{a} {b}", f"{c} {d}") for (a, b), (c, d) in grid.edges)


def test_a_comment_may_touch_a_whole_number(tmp_path):
    assert read(tmp_path, "g.edgelist", "0 1#first\n1 2#\n2 0 # last\n") == (
        ["0", "1", "2"],
        [("0", "1"), ("0", "2"), ("1", "2")],
    )


LINES = {
    "pipe.edgelist": "{a} | {b}",
    "colon.edgelist": "{a} : {b}",
    "and.edgelist": "{a} & {b}",
    "word.edgelist": "{a} to {b}",
    "dimacs.edgelist": "e {a} {b}",
    "weight.edgelist": "0.5 {a} {b}",
    "layer.edgelist": "1 {a} {b}",
    "number.edgelist": "{i} {a} {b}",
    "number.csv": "{i},{a},{b}",
    "weight.csv": "0.5,{a},{b}",
}


@pytest.mark.slow
@pytest.mark.parametrize("header", ["", "id,a,b\n"])
@pytest.mark.parametrize("name", LINES)
@pytest.mark.parametrize("graph", [nx.petersen_graph(), nx.star_graph(5), nx.cycle_graph(6)], ids=len)
def test_edges_whose_nodes_do_not_stand_first_are_refused(tmp_path, name, header, graph):
    lines = [LINES[name].format(i=i, a=a, b=b) for i, (a, b) in enumerate(graph.edges)]
    header = header if name.endswith("csv") else header.replace(",", " ")
    with pytest.raises(ValueError, match=r"line [12]: got"):
        read(tmp_path, name, header + "\n".join(lines))


@pytest.mark.parametrize("data", ["1", "0.25", "7", "friend", "{{'weight': 3}}", "2020-01-01 10:00", "{i}.5", "9{i}"])
@pytest.mark.parametrize("graph", [nx.petersen_graph(), nx.star_graph(5), nx.cycle_graph(6)], ids=len)
def test_data_behind_two_nodes_is_ignored(tmp_path, data, graph):
    lines = [f"{a} {b} {data.format(i=i)}" for i, (a, b) in enumerate(graph.edges)]
    assert read(tmp_path, "g.edgelist", "\n".join(lines))[1] == [(str(a), str(b)) for a, b in graph.edges]


def test_a_header_above_numbers_is_no_edge(tmp_path):
    assert read(tmp_path, "g.edgelist", "col1 col2\n1 2\n2 3\n")[0] == ["1", "2", "3"]
    assert read(tmp_path, "h.edgelist", "a b\n") == (["a", "b"], [("a", "b")])


REFUSED = {
    "semicolon.edgelist": ("0; 1\n1; 2\n2; 0\n", "line 1: got '0; 1'; .*: rename the file to .csv"),
    "counted.edgelist": ("4 5\n0 1\n1 2\n2 3\n3 0\n0 2\n", "line 1: .* it counts the 4 nodes and 5 edges below"),
    "counted3.edgelist": ("4 5 0\n0 1 1\n1 2 1\n2 3 1\n3 0 1\n0 2 1\n", "line 1: .* it counts the 4 nodes and 5 edges"),
    "metis.edgelist": ("4 6\n2 3 4\n1 3 4\n1 2 4\n1 2 3\n", "line 1: .* it has fewer words than all lines below"),
    "label.edgelist": ("a b c\nb c d\n", "line 1: .*put tabs between names that hold spaces"),
    "touching.edgelist": ("a b#first\nb c#second\n", "line 1: .*put a comment on a line of its own"),
    "spaced.edgelist": ("Ann Lee Bo Li\nBo Li Cy Wu\n", "line 1: .*put tabs between names that hold spaces"),
    "arrows.edgelist": ("a -> b\nb -> c\n", "line 1: .*leave arrows out"),
    "neighbours.edgelist": ("0 1 2 3\n1 0\n2 0\n3 0\n", "got an adjacency list, a node and all its"),
    "matrix.edgelist": ("0 1 1\n1 0 1\n1 1 0\n", "got a matrix"),
    "late.edgelist": ("a b\nb c\nc d e\n", "line 3: "),
    "half.csv": ("Target,Weight\na,1\nb,1\n", "expected both a source and a target"),
    "header.csv": ("Source,Target\n", "got a header without edges"),
    "accents.csv": ("\u00c5 sa,Bo\nBo,Cy\nCy,\u00c5\u00a0sa\n", "in two ways that look alike"),
    "spaces.csv": ("a 1,b\nb,c\nc,a\u00a01\n", "in two ways that look alike"),
    "between.edgelist": ("Ann 1;Bo 2\nBo 2;Cy 3\n", "line 1: .*rename the file to .csv"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_is_not_clear_is_refused(tmp_path, name):
    text, sentence = REFUSED[name]
    with pytest.raises(ValueError, match=sentence):
        read(tmp_path, name, text)


def test_plain_numbers_are_read_fast_and_alike(monkeypatch):
    rng = np.random.default_rng(0)
    texts = ["\n".join(f"{i}\t {j} " for i, j in rng.integers(0, 12, (m, 2))) for m in range(1, 60)]
    fast = [edge_lists.read_edges(text) for text in texts]
    assert all(isinstance(edges.names[0], int) for edges in fast)
    monkeypatch.setattr(edge_lists, "_whole_numbers", lambda text: None)
    for text, found in zip(texts, fast, strict=True):
        (graph, names), (same, called) = found.numbered(), edge_lists.read_edges(text).numbered()
        assert (list(graph.edges), names) == (list(same.edges), called)


@pytest.mark.filterwarnings("ignore:.*which are two nodes")
def test_zeros_in_front_make_another_name(tmp_path):
    assert read(tmp_path, "g.edgelist", "1 01\n01 2\n")[0] == ["1", "01", "2"]


def test_too_many_edges_are_refused_before_a_graph_is_built(tmp_path, monkeypatch):
    monkeypatch.setattr("topologies.formats.named_edges.MAX_EDGES", 5)
    monkeypatch.setattr(nx, "Graph", None)
    with pytest.raises(ValueError, match="got a graph of 6 edges"):
        read(tmp_path, "g.edgelist", "0 1\n1 2\n2 3\n3 4\n4 5\n5 6\n6 5\n")
