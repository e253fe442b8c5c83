"""A run's page marks attackers, absent nodes and directions, and gives each measured value to its own replica."""

import re
import shutil
from dataclasses import replace
from xml.etree import ElementTree

import networkx as nx
import numpy as np
import pytest

import dsgd
from dsgd.cli.results.report import record_of
from dsgd.cli.results.run_page import made
from dsgd.cli.results.sweep_tables import csv_of_runs
from dsgd.reports import network
from dsgd.reports.comparison import comparison
from dsgd.reports.graphs import Marks, draw_graph
from dsgd.reports.roster import Roster, listed
from dsgd.reports.run import render, replicas_table, run_report
from topologies import SCHEDULES, Periodic, Static, Topology

# Node 1 is away between two measurements, 2 in the step before the second, and 4 leaves for good.
RUN = {
    "topology": "ring",
    "n": 6,
    "steps": 4,
    "measure_every": 2,
    "batch_size": 4,
    "metrics": ["consensus"],
    "attack": {"name": "flipped_labels", "attackers": [3]},
    "links": {"name": "table", "absent_in": [[1, 2, 3], [2, 1, 2], [4, 3]]},
}


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("marks") / "run"
    dsgd.train(dsgd.Run(**RUN), out=folder)
    return folder


@pytest.fixture
def drawn(monkeypatch):
    """The arguments of each graph that a report would draw."""
    calls = []
    monkeypatch.setattr(network, "draw_graph", lambda *given, **named: calls.append((*given, named)))
    monkeypatch.setattr(network, "draw_spectrum", lambda *_: None)
    monkeypatch.setattr("topologies.rates.MOST_DRAWS", 8)
    return calls


def shapes(figure, name):
    """The shapes of a group, as the page's script finds them."""
    root = ElementTree.fromstring(figure.svg)
    (group,) = (one for one in root.iter() if one.get("id", "").endswith(f"-{name}"))
    defined = {path for one in group.iter() if one.tag.endswith("defs") for path in one}
    return [one for one in group.iter() if one.tag.endswith(("use", "path")) and one not in defined]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_page_names_attackers_and_absent_nodes_and_keeps_each_value_with_its_replica(trained):
    report = made(record_of(trained))
    last = report.record.rows[-1]["replica_distances"]
    (table,) = (table for table in report.tables if table.title == "Replicas")
    assert [row[1:] for row in table.rows if row[0] == 4] == [*zip((0, 1, 2, 5), last, strict=True)]
    frames = report.network[0].frames
    assert frames
    assert [[shade == " " for shade in frame].count(True) for frame in frames.colours] == [0, 0, 1]
    assert (frames.colours[-1][3], frames.absent) == (" ", ["000", "010", "001"])
    page = render(report)
    assert "Attacked by replica 3. The averaged model and the metrics count only the 5 honest replicas." in page
    assert "Absent at times: replicas 1, 2 and 4." in page
    assert "links: table · attack: flipped_labels attackers [3]" in page


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "drawn")
@pytest.mark.parametrize(
    ("old", "new", "at_times", "note"),
    [
        ("name: flipped_labels", "name: elsewhere", [1, 2, 4], "Absent at times"),
        ("name: ring", "name: elsewhere", (), "The network is not shown"),
        ("name: table", "name: elsewhere", (), "Absent nodes are not marked: links"),
        (r"(?m)^links:.*(\n .*)*", "links: {name: table, absent_in: gone.csv}", (), "Absent .* not .*gone.csv"),
        (r"(?m)^links:.*(\n .*)*", "links: {name: table, absent_in: [[0, 3]]}", (), "Absent .* have changed"),
    ],
    ids=["attack", "graph", "links", "file", "changed"],
)
def test_a_missing_part_costs_only_its_own_marks(trained, tmp_path, old, new, at_times, note):
    config = shutil.copytree(trained, tmp_path / "run") / "config.yaml"
    config.write_text(re.sub(old, new, config.read_text()))
    config.with_name("nodes.npz").unlink()  # it names the replicas of the last step
    report = made(record_of(config.parent))
    assert (report.roster.attackers, report.roster.at_times) == ([3], at_times)
    assert re.match(note, report.notes[0])
    # Where it is unknown who is left out, no value gets another replica's number.
    numbers = [row[1] for row in replicas_table(report.record, report.roster).rows if row[0] == 4]
    assert numbers == ([0, 1, 2, 5] if at_times else [None] * 4)


