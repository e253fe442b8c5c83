"""Folders that dsgd 0.7.0 wrote from files in other encodings than UTF-8 open and continue.

`finished` and `interrupted` are one run, after 8 and 4 steps. Its graph, latencies and absences are UTF-16, and its
index lists UTF-32. The two runs of `sweep` have that graph, and stopped after 4 steps. The graph of `graphml` declares
windows-1252. `table` was trained on `table.csv`, which is UTF-16, and of which it has no copy.
"""

import shutil
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.storage.run_folder import read_events
from topologies.node_names import names_of

STORED = Path(__file__).parent / "encodings_0_7_0"
CITIES = {"Århus", "Bern", "Genève", "Köln"}

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    shutil.copytree(STORED, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def copies(folder):
    return {file.name: file.read_bytes() for file in Path(folder, "inputs").iterdir()}


def save_as_utf8(source, target, encoding="utf-8"):
    Path(target).write_bytes(Path(source).read_bytes().decode("utf-16").encode(encoding))


def assert_same_parameters(first, second):
    torch.testing.assert_close(dict(dsgd.load(first).params), dict(dsgd.load(second).params), rtol=0, atol=1e-12)


def resumed_at(folder):
    return [event["step"] for event in read_events(Path(folder)) if event["event"] == "resumed"]


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("folder", ["finished", "graphml"])
def test_a_folder_loads_with_its_whole_run(folder):
    result = dsgd.load(folder)
    assert {*names_of(result.run.topology)} == CITIES
    assert dsgd.load(folder, result.run).history == result.history


@pytest.mark.parametrize("folder", ["finished", "graphml"])
def test_its_configuration_trains_the_same_run_with_copies_in_utf_8(folder, dsgd_command):
    assert dsgd_command("run", f"{folder}/config.yaml", "--out", "again")[0] == 0
    assert_same_parameters("again", folder)
    assert copies("again").keys() == copies(folder).keys()
    assert all("Köln".encode() in content for content in copies("again").values())
    assert "cache" not in Path("again/config.yaml").read_text()


def test_a_run_continues_to_the_numbers_of_0_7_and_its_copies_stay(dsgd_command):
    assert dsgd_command("resume", "interrupted")[0] == 0
    assert resumed_at("interrupted") == [4]
    assert_same_parameters("interrupted", "finished")
    now, then = dsgd.load("interrupted").history[-1], dsgd.load("finished").history[-1]
    for column in ("consensus_distance", "bytes_sent", "simulated_seconds"):
        assert now[column] == pytest.approx(then[column], rel=1e-10)

    assert dsgd_command("resume", "interrupted", "steps=12")[0] == 0  # from a checkpoint of today
    assert resumed_at("interrupted") == [4, 8]
    assert copies("interrupted") == copies(STORED / "interrupted")


def test_a_changed_copy_is_refused_before_it_is_converted(dsgd_command):
    with Path("interrupted/inputs/graph.edgelist").open("ab") as file:
        file.write("Köln Århus\n".encode("utf-16-le"))
    for command in ("resume interrupted", "run interrupted/config.yaml"):
        status, _, err = dsgd_command(*command.split())
        assert status == 2
        assert "graph.edgelist: got a damaged or edited file" in err
    assert not [*Path("cache").rglob("graph.edgelist")]


def test_a_folder_opens_without_a_writable_cache():
    Path("cache").touch()
    assert {*names_of(dsgd.load("finished").run.topology)} == CITIES


def test_the_report_names_no_file_of_the_cache(dsgd_command):
    assert dsgd_command("report", "finished")[0] == 0
    assert "dsgd run finished/config.yaml" in Path("finished/report.html").read_text("utf-8")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_sweep_continues_once_its_file_is_saved_as_utf_8(encoding, dsgd_command):
    runs = sorted(Path("sweep/runs").iterdir())
    shutil.copy(runs[0] / "inputs/graph.edgelist", "graph.edgelist")
    status, _, err = dsgd_command("resume", "sweep")
    assert status == 2
    assert "save it as UTF-8" in err

    Path("graph.edgelist").write_text("a b\nb c\nc d\n")
    assert "graph.edgelist has changed" in dsgd_command("resume", "sweep")[2]

    save_as_utf8(runs[0] / "inputs/graph.edgelist", "graph.edgelist", encoding)
    assert dsgd_command("resume", "sweep")[0] == 0
    assert sorted(Path("sweep/runs").iterdir()) == runs
    assert [resumed_at(run) for run in runs] == [[4], [4]]


def test_a_run_on_a_table_opens_and_continues_once_that_is_saved_as_utf_8(dsgd_command):
    result = dsgd.load("table")
    assert [row["step"] for row in result.history] == [0, 4, 8]
    assert isinstance(result.model(), torch.nn.Module)
    assert dsgd_command("show", "table")[0] == 0
    status, _, err = dsgd_command("resume", "table", "steps=12")
    assert status == 2
    assert "table.csv: got another encoding; expected UTF-8 text: save it as UTF-8" in err

    save_as_utf8("table.csv", "table.csv")
    assert dsgd_command("resume", "table", "steps=12")[0] == 0
    assert resumed_at("table") == [8]
