"""Headers, units, counts and zeros in network and graph files."""

from pathlib import Path

import pytest

from topologies import Topology
from topologies.networks import Custom, network_doubts

ZEROS = "Source,East,North,West\nEast,,80,0\nNorth,80,,0\nWest,0,0,\n"
CITIES = "Tokyo,Paris,110\nParis,Lima,98\nLima,Tokyo,125\n"
LAYOUTS = ["{},a,b\na,0,200\nb,200,0\n", "from,to,{}\na,b,200\n"]


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def speeds(text, n, knob="latency", **settings):
    Path("t.csv").write_text(text, encoding="utf-8")
    return getattr(Custom("1 ms", **{knob: "t.csv"}, **settings).speeds(n), knob)


def doubts(text, n, **settings):
    Path("t.csv").write_text(text, encoding="utf-8")
    return " ".join(network_doubts(Custom("1 ms", latency="t.csv", **settings), n))


def graph(name, text):
    Path(name).write_text(text)
    return Topology.from_file(Path(name).resolve())


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(
    "header",
    [
        "Latency (us)",
        "LATENCY [US]",
        "LATENCY_US",
        "delay in microseconds",
        "latency/µs",
        "latencyUsec",
        "delay\uff08us\uff09",
    ],
)
def test_a_time_unit_in_the_header_wins(layout, header):
    assert speeds(layout.format(header), 2, time_unit="ms")[0, 1] == pytest.approx(2e-4)


@pytest.mark.filterwarnings("ignore:.*numbers are read in")
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("header", ["Bandwidth (Mbps)", "BANDWIDTH (MBIT/S)", "throughput in Mb/s", "capacity_mbps"])
def test_a_rate_unit_in_the_header_wins(layout, header):
    assert speeds(layout.format(header), 2, "link_bandwidth", rate_unit="GB/s")[0, 1] == 25e6


@pytest.mark.parametrize("corner", ["Region(s)", "Region (US)"])
def test_a_word_in_the_corner_is_no_unit(corner):
    assert speeds(LAYOUTS[0].format(corner), 2, time_unit="ms")[0, 1] == 0.2


@pytest.mark.filterwarnings("ignore:.*(not read as a unit|for one way)")
def test_places_and_periods_in_the_corner_are_no_units():
    places = [
        "AWS latency EU-US",
        "Ping from US",
        "Latency ms US",
        "RTT ms (US)",
        "United States (US)",
        "Latency in US",
    ]
    others = ["Latency to region(s)", "Platform(s)", "ping avg over 60 s", "Latency last 24 h", "ping over 9 seconds"]
    for corner in (*places, *others):
        assert speeds(LAYOUTS[0].format(corner), 2, time_unit="ms")[0, 1] == 0.2, corner


@pytest.mark.filterwarnings("error")
def test_a_corner_overrides_the_unit_of_bare_numbers():
    assert speeds(LAYOUTS[0].format("LATENCY (MS)"), 2, time_unit="ms")[0, 1] == 0.2
    assert speeds(LAYOUTS[0].format("Latency (us)"), 2, time_unit="ms")[0, 1] == pytest.approx(2e-4)
    assert "expected latency (us) if it is the unit" in doubts(LAYOUTS[0].format("us"), 2, time_unit="ms")
    assert not doubts(LAYOUTS[0].format("latency (us)"), 2, time_unit="ms")


@pytest.mark.parametrize("names", ["server,client1,client2,db", "node1,node2,Linkoping,db", "node1,node2,ping-host,db"])
def test_the_names_above_a_matrix_are_no_header(names):
    text = f"{names}\n0,1,1,0\n1,0,1,0\n1,1,0,1\n0,0,1,0\n"
    with pytest.raises(ValueError, match="got a matrix"):
        graph("adj.csv", text)
    assert speeds(f"{names}\n0,1,2,3\n1,0,4,5\n2,4,0,6\n3,5,6,0\n", 4, time_unit="s")[2, 3] == 6


