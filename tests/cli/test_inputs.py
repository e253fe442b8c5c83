"""A run's folder holds the user's own files: it is read anywhere, whatever became of the originals."""

import json
import shutil
from pathlib import Path

import pytest
from safetensors.torch import save_file
from torch import nn

from dsgd.config_parsing import content_of, load_config
from dsgd.storage import inputs
from dsgd.storage.run_folder import RunFolder
from dsgd.storage.safe_yaml import read_file
from tests.helpers.disks import files_up_to

NET = """
import dsgd
from dsgd.models import from_torch
from torch import nn


@dsgd.register("model", "net")
@from_torch
def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))
"""
RING, PATH = "0 1\n1 2\n2 3\n3 0\n", "0 1\n1 2\n2 3\n"
WEIGHTS = [[0.5, 0.25, 0, 0.25], [0.25, 0.5, 0.25, 0], [0, 0.25, 0.5, 0.25], [0.25, 0, 0.25, 0.5]]
OWN = ["topology.graph=data/net.edgelist", "topology.weights=data/w.json", "model=net", "model.weights=data/start"]
SMALL = ["task=digits", "task.train_size=128", "steps=4", "measure_every=4", "checkpoint_every=3", "batch_size=4"]


@pytest.fixture
def data(tmp_path):
    """The user's files, in a folder."""
    (data := tmp_path / "data").mkdir()
    (data / "net.edgelist").write_text(RING)
    (data / "w.json").write_text(json.dumps(WEIGHTS))
    save_file(nn.Sequential(nn.Flatten(), nn.Linear(64, 10)).state_dict(), data / "start")
    (tmp_path / "net.py").write_text(NET)
    return data


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.usefixtures("own_parts")
def test_a_folder_is_read_elsewhere_after_its_files_are_gone(dsgd_command, data, tmp_path, monkeypatch):
    plugin = ("--plugin", str(tmp_path / "net.py"))
    assert dsgd_command("run", *SMALL, *OWN, *plugin, "--out", "run")[0] == 0
    assert {path.name for path in Path("run/inputs/data").iterdir()} == {"net.edgelist", "w.json", "start"}
    shutil.rmtree(data)
    (there := tmp_path / "elsewhere").mkdir()
    (there / "data").mkdir()
    (there / "data" / "net.edgelist").write_text(PATH)  # another graph of this name, where the commands are typed
    moved = shutil.move("run", tmp_path / "moved")
    monkeypatch.chdir(there)
    assert dsgd_command("report", str(moved), *plugin)[::2] == (0, "")
    assert "Graph: " in (Path(moved) / "report.html").read_text()
    assert dsgd_command("probe", str(moved), "--no-orders", *plugin)[0] == 0
    assert dsgd_command("run", f"{moved}/config.yaml", *plugin, "--out", "again")[0] == 0
    names = ("ensemble.safetensors", "metrics.jsonl", "inputs/data/net.edgelist")
    before = [(Path(moved) / name).read_bytes() for name in names]
    assert [Path("again", name).read_bytes() for name in names] == before
    assert Path("again/config.yaml").read_text() == (Path(moved) / "config.yaml").read_text()
    (Path(moved) / "summary.json").unlink()
    status, out, _ = dsgd_command("resume", str(moved), *plugin, "--json")
    assert (status, json.loads(out)["resumed_at"]) == (0, 4)  # the final state
    assert [(Path(moved) / name).read_bytes() for name in names] == before


@pytest.mark.slow
def test_the_runs_of_a_sweep_hold_them_too(dsgd_command, data):
    assert dsgd_command("run", *SMALL, OWN[0], "seed=0,1", "--out", "sweep")[0] == 0
    assert [path.read_text() for path in Path("sweep").glob("runs/*/inputs/data/net.edgelist")] == [RING, RING]


def test_runs_side_by_side_share_the_space_of_a_large_file(tmp_path):
    file = tmp_path / "net.edgelist"
    file.write_text(f"# {'x' * 2**20}\n{RING}")
    for run in "ab":
        RunFolder.create(tmp_path / "runs" / run, {"graph": str(file)}, device="cpu", files=[file])
    file.write_text(f"# {'y' * 2**20}\n{RING}")
    RunFolder.create(tmp_path / "runs" / "c", {"graph": str(file)}, device="cpu", files=[file])
    a, b, c = (next((tmp_path / "runs" / run / "inputs").rglob("net.edgelist")) for run in "abc")
    assert a.samefile(b)
    assert (a.read_text()[2], c.read_text()[2]) == ("x", "y")


