"""What networkx, numpy and pandas write as text is read as the same graph, or refused in one sentence."""

import csv
import random

import networkx as nx
import numpy as np
import pytest

from tests.helpers.graph_files import named_graph_from_file


def weighted(graph, first):
    """The graph without its own data, with whole weights 1 to 3, and nodes from `first` on."""
    rng, plain = random.Random(0), nx.Graph()
    plain.add_nodes_from(graph)
    plain.add_edges_from(graph.edges)
    nx.set_edge_attributes(plain, {edge: rng.randint(1, 3) for edge in plain.edges}, "weight")
    return nx.convert_node_labels_to_integers(plain, first)


SHAPES = {
    "petersen": nx.petersen_graph(),
    "star": nx.star_graph(6),
    "cycle": nx.cycle_graph(7),
    "karate": nx.karate_club_graph(),
    "grid": nx.grid_2d_graph(3, 4),
    "regular": nx.random_regular_graph(3, 10, seed=1),
    "random": nx.gnp_random_graph(12, 0.4, seed=1),
}
GRAPHS = {f"{name} from {first}": weighted(graph, first) for name, graph in SHAPES.items() for first in (0, 1)}
GRID = SHAPES["grid"]
WOMEN = nx.davis_southern_women_graph()
COMMAS = nx.relabel_nodes(nx.cycle_graph(4), dict(enumerate(["Smith, J", "Doe, A", "Li, B", "Wu, C"])))
every_graph = pytest.mark.parametrize("graph", GRAPHS.values(), ids=GRAPHS)
named_graphs = pytest.mark.parametrize("graph", [GRID, WOMEN, COMMAS], ids=["grid", "women", "commas"])


def assert_read(graph, file):
    """The file holds the graph, with the same names."""
    read, names = named_graph_from_file(file)
    found = nx.relabel_nodes(read, dict(enumerate(names)))
    assert nx.utils.graphs_equal(found, nx.Graph([(str(a), str(b)) for a, b in graph.edges]))


def to_csv(file, rows, header=True, index=False, separator=","):
    """The text that `pandas.DataFrame(rows).to_csv` writes; a list as header has the columns' names."""
    rows = [list(row) for row in rows]
    above = [] if header is False else [list(range(len(rows[0]))) if header is True else header]
    if index:
        rows = [[i, *row] for i, row in enumerate(rows)]
        above = [["", *titles] for titles in above]
    with file.open("w", newline="") as opened:
        csv.writer(opened, delimiter=separator, lineterminator="\n").writerows(above + rows)


@pytest.mark.slow
@every_graph
@pytest.mark.parametrize("ending", ["csv", "edgelist"])
@pytest.mark.parametrize("form", ["%d", "%.18e"])
def test_a_weighted_matrix_is_no_list_of_edges(tmp_path, graph, ending, form):
    file = tmp_path / f"matrix.{ending}"
    np.savetxt(file, nx.to_numpy_array(graph), delimiter="," if ending == "csv" else " ", fmt=form)
    with pytest.raises(ValueError, match="got a matrix"):
        named_graph_from_file(file)


@pytest.mark.slow
@every_graph
@pytest.mark.parametrize("index", [False, True])
@pytest.mark.parametrize("separator", [",", "\t", " "])
def test_a_matrix_below_the_names_of_its_nodes_is_refused(tmp_path, graph, index, separator):
    matrix = nx.to_numpy_array(graph, dtype=int).tolist()
    rows = [[node, *row] for node, row in zip(graph, matrix, strict=True)] if index else matrix
    file = tmp_path / ("matrix.csv" if separator == "," else "matrix.edgelist")
    to_csv(file, rows, [""] * index + list(graph), separator=separator)
    with pytest.raises(ValueError, match="got a matrix"):
        named_graph_from_file(file)


def test_the_remedy_for_a_matrix_helps(tmp_path):
    graph = GRAPHS["karate from 0"]
    np.save(tmp_path / "g.npy", nx.to_numpy_array(graph) != 0)
    assert_read(graph, tmp_path / "g.npy")


@every_graph
def test_plain_tables_of_edges_are_read(tmp_path, graph):
    file = tmp_path / "edges.csv"
    to_csv(file, graph.edges, header=False)
    assert_read(graph, file)
    for data in (True, False):
        nx.write_edgelist(graph, file, delimiter=",", data=data)
        assert_read(graph, file)


@every_graph
def test_a_header_of_positions_is_left_out_or_told(tmp_path, graph):
    """Only where 0-1 is no edge does it matter, and the file is then that of another graph, with this edge."""
    file = tmp_path / "edges.csv"
    to_csv(file, graph.edges)
    degrees = {degree for _, degree in graph.degree}
    if not graph.has_edge(0, 1) and len(degrees) == 1:
        with pytest.raises(ValueError, match="got '0,1', an edge or the header that pandas"):
            named_graph_from_file(file)
        file.write_text(file.read_text().replace("0,1", "source,target", 1))
        assert_read(graph, file)
    else:
        assert_read(nx.Graph([(0, 1), *graph.edges]), file)