def test_an_ambiguous_unit_is_blamed_on_the_header():
    with pytest.raises(ValueError, match="header, in place of 'MBPS'"):
        speeds(LAYOUTS[1].format("BANDWIDTH (MBPS)"), 2, "link_bandwidth")


def test_zero_latencies_are_named_or_filled():
    assert "only zeros for the node West" in doubts(ZEROS, 3, time_unit="ms")
    assert not doubts(ZEROS.replace(",0", ",1 ns"), 3, time_unit="ms")
    with pytest.warns(UserWarning, match="got 0 for 2 links"):
        assert not doubts(ZEROS.replace("80,0", "80,7").replace("West,0", "West,7"), 3, time_unit="ms")
    assert speeds(ZEROS, 3, time_unit="ms", gaps="median")[0, 2] == 0.08


def test_a_misspelt_node_is_named():
    text = "ms,Tokyo,Paris,Lima\nTokio,0,110,125\nParis,110,0,98\nLima,125,98,0\n"
    with pytest.raises(ValueError, match=r"Tokio.*Tokyo"):
        speeds(text, 3)
    assert "no column for Tokio, and a column but no row for Tokyo" in doubts(text, 3, names=("Tokyo", "Paris", "Lima"))


@pytest.mark.parametrize(
    "text",
    [
        "from,to,latency (s)\nLima,Oslo,1\nOSLO,Lima,2\nOslo,Rome,3\nRome,Lima,4\n",
        "latency (s),Lima,OSLO,Rome\nLima,,1,4\nOslo,2,,3\nRome,4,3,\n",
    ],
)
def test_a_network_file_joins_names_that_differ_in_letter_case(text):
    assert speeds(text, 3).tolist() == [[0, 1, 4], [2, 0, 3], [4, 3, 0]]
    assert not doubts(text, 3)


def test_single_letters_in_a_network_file_need_a_decision():
    text = "from,to,latency (s)\na,b,1\nb,A,2\n"
    assert "network.letter_case=keep" in doubts(text, 3)
    assert not doubts(text, 3, letter_case="keep")
    assert speeds(text, 2, letter_case="ignore").tolist() == [[0, 1], [2, 0]]


@pytest.mark.parametrize("ends", ["src_region,dst_region", "node1,node2", "Site_A,Site_B", "SENDER,RECEIVER"])
def test_graphs_and_networks_know_the_same_headers(ends):
    text = f"{ends},LATENCY (MS)\n{CITIES}"
    assert speeds(text, 3)[0, 1] == 0.11
    assert graph("excel.csv", f"sep=,\n{text}").n == 3
    for name, separator in (("g.csv", ","), ("g.tsv", "\t"), ("g.edges", " ")):
        assert graph(name, text.replace(",", separator)).node_names() == ("Lima", "Paris", "Tokyo")


def test_nodes_with_such_names_are_no_header():
    assert graph("g.csv", "node1,node2\nnode2,hub\n").n == 3
    assert graph("w.csv", "worker1,worker2\nps1,ps2\n").n == 4
    assert graph("h.csv", "node1,node2\nnode3,node4\n").n == 4
    assert speeds("node1,node2,hub\n0,1,2\n1,0,3\n2,3,0\n", 3, time_unit="s")[1, 2] == 3


def test_a_header_is_no_edge_even_if_n_counts_its_words():
    file = graph("g.csv", f"src_region,dst_region,latency\n{CITIES}").graph
    with pytest.raises(ValueError, match="n: got 5; expected 3"):
        Topology(file, 5, allow_disconnected=True).edge_count()


def test_a_count_of_nodes_must_agree():
    assert graph("g.edges", "3\n0 1\n1 0\n1 2\n2 1\n").edge_count() == 2
    with pytest.raises(ValueError, match="line 1: got '4' above 3 nodes"):
        graph("h.edges", "4\n0 1\n1 2\n")