@pytest.mark.slow
def test_marks_have_shapes_and_a_legend():
    marks = Marks([0], [1, 2], {"early": [1], "late": [2]})
    values = {"early": [None, 1.0, 2.0, 3.0], "late": [None, 1.0, None, 3.0]}
    figure = draw_graph(nx.DiGraph([(0, 1), (1, 0), (1, 2), (2, 3)]), "", kind="ring", values=values, marks=marks)
    assert [len(shapes(figure, name)) for name in ("attackers", "at-times", "arrows")] == [1, 2, 2]
    assert ["fill: none" in one.get("style") for one in shapes(figure, "nodes")] == [False, True, False]
    assert ["stroke-opacity: 0" in one.get("style") for one in shapes(figure, "absent")] == [True, False]
    for words in ("Byzantine node", "absent at times", "absent in this step", "sender to receiver", "both ways"):
        assert f">{words}</text>" in figure.svg


def test_an_arrow_points_to_the_replica_that_hears(tmp_path):
    """The graph is undirected, but its matrix lets node 1, on the right, hear node 0, on top, and not the reverse."""
    np.savetxt(file := tmp_path / "w.csv", (np.eye(4) + np.roll(np.eye(4), 1, axis=0)) / 2, delimiter=",")
    arrows = shapes(network.draw_schedule(Static(Topology("ring", 4, weights=str(file)))), "arrows")
    tip, *base = np.array(re.findall(r"[ML] (\S+) (\S+)", arrows[0].get("d")), dtype=float)
    ahead = tip - np.mean(base, axis=0)
    assert len(arrows) == 4
    assert ahead / np.linalg.norm(ahead) == pytest.approx([0.5**0.5] * 2, abs=1e-3)  # to the right, and down


@pytest.mark.parametrize(
    ("name", "one_way", "caption"),
    [
        ("base_k", False, "gossip steps together"),
        ("one_peer_exponential", True, "of 3 gossip steps together"),
        ("epidemic_oracle", False, "of the first gossip"),
        ("epidemic_local", True, "of the first gossip"),
    ],
)
def test_a_changing_graph_says_which_steps_it_shows(drawn, name, one_way, caption):
    network.network(Periodic(Periodic(SCHEDULES[name](8), 2), 3), {})
    ((graph, title, said, _),) = drawn
    assert (title, caption in said) == (f"Graph: {name}, n = 8", True)
    assert graph.number_of_edges() >= 8
    assert any(not graph.has_edge(v, u) for u, v in graph.edges) == one_way


def test_nodes_are_marked_even_if_their_edges_are_too_many(drawn):
    complete = Static(Topology("complete", 80))
    assert network.network(complete, {}).notes == network.network(complete, {}, Marks([5])).notes != []
    ((graph, *_, named),) = drawn
    assert (len(graph), graph.number_of_edges(), named["marks"].attackers) == (80, 0, [5])


def test_a_list_of_unknown_replicas_is_not_placed():
    roster = Roster(4, counted={2: [0, 1, 3]})
    assert roster.of_all(2, [1.0, 2.0, 3.0]) == [1.0, 2.0, None, 3.0]
    assert roster.of_all(2, [1.0, 2.0]) == roster.of_all(3, [1.0, 2.0, 3.0]) == roster.of_all(2, 1.0) == []
    assert listed(range(100)).endswith("9, 10 and 89 more")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "note"),
    [
        ({"algorithm": "ad_psgd"}, "A step of ad_psgd is n gradients"),
        ({"algorithm": "push_sum"}, "de-biased models"),
        ({"aggregation": {"name": "median"}}, "not for the run's aggregation rule"),
    ],
)
@pytest.mark.usefixtures("undrawn")
def test_a_note_says_where_replicas_do_not_simply_average(trained, changed, note):
    record = record_of(trained)
    record = replace(record, config=record.config | changed, rows=[])
    assert note in run_report(record, "", None).notes[0]
    released = {key: value for key, value in record.config.items() if key != "aggregation"}
    assert run_report(replace(record, config=released), "", None).notes == []


def test_a_swept_budget_of_seconds_is_not_replaced_by_the_time_taken():
    row = {"values": {"seconds": 20}, "folder": "a", "status": "ok", "steps": 4, "seconds": 0.5, "metrics": {}}
    assert csv_of_runs([row]).split() == ["seconds,folder,status,steps,wall_seconds", "20,a,ok,4,0.5"]


def test_compared_runs_are_named_by_attack_and_rule(trained):
    attacked = record_of(trained)
    old = {key: value for key, value in attacked.config.items() if key not in ("attack", "aggregation")}
    noise = {"name": "noise", "attackers": 2, "deviation": 1.0}
    records = [replace(attacked, config=config) for config in (old, old | {"attack": noise})]
    assert comparison(records).labels == ["attack=none", "attack=noise attackers 2"]
