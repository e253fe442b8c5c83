"""What `dsgd topology show` draws, and what it says of it."""

import json
import re

import numpy as np
import pytest

import dsgd
from dsgd.cli.info.topology import described, draw, facts, named_topology
from dsgd.config_parsing import ConfigError
from topologies import BaseK, OnePeerExponential, Topology


def test_a_drawing_is_told_on_stderr(tmp_path, capsys):
    draw(Topology("ring", 5), tmp_path / "ring.svg")
    assert (tmp_path / "ring.svg").read_text().lstrip().startswith("<")
    assert capsys.readouterr() == ("", f"drawn: {tmp_path / 'ring.svg'}\n")


def test_a_graph_that_cannot_be_is_told_at_its_key():
    with pytest.raises(ConfigError, match="got 1"):
        facts(Topology("random_regular", 8, knobs=(("degree", 1),)))


def test_a_long_search_for_weights_is_announced(monkeypatch, capsys):
    monkeypatch.setattr("topologies.facts", lambda topology: {"n": topology.n})
    facts(Topology("ring", 50, "fdla"))
    assert capsys.readouterr().err == ""
    facts(Topology("ring", 100, "fdla"))
    assert capsys.readouterr().err == "solving for the fdla weights of 100 nodes: this can take minutes\n"


@pytest.mark.slow
def test_a_graph_of_too_many_edges_is_not_drawn(tmp_path):
    with pytest.raises(ConfigError, match="got 51,040 edges to draw"):
        draw(Topology("complete", 320), tmp_path / "complete.svg")


def test_nodes_are_called_as_in_their_file(tmp_path):
    (tmp_path / "g.edgelist").write_text("Actor 1\tActor 10\nActor 10\tActor 2\n")
    (tmp_path / "plain.edgelist").write_text("0 1\n1 2\n")
    found = facts(named_topology(str(tmp_path / "g.edgelist"), None, "auto", [], 0, False))
    assert found["nodes"] == ["Actor 1", "Actor 2", "Actor 10"]
    assert "0 = Actor 1, 1 = Actor 2, 2 = Actor 10" in described(found)
    assert "nodes" not in facts(named_topology(str(tmp_path / "plain.edgelist"), None, "auto", [], 0, False))


@pytest.mark.parametrize("name", ["net.gexf", "folder/net", "net.txt"])
def test_what_looks_like_a_file_is_told_which_are_read(name):
    with pytest.raises(ConfigError, match=r"^topology\.graph: .* must end in one of \.edgelist, \.graphml"):
        named_topology(name, None, "auto", [], 0, False)
    with pytest.raises(ConfigError, match=r"^-n: missing; give the number of nodes$"):
        named_topology("ring", None, "auto", [], 0, False)


@pytest.mark.slow
def test_a_schedule_has_its_rate_and_its_seconds(dsgd_command):
    arguments = ["topology", "show", "base_k", "-n", "25", "-p", "k=2"]
    assert "spread_kept is the fraction" in dsgd_command(*arguments)[1]
    found = json.loads(dsgd_command(*arguments, "--json")[1])
    assert (found["schedule"], found["exact_mean_after"], found["spread_kept"]) == ("base_k", 6, 0)

    def seconds(*named):
        out = dsgd_command("topology", "show", *named, "-n", "4", "--network", "wan", "--size", "9GB", "--json")[1]
        return json.loads(out)["seconds_a_step"][0]["gossip"]

    assert seconds("periodic", "--graph", "star", "-p", "every=3") == pytest.approx(seconds("star") / 3, rel=1e-3)


def test_an_estimate_is_printed_with_its_error(dsgd_command, monkeypatch):
    monkeypatch.setattr("topologies.rates.MOST_DRAWS", 16)
    arguments = ["random_matching", "-n", "8", "--graph", "random_regular", "-p", "graph.degree=3"]
    first, second = (dsgd_command("topology", "show", *arguments, "--seed", seed)[1] for seed in "01")
    assert re.search(r"spread_kept +0\.\d+ \+- 0\.\d+ \(estimated\)", first)
    assert first != second


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        ("base-k -n 4", "did you mean base_k"),
        ("base_k", "-n: missing"),
        ("base_k -n 4 --graph ring", "has a graph of its own"),
        ("ring -n 4 --graph ring", "--graph: got it with ring"),
        ("permuted -n 4 -p graph=star", "-p: got graph=star"),
        ("random_matching -n 8 --graph exponential", "topology.graph: .*undirected"),
        ("periodic -n 4 -p every=1000000000 --network wan", "--network: got a period"),
        ("base_k -n 5000 --plot unused.svg", "--plot: got 5000 nodes"),
    ],
)
def test_a_wrong_schedule_gets_a_sentence(dsgd_command, arguments, sentence):
    status, _, err = dsgd_command("topology", "show", *arguments.split())
    assert status == 2
    assert re.search(sentence, err)


