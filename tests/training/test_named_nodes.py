"""The nodes in a network's files and in churn tables are matched with the graph's by name."""

import json
import pickle
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

import dsgd
from dsgd.checks.fit import check, check_mixing
from dsgd.errors import UserError
from dsgd.storage import read_history
from topologies import Topology
from topologies.networks import Wan

CITIES = ["Tokyo", "Osaka", "Seoul", "Beijing"]
MATRIX = ",Tokyo,Osaka,Seoul,Beijing\nTokyo,0,5,40,90\nOsaka,5,0,10,60\nSeoul,40,10,0,15\nBeijing,90,60,15,0\n"
LINKS = "source,target,latency (ms),bandwidth (Mbit/s)\nTokyo,Osaka,5,1000\nOsaka,Seoul,10,1\nSeoul,Beijing,15,100\n"
RING = "0,100,0,50\n100,0,10,\n-1,10,0,20\n50,NaN,20,0\n"
WAN, SECONDS = {"name": "wan", "time_unit": "ms", "rate_unit": "Mbit/s"}, "simulated_seconds"
pytestmark = pytest.mark.usefixtures("dsgd_command")  # for its empty working directory


def write(name, rows):
    text = rows if isinstance(rows, str) else "\n".join(",".join(map(str, row)) for row in rows)
    Path(name).write_text(text, "utf-8")
    return name


def run_on(network, **settings):
    usual = {"task": "digits", "topology": nx.path_graph(CITIES), "steps": 20}
    return dsgd.Run(network=WAN | network, **usual | settings)


def churn(text):
    return {"name": "table", "absent_in": write("away.csv", text)}


def path_graph(slow=1):
    graph = nx.Graph()
    for k, (delay, speed) in enumerate([(5, 1000), (10, slow), (15, 100)]):
        graph.add_edge(*CITIES[k : k + 2], delay=delay, LinkSpeedRaw=speed * 1e6)
    return graph


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_permuting_rows_and_columns_changes_no_simulated_time(seed):
    """Each permutation is compared with the same numbers given by index, without any file."""
    rng, n, size = np.random.default_rng(seed), 5, 7
    pools = [*CITIES, "São Paulo", "10.0.0.1", "1st"], [f"{'long' * 11}{k}" for k in range(size)], range(11, 18)
    names = np.array(sorted(map(str, pools[seed % 3])))
    used, (latency, rate, node) = np.sort(rng.permutation(size)[:n]), rng.integers(1, 99, (3, size, size))
    edges = [*nx.connected_watts_strogatz_graph(n, 2, 0.5, seed=seed).edges]
    settings = {"algorithm": ["consensus", "ad_psgd", "centralized", "adapt_then_combine"][seed % 4], "steps": 8}
    away = [[1, 2, 5], [3, 4, 6]] if seed % 4 in (0, 3) else []

    def table(file, heads, rows):
        return write(file, np.array([heads, *rng.permutation(rows)])[:, rng.permutation(len(heads))])

    def matrix(file, values):
        rows, columns = rng.permutation(size), rng.permutation(size)
        cells = [["", *names[columns]], *([names[i], *values[i, columns]] for i in rows)]
        return write(file, cells) if names[0].isdecimal() else table(file, cells[0], cells[1:])

    def per_link(file, values):
        rows = [[names[i], names[j], values[i, j]] for i, j in permutations(range(size), 2)]
        return table(file, ["source", "target", Path(file).stem], rows)

    plain = {"latency": latency[used][:, used], "link_bandwidth": rate[used][:, used], "step_time": node[0, used]}
    links = {"name": "table", "absent_in": away} if away else "reliable"
    expected = dsgd.clock(run_on(plain | {"upload": node[1, used]}, topology=nx.Graph(edges), links=links, **settings))
    for form in (matrix, per_link, None):
        rows = [[names[i], names[j], latency[i, j], rate[i, j]] for e in edges for i, j in permutations(used[[*e]])]
        graph = table(f"graph-{seed}-{bool(form)}.csv", ["source", "target", "latency", "bandwidth"], rows)
        network = {
            knob: form(f"{knob}.csv", values) if form else "edges"
            for knob, values in (("latency", latency), ("link_bandwidth", rate))
        }
        network["nodes"] = table(
            "nodes.csv", ["node", "step_time", "upload", "cost"], [*zip(names, *node[:3], strict=True)]
        )
        if away:
            intervals = [[names[used[k]], *steps] for k, *steps in away]
            links = {"name": "table", "absent_in": table("away.csv", ["node", "start", "stop"], intervals)}
        if form or settings["algorithm"] != "centralized":
            graph = nx.Graph([row[:2] for row in rows]) if form is matrix else graph
            found = dsgd.clock(run_on(network, topology=graph, links=links, **settings))
            assert found.seconds.tolist() == expected.seconds.tolist()


