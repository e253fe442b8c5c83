"""`dsgd run` with several values for a knob trains every combination, once, and tells means over seeds."""

import csv
import io
import json
from pathlib import Path

import pytest

import dsgd
from dsgd.statistics import mean_interval
from dsgd.storage import run_folder
from tests.helpers.commands import SMALL
from tests.helpers.rows import near

SWEPT = [*SMALL, "topology.n=4,6", "seed=0,1,2"]


def finals(folder):
    """The last row of each run in a folder, by its folder's name."""
    return {path.name: run_folder.read_history(path)[-1] for path in sorted(Path(folder, "runs").iterdir())}


@pytest.mark.slow
def test_a_sweep_trains_the_product_and_tells_means_over_seeds(dsgd_command):
    words = [word for word in SWEPT if word != "topology.n=4"]
    status, out, err = dsgd_command("run", *words, "--out", "here", "--json")
    found = json.loads(out)
    assert (status, found["finished"], found["trained"], len(found["runs"])) == (0, True, 6, 6)
    assert found["swept"] == {"topology.n": [4, 6], "seed": [0, 1, 2]}
    assert "run 6/6" in err
    assert found == json.loads(Path("here/sweep.json").read_text())
    names = [name.rpartition("-")[0] for name in finals("here")]
    assert names == [f"n-{n}_seed-{seed}" for n in (4, 6) for seed in (0, 1, 2)]
    for row, (n, own) in zip(found["table"], ((4, "n-4_"), (6, "n-6_")), strict=True):
        values = [last["consensus_distance"] for name, last in finals("here").items() if name.startswith(own)]
        expected = mean_interval(values)
        assert (row["values"], row["runs"], row["ok"]) == ({"n": n}, 3, 3)
        told = row["metrics"]["consensus_distance"]
        assert [told["mean"], told["lo"], told["hi"]] == pytest.approx([expected.estimate, expected.lo, expected.hi])


@pytest.mark.slow
def test_a_sweeps_run_has_the_numbers_that_it_has_alone(dsgd_command):
    assert dsgd_command("run", *SMALL, "learning_rate.lr=0.1,0.2", "--out", "both")[0] == 0
    assert dsgd_command("run", *SMALL, "learning_rate.lr=0.2", "--out", "alone")[0] == 0
    alone = run_folder.read_history("alone")[-1]
    (name,) = (name for name in finals("both") if name.startswith("lr-0.2"))
    assert finals("both")[name] == near(alone, rel=1e-5)


@pytest.mark.slow
def test_what_is_finished_is_reused_also_by_a_larger_sweep(dsgd_command):
    first = dsgd_command("run", *SMALL, "seed=0,1")[1]
    (folder,) = Path("runs").iterdir()
    before = {path: path.stat().st_mtime_ns for path in folder.glob("runs/*/summary.json")}
    status, out, _ = dsgd_command("run", *SMALL, "seed=1,0,2", "--json")
    assert (status, json.loads(out)["trained"], json.loads(out)["folder"]) == (0, 1, str(folder))
    assert {path: path.stat().st_mtime_ns for path in before} == before
    assert len(list(folder.glob("runs/*"))) == 3
    status, out, err = dsgd_command("run", *SMALL, "seed=0,1")
    assert (status, out, err.splitlines()[1:]) == (
        0,
        first,
        ["run 2/2", f"the folder has 1 more run; to see all: dsgd table {folder}"],
    )


@pytest.mark.slow
def test_a_run_that_diverges_stops_no_other_and_is_told(dsgd_command):
    words = [*SMALL, "learning_rate.lr=0.1,1e38", "seed=0,1"]
    status, out, err = dsgd_command("run", *words, "--out", "here")
    assert status == 1
    assert err.splitlines()[-1].startswith("failed: 2 of 4 runs, first learning_rate.lr=1e38 seed=0: Diverged: ")
    rows = [line.split() for line in out.splitlines()]
    assert [row[:4] for row in rows if row[:1] == ["1e+38"]] == [["1e+38", "0", "of", "2"]]
    assert [row[1] for row in rows if row[:1] == ["0.1"]] == ["2"]
    assert [" ".join(row[2:4]) for row in rows if row[:1] == ["learning_rate.lr=1e38"]] == ["diverged after"] * 2
    status, _, err = dsgd_command("run", *words, "--out", "here")
    assert (status, "run 4/4" in err) == (1, True)


