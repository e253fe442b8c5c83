"""`dsgd plot`, `dsgd table` and `dsgd.load_runs` take the folders of runs, sweeps and studies."""

import json
import shutil
from pathlib import Path

import pytest

import dsgd
from dsgd import cli
from dsgd.algorithms import QgDsgdm
from dsgd.errors import UserError

SWEEP = ["run", "task=digits", "topology.graph=ring,star", "topology.n=3", "seed=0,1", "steps=4", "batch_size=4"]
LOOK = ["--x", "epoch", "--hue", "graph=star,ring", "--band", "none", "--log", "y"]


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paper") / "graphs"
    assert cli.main([*SWEEP, "measure_every=2", "--out", str(folder)]) == 0
    return folder


@pytest.fixture
def graphs(trained, dsgd_command):
    return shutil.copytree(trained, Path("graphs"))


@pytest.mark.slow
def test_a_sweep_becomes_a_figure_and_a_table(graphs, dsgd_command):
    status, out, _ = dsgd_command(
        "plot", "graphs", "--y", "consensus_distance", "--out", "distance.pdf", "--label", "ring=R", *LOOK
    )
    assert (status, Path("distance.pdf").read_bytes()[:5]) == (0, b"%PDF-")
    assert "distance.pdf" in out
    status, out, _ = dsgd_command("table", "graphs", "--out", "graphs.tex")
    assert status == 0
    assert r"\toprule" in Path("graphs.tex").read_text()
    assert [line.split()[:2] for line in out.splitlines()[1:3]] == [["ring", "2"], ["star", "2"]]
    found = dsgd.load_runs(*sorted((graphs / "runs").iterdir()))
    assert sorted(found.values_of("graph")) == ["ring", "star"]
    assert len(found.final("consensus_distance", graph="ring").values) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_folder_of_the_output_is_created(graphs, dsgd_command):
    for command, out in (("plot", "figures/new/a.svg"), ("table", "tables/a.tex")):
        assert (dsgd_command(command, "graphs", "--out", out)[0], Path(out).is_file()) == (0, True)
    status, _, err = dsgd_command("table", "graphs", "--out", "tables/a.tex/b.tex")
    assert (status, err.startswith("--out: the folder "), "cannot be created" in err) == (2, True, True)


@pytest.mark.slow
def test_json_and_csv_have_the_printed_columns_with_or_without_a_layout(tmp_path, small, dsgd_command):
    found = dsgd.sweep(dsgd.grid(lambda seed: small(seed=seed, steps=2), seed=[0, 1]), tmp_path / "sweep")
    table = found.tabulate("bytes_sent")
    words = ["table", str(tmp_path / "sweep"), "--y", "bytes_sent", "--out", str(tmp_path / "a.csv"), "--json"]
    for layout in ([], ["--spread", "ci"]):
        said = json.loads(dsgd_command(*words, *layout)[1])
        assert (said["columns"], said["rows"]) == (["runs", "bytes sent (kB)"], table.rows)
        assert (tmp_path / "a.csv").read_text("utf-8") == table.csv()


@pytest.mark.slow
def test_the_options_of_the_commands_are_those_of_python(graphs, dsgd_command):
    target = "epoch until test_accuracy_mean_model >= 1%"
    words = ["table", "graphs", "--y", "test_accuracy_mean_model", "--y", target, "--columns", "graph=star,ring"]
    words += ["--percent", "--spread", "std", "--show", "lr", "--bold", "none", "--label", "ring=Ring"]
    asked = {"percent": True, "spread": "std", "show": "lr", "bold": False, "labels": {"ring": "Ring"}}
    made = dsgd.load_runs(graphs).tabulate(words[3], target, columns={"graph": ["star", "ring"]}, **asked)
    assert made.columns[:2] == ["lr", "star, test accuracy (%)"]
    for name, text in (("a.tex", made.latex()), ("a.md", made.markdown()), ("a.csv", made.csv())):
        assert dsgd_command(*words, "--out", name)[0] == 0
        assert Path(name).read_text("utf-8") == text
    for option, value in (("--rows", "grph"), ("--columns", "graph=torus"), ("--spread", "sem"), ("--label", "a=b")):
        status, _, err = dsgd_command("table", "graphs", option, value)
        assert (status, err.startswith(f"{option}: got")) == (2, True), err


@pytest.mark.slow
def test_the_folder_of_a_sweep_in_python_is_read_too(tmp_path, small):
    dsgd.sweep(dsgd.grid(lambda seed: small(seed=seed), seed=[3, 4]), tmp_path / "seeds")
    assert sorted(dsgd.load_runs(tmp_path / "seeds").values_of("seed")) == [3, 4]


@pytest.mark.slow
def test_algorithms_with_and_without_parameters_are_told_apart(tmp_path, small):
    for k, algorithm in enumerate(["consensus", "diging", QgDsgdm(0.5), QgDsgdm()]):
        dsgd.train(small(algorithm=algorithm, steps=2), out=tmp_path / str(k))
    found = dsgd.load_runs(*(tmp_path / str(k) for k in range(4)))
    assert len(found.tabulate("consensus_distance").rows) == 4


@pytest.mark.slow
def test_an_unfinished_run_is_refused_and_a_diverged_one_marked(tmp_path, small, dsgd_command):
    words = [
        "run",
        "task=digits",
        "topology.n=2",
        "steps=6",
        "batch_size=4",
        "measure_every=1",
        "model.activation=relu",
    ]
    dsgd_command(*words, "learning_rate.lr=1e30,0.1", "--out", "rates")
    assert sum("diverged" in rows[-1] for rows in dsgd.load_runs("rates").values()) == 1
    (Path(next(Path("rates/runs").iterdir())) / "summary.json").unlink()
    with pytest.raises(UserError, match="finished one: continue it first"):
        dsgd.load_runs(*Path("rates/runs").iterdir())


@pytest.mark.slow
def test_equal_runs_are_told_apart_by_their_folders(tmp_path, small):
    for name in "ab":
        dsgd.train(small(), out=tmp_path / name)
    found = dsgd.load_runs(tmp_path / "a", tmp_path / "b")
    assert [Path(folder).name for folder in found.values_of("folder")] == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "key"),
    [
        (["--out", "a.txt"], "--out"),
        (["--out", f"{__file__}/a.pdf"], "--out"),
        (["--out", "a.pdf", "--y", "colour"], "--y"),
        (["--out", "a.pdf", "--band", "sem"], "--band"),
        (["--out", "a.pdf", "--width", "900"], "--width"),
        (["--out", "a.pdf", "--label", "rng=R"], "--label"),
    ],
)
def test_a_wrong_option_is_named(graphs, dsgd_command, words, key):
    status, _, err = dsgd_command("plot", str(graphs), *words)
    assert (status, err.startswith(key)) == (2, True), err


def test_a_folder_without_runs_is_refused(tmp_path):
    with pytest.raises(UserError, match="expected that of a run"):
        dsgd.load_runs(tmp_path)