@pytest.mark.parametrize(
    "text",
    [
        MATRIX,
        "\n".join(line.partition(",")[2] for line in MATRIX.splitlines()),
        MATRIX.partition("\n")[2],
        LINKS,
        "\n".join(f",{line}" for line in LINKS.splitlines()),
        LINKS.replace("source,target,latency (ms)", "src_region,dst_region,delay_ms"),
        f"{LINKS}Seoul,Beijing,900,1\nSeoul,Beijing,1,1\nSeoul,Beijing,-1,1\n",
    ],
    ids=["matrix", "names above", "names before", "links", "empty column", "other heads", "median"],
)
def test_latencies_belong_to_their_cities(text):
    assert dsgd.clock(run_on({}), WAN | {"latency": write("pings", text)}).at(20) == pytest.approx(0.384096)


@pytest.mark.parametrize("kind", ["networkx", "csv", "gml", "graphml", "json"])
def test_speeds_from_the_edges_of_a_graph(kind):
    graph = path_graph()
    nx.write_gml(graph, "g.gml")
    nx.write_graphml(graph, "g.graphml")
    write("g.csv", LINKS)
    write("g.json", json.dumps(nx.node_link_data(graph, edges="edges")))
    run = run_on({"latency": "edges", "link_bandwidth": "edges"}, topology=graph if kind == "networkx" else f"g.{kind}")
    assert dsgd.clock(run).at(20) == pytest.approx(20 * (0.01 + 6570 * 32 / 1e6))
    assert "is not used (set network.link_bandwidth=edges)" in Wan().summary(run.topology)


def test_a_graph_without_names_keeps_the_order_of_the_first_file():
    def first_row(n=4, **network):
        return (1000 * run_on(network, topology="ring", n=n).network.speeds(n).latency[0]).tolist()

    file, nodes = write("m.txt", MATRIX), write("n.csv", "node,step_time\nSeoul,1\nBeijing,1\nTokyo,1")
    assert first_row(latency=file) == [0, 5, 40, 90]
    assert first_row(3, latency=file, nodes=nodes) == [0, 15, 40]
    assert first_row(2, latency=file, names=["Beijing", "Osaka"]) == [0, 60]
    assert first_row(2, latency=write("bare.csv", RING), names=[3, 2]) == [0, 20]


def test_round_trips_and_the_choice_of_a_column():
    network = {"latency": write("p.csv", "from,to,min_rtt,avg_rtt\na,b,8,10"), "time_unit": "s"}
    assert Wan(**network, latency_column="avg_rtt", round_trip=True).speeds(2).latency.tolist() == [[0, 5], [5, 0]]
    with pytest.raises(UserError, match="round_trip=true for round trips"):
        dsgd.clock(dsgd.Run(n=2, topology="path"), Wan(**network, latency_column="min_rtt"))
    with pytest.raises(UserError, match="got the columns min_rtt, avg_rtt; expected latency_column"):
        Wan(**network).speeds(2)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["consensus", "ad_psgd"])
@pytest.mark.parametrize("schedule", ["static", "random_matching"])
def test_unused_links_need_no_values(algorithm, schedule):
    settings = {"algorithm": algorithm, "topology": {"graph": "ring", "n": 4, "schedule": schedule}}
    whole = [[0, 100, 1, 50], [100, 0, 10, 1], [1, 10, 0, 20], [50, 1, 20, 0]]
    runs = [run_on({"link_bandwidth": given}, **settings) for given in (write("ring.csv", RING), whole)]
    assert dsgd.clock(runs[0]).at(20) == dsgd.clock(runs[1]).at(20)


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "centralized"},
        {"topology": {"schedule": "one_peer_exponential"}},
        {"topology": "star", "algorithm": "ad_psgd"},
        {"topology": "star", "algorithm": "ad_psgd", "steps": None, "seconds": 1},
        {"optimizer": "adamw", "optimizer_state": "average"},
    ],
)
def test_a_link_in_use_needs_a_value(settings):
    run = run_on({"link_bandwidth": write("ring.csv", RING)}, n=4, **{"topology": "ring"} | settings)
    with pytest.raises(UserError, match=r"^network.link_bandwidth: got no valid value from node \d to node \d in ring"):
        (dsgd.clock if "optimizer" in settings else check_mixing)(pickle.loads(pickle.dumps(run)))