@pytest.mark.slow
@every_graph
@pytest.mark.parametrize("name", ["edges.csv", "edges.edgelist"])
def test_headers_of_pandas_that_cannot_be_edges_are_left_out(tmp_path, graph, name):
    separator = "," if name.endswith("csv") else "\t"
    to_csv(tmp_path / name, graph.edges, index=True, separator=separator)
    assert_read(graph, tmp_path / name)
    to_csv(tmp_path / name, [(*edge, {}) for edge in graph.edges], separator=separator)
    assert_read(graph, tmp_path / name)
    to_csv(tmp_path / name, graph.edges, ["u", "v"], separator=separator)
    assert_read(graph, tmp_path / name)


@named_graphs
def test_a_header_of_positions_above_text_is_left_out(tmp_path, graph):
    to_csv(tmp_path / "edges.csv", graph.edges)
    assert_read(graph, tmp_path / "edges.csv")


@pytest.mark.parametrize("text", ["0,1\n", "0,1,2\n", "0,1,2\n0,1,3\n"])
def test_a_single_edge_is_no_header(tmp_path, text):
    (tmp_path / "g.csv").write_text(text)
    assert_read(nx.path_graph(2), tmp_path / "g.csv")


def test_the_weight_2_of_a_first_edge_may_be_a_header(tmp_path):
    (tmp_path / "g.csv").write_text("0,1,2\n1,2,1\n2,3,3\n3,0,1\n")
    with pytest.raises(ValueError, match="got '0,1,2', an edge or the header that pandas"):
        named_graph_from_file(tmp_path / "g.csv")
    (tmp_path / "g.edgelist").write_text("0 1 2\n1 2 1\n2 3 3\n3 0 1\n")  # which the release 0.1.0 read
    assert_read(nx.cycle_graph(4), tmp_path / "g.edgelist")


@every_graph
@pytest.mark.parametrize("ending", ["adjlist", "edgelist", "csv"])
def test_adjacency_lists_of_several_lines_are_refused(tmp_path, graph, ending):
    nx.write_multiline_adjlist(graph, tmp_path / f"g.{ending}")
    with pytest.raises(ValueError, match=r"networkx\.write_adjlist"):
        named_graph_from_file(tmp_path / f"g.{ending}")


@every_graph
def test_adjacency_lists_are_read(tmp_path, graph):
    for separator in " \t":
        nx.write_adjlist(graph, tmp_path / "g.adjlist", delimiter=separator)
        assert_read(graph, tmp_path / "g.adjlist")


@named_graphs
def test_names_that_hold_the_separator_are_refused_and_read_between_tabs(tmp_path, graph):
    nx.write_adjlist(graph, tmp_path / "g.adjlist")
    with pytest.raises(ValueError, match=r"line \d: .* put tabs between all names if some hold spaces or commas"):
        named_graph_from_file(tmp_path / "g.adjlist")
    nx.write_adjlist(graph, tmp_path / "g.adjlist", delimiter="\t")
    assert_read(graph, tmp_path / "g.adjlist")
    nx.write_edgelist(graph, tmp_path / "g.csv", delimiter=",")
    if graph is WOMEN:
        assert_read(graph, tmp_path / "g.csv")
    else:
        with pytest.raises(
            ValueError, match=r"line 1: .* put quotes around names that hold commas, or separate by tabs"
        ):
            named_graph_from_file(tmp_path / "g.csv")
    nx.write_edgelist(graph, tmp_path / "g.tsv", delimiter="\t")
    assert_read(graph, tmp_path / "g.tsv")


ADJACENCY = {
    "a b c # neighbours of a\nb c\nc\n": "right",
    "0 1 2\n1 2\n": "right",
    "a b\nb c\nc a\n": "right",
    "a b c\nb c\n": "line 1: .*'c' has no line of its own: give it one, or put tabs",
    "0 1 {}\n1 2 {}\n": "line 1: .*save a list of edges as .edgelist",
    "0 1 5\n0 2 7\n1 2 5\n": "line 1: .*line 2 begins with this node too",
    "0,1,2\n1,2\n2\n": "line 1: .*put tabs between all names",
    "0 3 1\n3 0 1\n1 1 0\n": "got a matrix",
}


@pytest.mark.parametrize("text", ADJACENCY)
def test_adjacency_lists_by_hand(tmp_path, text):
    (tmp_path / "g.adjlist").write_text(text)
    if ADJACENCY[text] == "right":
        assert named_graph_from_file(tmp_path / "g.adjlist")[0].number_of_edges() == 3
    else:
        with pytest.raises(ValueError, match=ADJACENCY[text]):
            named_graph_from_file(tmp_path / "g.adjlist")