@pytest.mark.slow
def test_several_topologies_have_a_row_each_with_the_seconds_to_mix(dsgd_command):
    words = ["topology", "show", "ring,torus,exponential,one_peer_exponential", "--json"]
    rows = json.loads(dsgd_command(*words, "-n", "16,64")[1])["table"]
    assert [(row["n"], row["topology"]) for row in rows] == [(n, one) for n in (16, 64) for one in words[2].split(",")]
    for row in rows:
        n, eye, side = row["n"], np.eye(row["n"]), np.eye(round(row["n"] ** 0.5))
        hops = [np.roll(eye, 2**k, 0) for k in range(n.bit_length() - 1)]
        cycle = np.roll(side, 1, 0) + np.roll(side, -1, 0)
        edges = {
            "ring": [hops[0] + hops[0].T],
            "torus": [np.kron(cycle, side) + np.kron(side, cycle)],
            "exponential": [sum(hops)],
            "one_peer_exponential": hops,
        }[row["topology"]]
        degree, x, steps = edges[0][0].sum(), eye - 1 / n, 0
        while np.linalg.norm(x, 2) > 0.25:
            x, steps = (eye + edges[steps % len(edges)]) @ x / (1 + degree), steps + 1
        assert (row["mixing_time"], row["most_heard"], row["messages_a_step"]) == (steps, degree, n * degree)
    timed = json.loads(dsgd_command(*words, "-n", "16", "--network", "wan")[1])["table"]
    for row, on_wan in zip(rows[:4], timed, strict=True):
        # 45 MB per neighbour at 100 Mbit/s, and 45 ms for latency and computation.
        assert on_wan["seconds_to_mix"] == pytest.approx(row["mixing_time"] * (3.6 * row["most_heard"] + 0.045))


def test_options_go_to_the_topologies_that_have_them(dsgd_command):
    words = ["topology", "show", "ring,base_k,static", "-n", "9"]
    status, out, _ = dsgd_command(*words, "-p", "k=2", "--graph", "torus", "--weights", "lazy")
    assert (status, [line.split()[3] for line in out.splitlines()[:4]]) == (0, ["degree", "2", "2", "4"])
    ring, _, static = json.loads(dsgd_command(*words, "--json")[1])["table"]
    assert static["spectral_gap"] == pytest.approx(ring["spectral_gap"])
    for wrong in (["-p", "degree=2"], ["-n", "9,x"], ["--plot", "a.svg"]):
        assert dsgd_command(*words, *wrong)[0] == 2


def test_the_smallest_eigenvalue_is_shown_for_static_symmetric_matrices_alone(dsgd_command):
    assert re.search(r"smallest_eigenvalue +-0\.6\n", dsgd_command("topology", "show", "hypercube", "-n", "16")[1])
    words = ["topology", "show", "one_peer_exponential,hypercube,complete,exponential", "-n", "16"]
    rows = json.loads(dsgd_command(*words, "--json")[1])["table"]
    assert [row["smallest_eigenvalue"] for row in rows] == [None, pytest.approx(-0.6), 0, None]
    lines = dsgd_command(*words)[1].splitlines()[:5]
    assert [re.split(r"  +", line)[5] for line in lines] == ["min eig", "-", "-0.6", "0", "-"]


def test_a_schedule_is_named_like_a_graph():
    def read(*words):
        return dsgd.load_config(None, ["task=digits", "n=8", *words]).topology

    name = "one_peer_exponential"
    assert read(f"topology={name}") == dsgd.Run(topology=name, n=8).topology == OnePeerExponential(8)
    assert (
        read("topology=base_k", "topology.schedule.k=2") == read("topology=base_k", "topology.graph.k=2") == BaseK(8, 2)
    )
    with pytest.raises(ConfigError, match=r"topology\.schedule: got it beside base_k"):
        read("topology=base_k", "topology.schedule=permuted")
    assert read("topology=permuted", "topology.graph=star") == read("topology=star", "topology.schedule=permuted")
    with pytest.raises(ConfigError, match=r"topology\.graph: got it after the schedule permuted"):
        read("topology.graph=permuted", "topology.graph.name=star")
    words = ["topology=permuted", "topology.graph.seed=3", "topology.graph.name=star"]
    assert read(*words) == read("topology=star", "topology.graph.seed=3", "topology.schedule=permuted")


@pytest.mark.slow
def test_schedules_are_labelled_like_the_graphs_of_their_sweep(dsgd_command):
    names = ["ring", "one_peer_exponential", "random_matching"]
    assert dsgd_command("run", "task=digits", "n=4", "steps=1", f"topology={','.join(names)}", "--out", "out")[0] == 0
    found = dsgd.load_runs("out")
    assert [dict(key.shown) for key in found] == [{"graph": name} for name in names]
    assert [len(found.select(topology=name)) for name in names] == [1, 1, 1]