@pytest.mark.parametrize(
    ("knob", "text", "sentence"),
    [
        ("latency", MATRIX.replace("Tokyo", "Tokio"), "no node 'Tokyo' in the file .did you mean 'Tokio'"),
        ("latency", MATRIX.replace("Tokyo", "Osaka"), "the node 'Osaka' twice"),
        ("latency", MATRIX.replace(",", ";").replace("90", "1.200"), "'1.200', whose point may separate thousands"),
        ("nodes", "node;upload\n0;1.000\n1;2.500\n2;100\n3;5,5", "'1.000', whose point may separate thousands"),
        ("nodes", "step_time,uplod\n1,1", "'step_time, uplod'"),
        ("links", "node;start;stop\n1;5.000;20.000", "'5.000', whose point may separate thousands"),
        ("links", "Tokio,1,2", "no node 'Tokio' in the graph"),
    ],
)
def test_ambiguous_files_are_refused(knob, text, sentence):
    with pytest.raises(UserError, match=f"{knob}.*csv: got {sentence}"):
        check_mixing(run_on({}, links=churn(text)) if knob == "links" else run_on({knob: write("f.csv", text)}))


def test_gaps_are_filled_on_request():
    for gaps, latency, rate in (("median", 0.01, 100), ("slowest", 0.015, 1)):
        speeds = Wan(latency=write("l.csv", LINKS), link_bandwidth="l.csv", gaps=gaps).speeds(4)
        assert (speeds.latency[0, 1], speeds.latency[0, 3], speeds.link_bandwidth[0, 3]) == (
            0.005,
            latency,
            rate * 125e3,
        )


def test_a_number_that_is_an_index_and_another_name_needs_a_header():
    def run_with(head):
        return run_on({}, topology=nx.cycle_graph([1, 2, 3, 4]), links=["lossy", churn(f"{head},start,stop\n1,0,10")])

    with pytest.raises(UserError, match="index from 0 of the node '2'; expected the header name,start,stop or index"):
        check(run_with("node"))
    for head, absent in {"name": 0, "index": 1}.items():
        check(run := run_with(head))
        assert run.round(0).present.argmin() == absent


def test_a_column_of_the_nodes_numbers_is_not_ignored():
    def run_with(head):
        nodes = write("t.csv", f"{head},step_time (s)\n30,3\n10,1\n20,2")
        return run_on({"nodes": nodes}, topology=nx.path_graph([10, 20, 30]))

    with pytest.raises(UserError, match="column 'ward'; expected the header node"):
        check(run_with("ward"))
    check(run := run_with("node"))
    assert run.network.speeds(3).step_time.tolist() == [1, 2, 3]


def test_letter_case_reaches_a_graph_file_and_its_edges_from_the_command(dsgd_command):
    write("g.csv", "Our links,,\nsource,target,latency (s)\na,b,1\nb,c,2\nc,A,3")
    words = ["task=digits", "topology=g.csv", "network=wan", "network.latency=edges", "steps=1"]
    with pytest.raises(UserError, match=r"expected topology\.graph\.letter_case=ignore"):
        dsgd.load_config({}, words)
    with pytest.raises(UserError, match="letter_case=ignore"):
        dsgd.clock(dsgd.Run(topology="g.csv"), "lan")
    assert "-p graph.letter_case=keep" in str(dsgd_command("topology", "show", "random_matching", "--graph", "g.csv"))
    run = dsgd.load_config({}, [*words, "topology.graph.letter_case=ignore"])
    assert run.network.speeds(3).latency[0].tolist() == [0, 1, 3]
    assert run.with_settings(lr=0.5).n == 3
    assert run.with_settings(**{"topology.graph.letter_case": "keep"}).n == 4
    assert "'a' and 'A' are one node" in str(dsgd_command("topology", "show", "g.csv", "-p", "letter_case=ignore"))


def test_an_absence_after_the_run_warns():
    with pytest.warns(UserWarning, match="no node is absent in the run's 20 steps"):
        check_mixing(run_on({}, links=churn("1,1700000000,1700003600")))


@pytest.mark.slow
def test_a_sweep_tells_graphs_apart_by_their_attributes_and_names():
    run = run_on({"link_bandwidth": "edges"}, topology=path_graph(), steps=2, links=churn("Seoul,1,2"))
    renamed = nx.relabel_nodes(path_graph(), {"Seoul": "Paris", "Tokyo": "Seoul"})  # the same W
    runs = [run, replace(run, topology=path_graph(2)), replace(run, topology=renamed)]
    dsgd.sweep(runs, "sweep")
    found = {read_history(path)[-1][SECONDS]: dsgd.clock(path).at(2) for path in Path("sweep/runs").iterdir()}
    assert sorted(found) == sorted(found.values()) == sorted(dsgd.clock(one).at(2) for one in runs)


