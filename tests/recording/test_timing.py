"""Simulated seconds from a run's folder: of this release and of earlier ones, finished, diverged and resumed."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import dsgd
from dsgd.data import Digits
from dsgd.errors import Diverged, InputError
from dsgd.storage.run_folder import read_history
from tests.helpers.commands import SMALL

RELEASED = Path(__file__).parents[1] / "released"
UNTIL = {"name": "until", "trace_xi": 1e-5}


@pytest.fixture
def without_data(monkeypatch):
    return lambda: monkeypatch.setattr(Digits, "load", lambda _: pytest.fail("the data were loaded"))


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0"])
def test_every_released_folder_gets_its_seconds_unless_it_needs_custom_code(release, monkeypatch):
    monkeypatch.chdir(RELEASED / release / "folders")  # 0.1.0 did not copy a graph's file
    for config in sorted(Path().rglob("config.yaml")):
        if config.parent.name == "batch_norm" or "gradient: {name: sign" in config.read_text():
            with pytest.raises(InputError, match=r"no record of its messages .* dsgd.load\(folder, run\)"):
                dsgd.clock(config.parent, "wan")
            continue
        timeline, row = dsgd.clock(config.parent, "wan"), read_history(config.parent)[-1]
        # 0.2.0 counted the all-reduce of four replicas by its 12 edges.
        reduced = "diloco" in config.read_text() and "name: complete" in config.read_text()
        assert timeline.bytes_sent[row["step"]] * (2 if reduced else 1) == row["bytes_sent"]
    # 310 numbers of 4 bytes go to two neighbours while the gradient is computed.
    assert dsgd.clock("finished", "wan").at(30) == pytest.approx(30 * (0.035 + 2 * 1240 / 12.5e6), rel=1e-12)


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        ("gossip: {name: once}", "gossip: {name: until, trace_xi: 0.1}", "gossip: got until, whose rounds depend on"),
        ("algorithm: consensus", "algorithm: mine", "no record of its messages and needs your algorithm"),
        ("name: ring", "name: star", "got 99,200 bytes_sent from step 0 to 10; expected 74,400"),
    ],
)
def test_an_old_folder_is_refused_rather_than_given_wrong_seconds(tmp_path, old, new, sentence):
    folder = shutil.copytree(RELEASED / "0.1.0/folders/finished", tmp_path / "run")
    edit(folder / "config.yaml", old, new)
    with pytest.raises(InputError, match=sentence):
        dsgd.clock(folder, "wan")


@pytest.mark.parametrize(("graph", "algorithm", "messages"), [("complete", "diloco", 12), ("path", "relay_sgd", 6)])
def test_the_bytes_of_0_2_0_are_understood_as_it_counted_them(tmp_path, small, graph, algorithm, messages):
    folder = shutil.copytree(RELEASED / "0.2.0/folders/finished", tmp_path / "run")
    edit(folder / "config.yaml", "name: ring", f"name: {graph}")
    edit(folder / "config.yaml", "algorithm: consensus", f"algorithm: {algorithm}")
    rows = ({"step": step, "bytes_sent": step * messages * 1240} for step in (0, 10, 30))
    (folder / "metrics.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    run = small(graph, algorithm=algorithm, model={"name": "mlp", "widths": [4]}, dtype="float32", steps=30)
    assert dsgd.clock(folder, "wan").at(30) == dsgd.clock(run, "wan").at(30)


class Interrupting:
    def stepped(self, step):
        if step == 5:
            raise KeyboardInterrupt


@pytest.mark.slow
def test_a_run_resumes_on_another_network_with_the_rounds_that_it_recorded(small, tmp_path, without_data):
    (table := tmp_path / "nodes.csv").write_text("step_time (ms)\n1\n2\n3\n40\n")
    run = small(gossip=UNTIL, steps=8, measure_every=2, network={"name": "mobile", "nodes": str(table)})
    whole, folder = dsgd.train(run), tmp_path / "run"
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(replace(run, network="lan"), out=folder, checkpoint_every=3, observers=[Interrupting()])
    resumed = dsgd.train(run, out=folder, resume=True)
    assert (resumed.history, resumed.traffic) == (whole.history, whole.traffic)

    on_wan = dsgd.train(replace(run, network="wan"), out=folder, resume=True, observers=[Interrupting()])
    assert on_wan.history[-1]["simulated_seconds"] == dsgd.clock(whole, "wan").at(8)
    assert "simulated_seconds" not in dsgd.load(folder, replace(run, network=None)).history[-1]
    table.unlink()
    without_data()
    assert dsgd.clock(folder).at(8) == dsgd.clock(dsgd.load(folder)).at(8) == whole.history[-1]["simulated_seconds"]
    edit(folder / "traffic.json", '"steps": 8', '"steps": 9')
    with pytest.raises(InputError, match=r"traffic\.json: got a damaged file"):
        dsgd.clock(folder)


def test_a_diverged_run_keeps_its_record(small, tmp_path):
    with pytest.raises(Diverged) as raised:
        dsgd.train(small(gossip=UNTIL, lr=1e308, measure_every=1), out=tmp_path / "run")
    assert dsgd.clock(tmp_path / "run", "wan").steps == raised.value.step


@pytest.mark.slow
def test_a_checkpoint_of_0_2_0_continues_on_a_network(dsgd_command, tmp_path):
    folder = shutil.copytree(RELEASED / "0.2.0/folders/interrupted_diloco", tmp_path / "run")
    assert dsgd_command("resume", "run", "network=mobile")[0] == 0
    timeline = dsgd.clock(dsgd.load(folder).run)
    assert all(row["simulated_seconds"] == timeline.at(row["step"]) for row in read_history(folder))


@pytest.mark.slow
def test_the_command_takes_names_parameters_and_files(dsgd_command, tmp_path):
    folder = str(RELEASED / "0.1.0/folders/finished")
    (tmp_path / "net").mkdir()
    (tmp_path / "net/nodes.csv").write_text("step_time\n1 s\n1 s\n1 s\n2 s\n")
    (tmp_path / "net/lab.yaml").write_text("nodes: nodes.csv\n")
    networks = ["--network", "wan", "--network", "net/lab.yaml", "--network", "{step_time: 3 s}"]
    found = json.loads(dsgd_command("clock", folder, *networks, "-p", "latency=1s", "--json")[1])
    assert [one["simulated_seconds"] for one in found["networks"]] == pytest.approx([30.005952, 60, 90])
    assert (found["network"], found["steps"], found["bytes_sent"]) == ("wan, latency 1s", 30, 297600)
    assert found["networks"][2]["measurements"][1] == {"step": 10, "simulated_seconds": 30}
    assert re.search(r"^datacenter .*\nlan .*\nwan +1\.056 .*\nmobile ", dsgd_command("clock", folder)[1], re.M)
    for words, sentence in (
        ([folder, "--network", "wifi"], "network: got 'wifi'; expected one of datacenter"),
        ([folder, "--network", "wan,mobile"], "expected one name at a time"),
        ([folder, "--network", "wan", "-p", "latency=20"], "network.latency: got 20; expected a time"),
        ([folder, "--network", "{name: wan, nodes: none.csv}"], "network.nodes: none.csv: no such file"),
        (["nowhere"], "nowhere: no such folder"),
    ):
        status, _, err = dsgd_command("clock", *words)
        assert (status, sentence in err) == (2, True), err


@pytest.mark.slow
def test_a_graph_beside_an_all_reduce(dsgd_command):
    words = "topology", "show", "ring", "-n", "16", "--network", "{name: wan, latency: 10 ms, step_time: 6 ms}"
    (found,) = json.loads(dsgd_command(*words, "--json")[1])["seconds_a_step"]
    assert [found[way] for way in ("gossip", "gossip_overlapped", "all_reduce")] == pytest.approx([7.216, 7.21, 6.836])
    assert "--size: got '45'; expected a size" in dsgd_command(*words, "--size", "45")[2]


@pytest.mark.slow
def test_a_dry_run_tells_the_seconds(dsgd_command):
    err = dsgd_command("run", *SMALL, "network.step_time=2s", "--dry-run")[2]
    assert re.search(r"^simulated +8 s on its network, 2 s per step$", err, re.M)
