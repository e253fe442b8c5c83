"""What `dsgd topology show` says of a graph file: its directions, and a first line that may be a header."""

import json

import networkx as nx
import pytest
from typer.testing import CliRunner

from dsgd.cli import app


def shown(file):
    result = CliRunner().invoke(app, ["topology", "show", str(file), "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout), result.stderr


@pytest.mark.parametrize("graph", [nx.cycle_graph(5), nx.cycle_graph(5, create_using=nx.DiGraph)], ids=str)
def test_whether_a_graph_is_directed(tmp_path, graph):
    nx.write_graphml(graph, tmp_path / "g.graphml")
    assert shown(tmp_path / "g.graphml")[0]["directed"] is graph.is_directed()


@pytest.mark.slow
def test_a_first_line_that_may_be_a_header_is_told(tmp_path):
    (tmp_path / "g.csv").write_text("0,1\n1,2\n2,3\n")
    found, said = shown(tmp_path / "g.csv")
    assert found["edges"] == 3
    assert "the first line, 0 and 1, is read as an edge; delete it if it is a header" in " ".join(said.split())
    for text in ("0,1\n0,1\n1,2\n2,3\n", "1,0\n1,2\n2,3\n", "source,target\n0,1\n1,2\n2,3\n"):
        (tmp_path / "g.csv").write_text(text)
        assert shown(tmp_path / "g.csv")[1] == ""
