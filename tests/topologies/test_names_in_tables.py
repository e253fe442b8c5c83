"""Names with a # in a network's files, and the labels of a mixing matrix."""

import networkx as nx
import numpy as np
import pytest

from topologies import Explicit, Static, Topology, matrix_from_file
from topologies.networks import Custom
from topologies.node_names import names_of

WARDS = ("Lab", "Ward #1", "Ward #2")
W = np.array([[0.5, 0.5, 0], [0.25, 0.25, 0.5], [0.25, 0.25, 0.5]])
CITIES = ("Oslo", "Lima", "Tokyo")


def written(folder, text):
    (folder / "table.csv").write_text(text, encoding="utf-8")
    return str(folder / "table.csv")


def on_wards(**parameters):
    return Custom(time_unit="s", **parameters).on(Explicit.of(nx.complete_graph(WARDS))).speeds(3)


@pytest.mark.parametrize(
    "text",
    [
        'node,step_time\n"Ward #2",3\n"Ward #1",2\nLab,1',
        'step_time;node\n3;"Ward #2"\n2;"Ward #1" # new; fast\n1;Lab#old',
        "# wards\nnode,step_time # s, measured\nWard #2,3#slow\nWard #1,2 #a, b\nLab,1",
    ],
)
def test_a_name_may_have_a_hash_sign(tmp_path, text):
    assert on_wards(nodes=written(tmp_path, text)).step_time.tolist() == [1, 2, 3]


@pytest.mark.parametrize(
    "text",
    [
        ",Lab,Ward #1,Ward #2\nLab,0,1,2\nWard #1,1,0,3 # far\nWard #2,2,3,0",
        "from,to,latency\nLab,Ward #1,1\nWard #2,Lab,2\nWard #1,Ward #2,3",
    ],
)
def test_latencies_may_have_such_names(tmp_path, text):
    assert on_wards(step_time=1, latency=written(tmp_path, text)).latency.tolist() == [[0, 1, 2], [1, 0, 3], [2, 3, 0]]


@pytest.mark.parametrize("text", ["#W\n.5,.5#a,b\n.5,.5 # c", ".5 .5 # a, b\n.5 .5 # c, d", ".5,.5,#a\n.5,.5,#b"])
def test_comments_stay_comments(tmp_path, text):
    assert matrix_from_file(written(tmp_path, text)).toarray().tolist() == [[0.5, 0.5], [0.5, 0.5]]


@pytest.mark.parametrize("row", ["#DIV/0!,0,0", "0,#DIV/0!,0", "0,0,#DIV/0!"])
def test_a_spreadsheets_error_is_named(tmp_path, row):
    with pytest.raises(ValueError, match="#DIV/0!"):
        matrix_from_file(written(tmp_path, f"1,0,0\n{row}\n0,0,1\n"))


@pytest.mark.parametrize(
    "text",
    [
        ",Oslo,Lima,Tokyo\nOslo,.5,.5,0\nLima,.25,.25,.5\nTokyo,.25,.25,.5",
        "site;Tokyo;Oslo;Lima\nOslo;0;0,5;0,5\nLima;0,5;0,25;0,25\nTokyo;0,5;0,25;0,25",
        "Oslo Lima Tokyo\nOslo .5 .5 0\nLima .25 .25 .5\nTokyo .25 .25 .5",
    ],
)
def test_the_labels_of_a_matrix_name_the_nodes_or_follow_the_graph(tmp_path, text):
    file = written(tmp_path, text)
    unnamed, named = Topology("complete", 3, file), Topology(nx.complete_graph(CITIES), 3, file)
    assert names_of(Static(unnamed)) == CITIES
    assert unnamed.matrix().toarray().tolist() == W.tolist()
    assert named.matrix().toarray().tolist() == W[[1, 0, 2]][:, [1, 0, 2]].tolist()
    with pytest.raises(ValueError, match="got no node 'Paris'"):
        Topology(nx.complete_graph(["Oslo", "Lima", "Paris"]), 3, file).matrix()


def test_a_label_without_a_column_is_named(tmp_path):
    with pytest.raises(ValueError, match="got no node 'Lima' in the first line"):
        matrix_from_file(written(tmp_path, ",OSLO,Lime\nOslo,.5,.5\nLima,.5,.5"))


def test_labels_from_0_are_indices(tmp_path):
    file = written(tmp_path, ",1,0,2\n1,.25,.25,.5\n0,.5,.5,0\n2,.25,.25,.5")
    assert Topology(nx.complete_graph(CITIES), 3, file).matrix().toarray().tolist() == W.tolist()


def test_the_labels_of_a_data_frame_name_the_nodes():
    frame = pytest.importorskip("pandas").DataFrame(W, CITIES, CITIES)
    numbered = frame.set_axis([4, 2, 5]).set_axis(["4", "2", "5"], axis=1)
    assert names_of(Explicit.of(numbered)) == ("4", "2", "5")
    assert names_of(Explicit.of(frame.reset_index(drop=True))) == ()
    schedule = Explicit.of(frame[sorted(CITIES)])
    assert (names_of(schedule), schedule(0).toarray().tolist()) == (CITIES, W.tolist())
