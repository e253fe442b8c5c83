"""Spellings and titles in graph files, and refusals that name the cause."""

import pytest

from topologies import Static, Topology
from topologies.formats.files import graph_from_file, matrix_from_file
from topologies.formats.named_edges import in_order
from topologies.node_names import graph_doubts, graph_summary

MARKET = "%%MatrixMarket matrix coordinate real general\n"


def chain(folder, one, other, **knobs):
    (folder / "g.csv").write_text(f"source,target\n{one},1\n1,2\n2,{other}\n{one},3\n", encoding="utf-8")
    return Topology.from_file(folder / "g.csv", knobs=knobs)


@pytest.mark.parametrize(("one", "other"), [("Berlin", "berlin"), ("Große", "GROSSE"), ("\u00c5sa", "a\u030asa")])
def test_names_that_differ_in_letter_case_are_one_node(one, other, tmp_path):
    joined = chain(tmp_path, one, other)
    assert joined.node_names() == ("1", "2", "3", one)
    assert sorted(joined.graph_object().edges) == [(0, 1), (0, 3), (1, 3), (2, 3)]
    assert f"'{one}' and '{other}' are one node" in graph_summary(Static(joined))
    assert not graph_doubts(Static(joined))
    assert chain(tmp_path, one, other, letter_case="keep").n == 5


@pytest.mark.parametrize(
    ("one", "other"), [("a", "A"), ("New York", "New  York"), ("7", "07"), ("Bo", "Bo."), ("Bo", "\uff22o")]
)
def test_other_spellings_need_a_decision(one, other, tmp_path):
    (doubt,) = graph_doubts(Static(chain(tmp_path, one, other)))
    assert f"g.csv: got the names '{one}' and '{other}'; expected" in doubt
    with pytest.raises(ValueError, match="letter_case=keep"):
        graph_from_file(tmp_path / "g.csv")
    kept = chain(tmp_path, one, other, letter_case="keep")
    assert (kept.n, graph_doubts(Static(kept))) == (5, [])
    assert chain(tmp_path, "a", "A", letter_case="ignore").n == 4


@pytest.mark.parametrize(
    ("name", "title", "body"),
    [
        ("g.csv", "Links of Oslo,,\n,,\n", "source,target,weight\nOslo,Lima,1\nLima,Rome,3\n"),
        ("g.csv", "Our network\nMay 2024\n\n", "source;target;weight\nOslo;Lima;1\nLima;Rome;3\n"),
        ("g.csv", '"Links, measured"\n', "Oslo,Lima,1\nLima,Rome,3\n"),
        ("g.tsv", "Network\t\t\n", "Oslo\tLima\t1\nLima\tRome\t3\n"),
        ("g.edgelist", "Links between our sites\n", "0 1 1.5\n1 2 3\n"),
    ],
)
def test_a_title_is_skipped(name, title, body, tmp_path):
    (tmp_path / name).write_text(title + body)
    (tmp_path / f"clean-{name}").write_text(body)
    titled, clean = (Topology.from_file(tmp_path / one, weights="edge_weights") for one in (name, f"clean-{name}"))
    assert titled.node_names() == clean.node_names()
    assert titled.matrix().toarray().tolist() == clean.matrix().toarray().tolist()
    assert "the title" in graph_summary(Static(titled))


@pytest.mark.parametrize("first", ["Oslo,", "Oslo Rome", "Oslo;Rome"])
def test_a_damaged_first_edge_is_no_title(first, tmp_path):
    (tmp_path / "g.csv").write_text(f"{first}\nOslo,Lima\nLima,Rome\n")
    with pytest.raises(ValueError, match=r"line \d: got"):
        graph_from_file(tmp_path / "g.csv")


def test_a_quote_that_takes_rows_into_its_cell_is_refused(tmp_path):
    (tmp_path / "g.csv").write_text('source,target,note\na,b,"old\nb,c,new"\nc,a,\n')
    assert "look like rows" in graph_doubts(Static(Topology.from_file(tmp_path / "g.csv")))[0]


def test_numbers_in_names_sort_by_value_and_the_rest_as_text():
    names = ["0.25", "0.5", "10.0.0.2", "10.0.0.10", "Oslo", "c-a", "c1", "c_2", "c_10", "r2h10", "r10h2"]
    assert in_order(names[::-1]) == [*reversed(range(len(names)))]
    assert in_order(["3", "-1", "-5"]) == [2, 1, 0]


@pytest.mark.filterwarnings("error")
def test_other_names_get_no_warning(tmp_path):
    (tmp_path / "g.csv").write_text("source,target\n1,10\n10,100\n100,0\n0,1.1\n1.1,1.10\n1.10,1 1\n1 1,11\n")
    assert len(graph_from_file(tmp_path / "g.csv")) == 8


@pytest.mark.parametrize(
    ("name", "text", "read"),
    [
        ("g.json", '{"n": 2000000, "edges": [[0, 1]]}', graph_from_file),
        ("g.mtx", f"{MARKET}1000000000 1000000000 1\n1 2 1\n", graph_from_file),
        ("w.mtx", f"{MARKET}2000000 2000000 1\n1 2 1\n", matrix_from_file),
    ],
)
def test_too_many_nodes_name_the_limit(name, text, read, tmp_path):
    (tmp_path / name).write_text(text)
    with pytest.raises(ValueError, match=r"got a graph of \d000000+ nodes; expected 1 to 1048576$"):
        read(tmp_path / name)
