"""What `dsgd topology show` draws, and what it says of it."""

import pytest

from dsgd.cli.info.topology import described, draw, facts, named_topology
from dsgd.config import ConfigError
from topologies import Topology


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
    with pytest.raises(ConfigError, match="got 523,776 edges to draw"):
        draw(Topology("complete", 1024), tmp_path / "complete.svg")


def test_nodes_are_called_as_in_their_file(tmp_path):
    (tmp_path / "g.edgelist").write_text("Actor 1\tActor 10\nActor 10\tActor 2\n")
    (tmp_path / "plain.edgelist").write_text("0 1\n1 2\n")
    found = facts(named_topology(str(tmp_path / "g.edgelist"), None, "auto", [], 0, False))
    assert found["nodes"] == ["Actor 1", "Actor 10", "Actor 2"]
    assert "0 = Actor 1, 1 = Actor 10, 2 = Actor 2" in described(found)
    assert "nodes" not in facts(named_topology(str(tmp_path / "plain.edgelist"), None, "auto", [], 0, False))


@pytest.mark.parametrize("name", ["net.gexf", "folder/net", "net.txt"])
def test_what_looks_like_a_file_is_told_which_are_read(name):
    with pytest.raises(ConfigError, match=r"^topology\.graph: .* must end in one of \.edgelist, \.graphml"):
        named_topology(name, None, "auto", [], 0, False)
    with pytest.raises(ConfigError, match=r"^-n: missing; give the number of nodes$"):
        named_topology("ring", None, "auto", [], 0, False)
