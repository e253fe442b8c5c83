"""`dsgd topology` and `dsgd list` show what there is."""

import json
import re

import pytest

from dsgd.cli.info.list import TABLES


def test_topology_shows_the_facts(dsgd_command, tmp_path):
    status, out, err = dsgd_command("topology", "show", "ring", "-n", "16", "--json")
    found = json.loads(out)
    assert (status, err, found["n"], found["edges"], found["weights"]) == (0, "", 16, 16, "metropolis_hastings")
    assert found["spectral_gap"] == pytest.approx(0.0507, abs=1e-4)
    assert set(found["stationary_consensus"]) == {"consensus", "adapt_then_combine"}
    assert "spectral_gap" in dsgd_command("topology", "show", "ring", "-n", "16")[1]
    (tmp_path / "two.edgelist").write_text("0 1\n2 3\n")
    assert dsgd_command("topology", "show", "two.edgelist")[0] == 2
    status, out, _ = dsgd_command("topology", "show", "two.edgelist", "--allow-disconnected", "--json")
    assert (status, json.loads(out)["mixing_time"]) == (0, None)


def test_topology_takes_knobs_and_draws(dsgd_command, tmp_path):
    arguments = ["topology", "show", "watts_strogatz", "-n", "12", "-p", "k=2", "-p", "p=0.5", "--seed", "3"]
    status, out, _ = dsgd_command(*arguments, "--plot", "graph.svg", "--json")
    assert (status, json.loads(out)["edges"]) == (0, 12)
    assert (tmp_path / "graph.svg").read_text().startswith("<svg")


@pytest.mark.parametrize(
    ("table", "name", "knob"),
    [
        ("graphs", "random_regular", "degree=4"),
        ("weights", "metropolis_hastings", ""),
        ("schedules", "periodic", "inner every"),
        ("gradients", "random_direction", "rho=0.05 samples=1"),
        ("algorithms", "adapt_then_combine", ""),
        ("models", "mlp", "widths=[64, 32] activation=tanh"),
        ("tasks", "digits", "train_size=null"),
        ("partitions", "dirichlet", "alpha=0.5"),
        ("optimizers", "sgd", "momentum=0.0 nesterov=false"),
        ("learning_rates", "cosine", "lr=0.1"),
        ("metrics", "equivalence", "probe_size=512"),
        ("metrics", "landscape", "points=31"),
        ("landscapes", "random", "Filter-normalised"),
        ("sources", "replay", "run"),
    ],
)
def test_every_table_is_listed_with_its_knobs(dsgd_command, table, name, knob):
    status, out, _ = dsgd_command("list", table)
    (row,) = re.findall(rf"^{name} .*(?:\n .*)*", out, re.MULTILINE)
    assert (status, knob in " ".join(row.split())) == (0, True)
    entries = {entry["name"]: entry for entry in json.loads(dsgd_command("list", table, "--json")[1])}
    assert entries[name]["summary"]


@pytest.mark.parametrize("width", [60, 100])
def test_lists_have_a_header_and_fit_the_terminal(dsgd_command, monkeypatch, width):
    monkeypatch.setenv("COLUMNS", str(width))
    for words in ([], ["topologies"], ["algorithms", "choco"], *([table] for table in TABLES if width == 60)):
        status, out, _ = dsgd_command("list", *words)
        assert (status, out.split()[0]) == (0, "name" if words else "table")
        assert width - 15 < max(map(len, out.splitlines())) <= width


def test_one_name_has_its_details(dsgd_command):
    out = " ".join(dsgd_command("list", "algorithms", "choco")[1].split())
    assert all(text in out for text in ("1902.00340", "compressor=top_k", "memory 2", "step size of the consensus"))
    assert json.loads(dsgd_command("list", "topologies", "base_k", "--json")[1])["knobs"] == {"k": 1}
    names = [entry["name"] for entry in json.loads(dsgd_command("list", "topologies", "--json")[1])]
    assert names == [*TABLES["graphs"], *TABLES["schedules"]]
    assert "dsgd list algorithms choco" in dsgd_command("list", "choco")[2]
    assert "did you mean choco" in dsgd_command("list", "algorithms", "choko")[2]


def test_the_equations_of_an_algorithm_keep_their_lines(dsgd_command):
    out = dsgd_command("list", "algorithms", "consensus")[1]
    lines = [line[len("description  ") :] for line in out.splitlines()]
    first = lines.index("    in each step:")
    assert lines[first + 1 : first + 3] == ["        g = grad(w)", "        w = W w + u(g)"]
    assert out.endswith("Notation: docs/reference/algorithms.md\n")


@pytest.mark.slow
def test_studies_are_listed(dsgd_command):
    found = json.loads(dsgd_command("studies", "--json")[1])
    assert all(set(study) == {"question", "takes"} for study in found.values())
    lines = dsgd_command("studies")[1].splitlines()
    at = next(i for i, line in enumerate(lines) if line.startswith("equivalence "))
    assert "Is D-SGD" in lines[at]
    assert re.match(r" +smoke \d+ seconds[,;] .*standard \d+ minutes", lines[at + 1])


def test_a_list_of_nothing_names_the_tables(dsgd_command):
    status, out, _ = dsgd_command("list")
    assert (status, re.findall(r"^(\w+)  ", out, re.MULTILINE)) == (0, ["table", *TABLES])
    assert "weights         auto, metropolis_hastings, " in out
    assert json.loads(dsgd_command("list", "--json")[1])["tasks"] == list(TABLES["tasks"])


def test_runs_and_studies_are_listed_elsewhere(dsgd_command):
    status, _, err = dsgd_command("list", "runs")
    assert (status, err.endswith("; expected a table of components: the command dsgd runs lists runs\n")) == (2, True)