@pytest.mark.slow
def test_the_configuration_has_the_names_that_were_given_and_its_reader_the_copies(dsgd_command, data, monkeypatch):
    """As releases wrote it: who copies the configuration out of the folder, or compares two, sees no difference."""
    (data / "inputs").mkdir()
    monkeypatch.chdir(data / "inputs")
    given = ["../net.edgelist", f"{data}/w.json"]
    words = [f"topology.graph={given[0]}", f"topology.weights={given[1]}"]
    assert dsgd_command("run", *SMALL, *words, "--out", "run")[0] == 0
    copies = [Path("run/inputs/%2E%2E/net.edgelist"), Path(f"run/inputs/%{data}/w.json")]
    for folder in ("run", "again"):
        topology = read_file(Path(folder, "config.yaml"))["topology"]
        assert [topology["graph"]["name"], topology["weights"]] == given
        assert load_config(f"{folder}/config.yaml").files() == tuple(copies)
        if folder == "run":
            assert dsgd_command("run", "run/config.yaml", "--out", "again")[0] == 0
            copies = [Path("again", *copy.parts[1:]) for copy in copies]


@pytest.mark.parametrize("name", ["net.json", "./a//b/../net.json", "/%2E/100%/%25.json", "inputs/a.json"])
def test_every_name_has_a_place_of_its_own_in_the_folder(tmp_path, name):
    (there := tmp_path / "run").mkdir()
    for file in ("config.yaml", "metrics.jsonl"):
        (there / file).touch()
    copy = inputs.copy_of(there, name)
    assert copy.resolve().is_relative_to(there / "inputs")
    assert inputs._given(str(copy)) == name


def test_copies_of_two_runs_that_have_one_name_stay_apart(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    config = {}
    for part, run in (("graph", "a"), ("weights", "b")):
        Path("net.json").write_text(run)
        RunFolder.create(run, {part: "net.json"}, device="cpu", files=[Path("net.json")])
        config[part] = content_of(Path(run, "config.yaml"))[part]
    RunFolder.create("c", config, device="cpu", files=[Path(name) for name in config.values()])
    found = content_of(Path("c/config.yaml"))
    assert {part: Path(found[part]).read_text() for part in config} == {"graph": "a", "weights": "b"}


def test_a_folder_that_finds_no_room_is_left_empty(tmp_path):
    (tmp_path / "net.edgelist").write_text(RING)
    config = {"graph": str(tmp_path / "net.edgelist"), "long": "x" * 9000}
    with files_up_to(5000), pytest.raises(OSError, match="File too large") as full:
        RunFolder.create(tmp_path / "run", config, device="cpu", files=[tmp_path / "net.edgelist"])
    assert (full.value.filename, list((tmp_path / "run").iterdir())) == (str(tmp_path / "run" / "config.yaml"), [])


@pytest.mark.slow
def test_a_run_may_be_called_as_its_graph_is(dsgd_command, data):
    shutil.copy(data / "net.edgelist", "ring.edgelist")
    assert dsgd_command("run", *SMALL, "topology=ring.edgelist", "name=ring.edgelist", "--out", "run")[0] == 0
    assert dsgd_command("probe", "run", "--no-orders")[0] == 0


@pytest.mark.slow
def test_a_file_that_is_too_large_stays_where_it_is_and_is_told(dsgd_command, data, monkeypatch):
    monkeypatch.setattr(inputs, "MOST_BYTES", len(RING) - 1)
    status, _, err = dsgd_command("run", *SMALL, OWN[0], "--out", "run")
    assert (status, "data/net.edgelist is larger than " in err, Path("run/inputs").exists()) == (0, True, False)
    assert load_config("run/config.yaml").files() == (Path("data/net.edgelist"),)
    status, _, err = dsgd_command("run", *SMALL, OWN[0], "seed=0,1", "--out", "sweep")
    assert (status, err.count("data/net.edgelist is larger than ")) == (0, 1)


def test_a_configuration_beside_a_folder_of_this_name_is_read_as_it_is(tmp_path, data):
    data.rename(tmp_path / "inputs")
    (tmp_path / "config.yaml").write_text("task: digits\ntopology: net.edgelist\n")
    with pytest.raises(ValueError, match=r"topology\.graph: net\.edgelist: no such file"):
        load_config(tmp_path / "config.yaml")