@pytest.mark.slow
def test_the_commands_match_by_name_and_say_what_they_read(dsgd_command):
    network, links = {"latency": write("pings", MATRIX)}, churn("Seoul,2,6")
    expected, given = dsgd.clock(run_on(network, links=links)).at(8), json.dumps(WAN | network)
    line = "network: latency 5 to 90 ms from pings (4 of 4 nodes by name, 12 of 12 links)"
    _, out, err = dsgd_command("topology", "show", write("g.csv", LINKS), "--network", given, "--size", "0B", "--json")
    assert line in err
    assert json.loads(out)["seconds_a_step"][0]["gossip"] == pytest.approx(0.025)
    settings = "task=digits", "steps=4", "topology=g.csv", f"network={given}", f"links={json.dumps(links)}"
    assert line in dsgd_command("run", *settings, "backend={name: processes, actors: 2}", "--out", "run")[2]
    for file in ("pings", "g.csv", "away.csv"):
        Path(file).unlink()
    assert "nodes: 'Seoul'" in dsgd_command("resume", "run", "steps=8", "backend=local")[2]
    _, out, err = dsgd_command("clock", "run", "--json")
    assert line in err
    assert json.loads(out)[SECONDS] == dsgd.load("run").history[-1][SECONDS] == expected


def square(names):
    """Return a matrix file in which 12 is the value from the first name to the second."""
    return write("m.csv", [["", *names], *([name, *(10 * i + np.arange(11, 14))] for i, name in enumerate(names))])


def first_link(topology, **network):
    return run_on(network | {"time_unit": "s"}, topology=topology).network.speeds(3).latency[0, 1]


@pytest.mark.parametrize("ids", [[0, 1, 2], ["n0", "n1", "n2"]])
@pytest.mark.parametrize("in_file", [False, True])
def test_labels_name_numbered_nodes(ids, in_file):
    graph = nx.cycle_graph(ids)
    nx.set_node_attributes(graph, dict(zip(ids, "CAB", strict=True)), "label")
    nx.write_graphml(graph, "zoo.graphml")
    assert first_link("zoo.graphml" if in_file else graph, latency=square("ABC")) == 31
    assert Topology("zoo.graphml", 3).node_names() == tuple(map(str, ids))  # the keys of networkx's graph


def test_repeated_labels_do_not_hide_the_other_names():
    graph = nx.cycle_graph(3)
    nx.set_node_attributes(graph, dict(enumerate(["C", "None", "None"])), "label")
    assert first_link(graph, latency=square("12C")) == 31
    with pytest.raises(UserError, match="got no node '1' in the file"):
        first_link(graph, latency=square("ABC"))


@pytest.mark.parametrize(
    ("nodes", "names", "expected"),
    [
        ("ABC", "cab", 23),
        ([1, 2, 10], [1, 10, 2], 13),
        ([1, 2, 3], [3.0, 1.0, 2.0], 23),
        (3, ["02", "00", "01"], 23),
        (3, [30, 10, 20], 12),
        (3, ["eu", "eu", "us"], 12),
    ],
)
def test_spellings_of_names(nodes, names, expected):
    assert first_link(nx.cycle_graph(nodes), latency=square(names)) == expected


@pytest.mark.parametrize(("nodes", "names"), [([(0, 0), (0, 1), (1, 0)], "CAB"), ("ABC", "123"), ([5, 6, 7], "123")])
def test_another_numbering_keeps_the_order(nodes, names):
    assert first_link(nx.cycle_graph(nodes), latency=square(names)) == 12
    check(run_on({"latency": square(names)}, topology=nx.cycle_graph(nodes)))


def test_tables_as_people_save_them():
    nodes = write("n.csv", "worker,name,step_time,upload_gbps\n2,B,1,24\n0,C,1,8\n1,A,1,16")
    assert first_link(nx.cycle_graph(3), nodes=nodes, latency=square("ABC")) == 31
    assert Wan(nodes=nodes, time_unit="s").speeds(3).upload.tolist() == [1e9, 2e9, 3e9]
    assert first_link(nx.cycle_graph(3), latency=write("pandas.csv", "0,1,2\n0,5,6\n7,0,8\n9,9,0")) == 5
    with pytest.raises(UserError, match="got no row for node 2"):
        first_link(nx.cycle_graph(3), nodes=write("gap.csv", "node,step_time\n0,1\n1,1\n5,1"))


@pytest.mark.parametrize(("cycle", "values"), [([1, 2, 10], [13, 32, 21]), ([1, 10, 2], [12, 23, 31])])
def test_a_directed_ring_reads_from_row_to_column(cycle, values):
    network = {"latency": square([1, 10, 2]), "link_bandwidth": "m.csv", "bandwidth": "unlimited", "step_time": "1 ns"}
    run = run_on(network, topology=nx.cycle_graph(cycle, nx.DiGraph))
    assert dsgd.clock(run).at(1) == pytest.approx(max(one / 1e3 + 6570 * 32 / (one * 1e6) for one in values))