@pytest.mark.slow
def test_the_csv_files_hold_the_runs_and_the_table(dsgd_command):
    assert dsgd_command("run", *SMALL, "learning_rate=cosine,constant", "--out", "here")[0] == 0
    runs, table = (list(csv.DictReader(io.StringIO(Path("here", f"{n}.csv").read_text()))) for n in ("runs", "table"))
    assert [row["learning_rate"] for row in runs] == [row["learning_rate"] for row in table] == ["cosine", "constant"]
    assert [row["status"] for row in runs] == ["ok", "ok"]
    for row, mean in zip(runs, table, strict=True):
        assert float(row["train_loss_mean_model"]) == float(mean["train_loss_mean_model"]) > 0
        assert mean["train_loss_mean_model_lo"] == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["topology.n=0,4,8"], "topology.n: got 0.* (at topology.n=0)"),
        (
            ["topology.n=4,8", "topology={graph: ring, n: 16}"],
            "got topology.n=4 and topology.n=8, which are the same run",
        ),
        (["model.widths=64,32"], "model.widths: got 64; .* (at model.widths=64)"),
        (["seed=0,1", "backend.actors=2"], "backend.actors: unknown key"),
        (["topology.n=4,10000", "model.widths=[100000]"], "memory: "),
    ],
)
def test_what_cannot_be_swept_is_refused_and_leaves_nothing(dsgd_command, tmp_path, words, sentence):
    given = [word for word in SMALL if word.partition("=")[0] not in {w.partition("=")[0] for w in words}]
    status, out, err = dsgd_command("run", *given, *words, "--out", "here")
    assert (status, out, list(tmp_path.iterdir())) == (2, "", [])
    start, _, end = sentence.partition(".*")
    assert any(start in line and end.split(".*")[-1] in line for line in err.splitlines()), err


def test_a_graph_beside_the_files_schedule_is_refused_with_the_sweep_that_varies_it(dsgd_command, tmp_path):
    (tmp_path / "matching.yaml").write_text("{task: digits, model: linear, n: 4, steps: 2, topology: random_matching}")
    status, _, err = dsgd_command("run", "matching.yaml", "topology=ring,random_matching")
    remedy = "topology.schedule=static,random_matching"
    assert (status, err.split()[-1]) == (2, remedy)
    assert dsgd_command("run", "matching.yaml", remedy, "--workers", "1")[0] == 0


def test_a_folder_that_is_no_sweeps_is_refused(dsgd_command, tmp_path):
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "notes").write_text("keep")
    status, _, err = dsgd_command("run", *SMALL, "seed=0,1", "--out", "mine")
    assert (status, err) == (2, "--out: mine is not empty: give a new or empty folder, or that of a sweep\n")
    assert [path.name for path in (tmp_path / "mine").iterdir()] == ["notes"]


@pytest.mark.slow
def test_a_dry_run_of_a_sweep_names_its_runs_and_writes_nothing(dsgd_command, tmp_path):
    status, out, err = dsgd_command("run", *SMALL, "seed=0,1", "--dry-run")
    assert (status, list(tmp_path.iterdir())) == (0, [])
    assert [line.split()[:2] for line in out.splitlines()] == [["seed=0", "missing"], ["seed=1", "missing"]]
    assert "2 runs, 2 to be trained" in err
    assert "parameters" in err


@pytest.mark.slow
def test_a_dry_run_for_a_cluster_estimates_the_largest_run_of_a_sweep(dsgd_command):
    status, _, err = dsgd_command("run", "task=digits", "n=4,8,6", "backend=ray", "backend.actors=2", "--dry-run")
    assert status == 0
    assert "the largest of them" in err
    assert "4 replicas each" in err


@pytest.mark.slow
def test_workers_train_side_by_side(dsgd_command):
    words = [*SMALL, "model.widths=[4],[5]", "seed=0,1"]
    words.remove("model.widths=[4]")
    status, out, _ = dsgd_command("run", *words, "--workers", "2", "--out", "here", "--json")
    assert (status, [run["status"] for run in json.loads(out)["runs"]]) == (0, ["ok"] * 4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("swept", "name"),
    [("topology=ring,complete", "graph"), ("measure_every=1,2", "measure_every"), ("lr=0.1,30,1e38", "lr")],
)
def test_a_sweep_ends_with_the_table_of_dsgd_table_and_tabulate(dsgd_command, swept, name):
    words = ["task=digits", "n=4", "steps=4", swept, "seed=0,1,2", "--out", "here"]
    metrics = [
        "train_loss_mean_model",
        "test_accuracy_mean_model",
        "test_accuracy_replicas_worst",
        "consensus_distance",
    ]
    printed = dsgd_command("run", *words)[1]
    table = dsgd.load_runs("here").tabulate(*metrics)
    assert (table.columns[:2], table.rows[0][1]) == ([name, "runs"], 3)
    assert dsgd_command("table", "here", *(f"--y={metric}" for metric in metrics))[1] == f"{table}\n"
    for text in (printed, dsgd_command("show", "here")[1], dsgd_command("resume", "here")[1]):
        assert text.startswith(f"{table}\n\n")

    lines = [*csv.DictReader(Path("here/table.csv").read_text().splitlines())]
    assert [*lines[0]][:2] == [name, "runs"]
    for line, entries in zip(lines, table.entries, strict=True):
        if name == "lr" and float(line["lr"]) == 1e38:
            assert [entry.text for entry in entries[1:3]] == ["0 of 3", "diverged"]
            assert (line["runs"], line["ok"], line[metrics[0]]) == ("3", "0", "")
        else:
            mean, high = float(line[metrics[0]]), float(line[f"{metrics[0]}_hi"])
            assert (mean, high - mean) == pytest.approx((entries[2].mean, entries[2].half))
    assert Path("here/runs.csv").read_text().startswith(f"{swept.partition('=')[0]},seed,folder,status,")
