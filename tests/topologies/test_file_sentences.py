"""Warnings and refusals of graph files name the cause."""

import pytest

from topologies import Topology
from topologies.formats.files import graph_from_file, matrix_from_file

MARKET = "%%MatrixMarket matrix coordinate real general\n"


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("Berlin", "berlin"),
        ("New York", "New  York"),
        ("Große", "GROSSE"),
        ("7", "07"),
        ("Bo", "Bo."),
        ("Bo", "\uff22o"),
    ],
)
def test_two_spellings_stay_two_nodes_with_a_warning(one, other, tmp_path):
    (tmp_path / "g.csv").write_text(f"source,target\n{one},1\n1,2\n2,{other}\n", encoding="utf-8")
    with pytest.warns(UserWarning, match=f"g.csv: got the names '{one}' and '{other}', which are two nodes") as said:
        assert Topology.from_file(tmp_path / "g.csv").n == 4
    assert [warning.filename for warning in said] == [__file__]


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
