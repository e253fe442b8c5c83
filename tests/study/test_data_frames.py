"""Tidy data frames of runs, and the figure of a single result."""

import sys

import pytest

import dsgd
from dsgd.analysis.data_frames import _settings
from dsgd.study import Key, Results

ROWS = [{"step": step, "lr": 0.1 / (1 + step), "loss": 2.0 - step, "each": [1, 2], "never": None} for step in (0, 1)]


@pytest.fixture(scope="module")
def result():
    return dsgd.train(dsgd.Run(n=2, steps=4, measure_every=2, model={"widths": [4]}, network="lan"))


def test_a_frame_has_a_row_per_run_and_step():
    pytest.importorskip("pandas")
    first = Key(lr=0.1, n=4, plain=True, rank=2, rho=0.5, compressor="sign", widths=(8, 4), batch_size=8)
    second = Key(lr=1, n=8, plain=False, rank=None, rho=None, compressor=None, widths=(8,), batch_size="full")
    frame = Results({first: ROWS, second: [ROWS[0], {"step": 1, "diverged": 1.0}]}).to_dataframe()
    assert [*frame] == ["run", *dict(first), "diverged", "step", "current_lr", "loss", "never"]
    types = {"lr": "float64", "n": "int64", "plain": "bool", "rank": "Int64", "rho": "float64", "never": "float64"}
    assert {name: str(frame[name].dtype) for name in types} == types
    assert frame[["lr", "current_lr", "compressor", "widths", "batch_size", "diverged", "step"]].values.tolist() == [
        [0.1, 0.1, "sign", "[8, 4]", "8", False, 0],
        [0.1, 0.05, "sign", "[8, 4]", "8", False, 1],
        [1.0, 0.1, "none", "[8]", "full", True, 0],
    ]
    assert Results({"mine": ROWS}).to_dataframe()["run"].tolist() == ["mine", "mine"]
    assert Results({}).to_dataframe().empty


def test_the_table_of_final_values_has_the_measured_seconds(tmp_path):
    pytest.importorskip("pandas")
    results = dsgd.sweep(model="linear", n=2, steps=1, seed=[0, 1], out=tmp_path)
    assert results.table()["training_seconds"].tolist() == [results.result(seed=seed).seconds for seed in (0, 1)]


def test_the_frame_of_a_result_has_its_history(result):
    pytest.importorskip("pandas")
    scalars = [{name: value for name, value in row.items() if not isinstance(value, list)} for row in result.history]
    frame = result.to_dataframe()
    assert frame.astype(object).where(frame.notna(), None).to_dict("records") == scalars


def test_without_pandas_the_error_says_what_to_install(result, monkeypatch):
    monkeypatch.setitem(sys.modules, "pandas", None)
    with pytest.raises(ImportError, match="pip install pandas"):
        result.to_dataframe()


@pytest.mark.parametrize("x", ["step", "epoch", "seconds"])
def test_a_result_plots_its_curves(result, x):
    (axes,) = result.plot("train_loss", x=x).axes
    assert [*axes.lines[0].get_ydata()] == [row["train_loss_mean_model"] for row in result.history]
    assert x in axes.get_xlabel()


@pytest.mark.slow
def test_a_notebook_shows_the_figure_once_with_and_without_pyplot(tmp_path, monkeypatch):
    from nbclient import NotebookClient
    from nbformat.v4 import new_code_cell, new_notebook

    for name in ("IPYTHONDIR", "JUPYTER_CONFIG_DIR", "JUPYTER_RUNTIME_DIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    start = f"import dsgd; result = dsgd.Result({{}}, {ROWS}, 0, '')"
    cells = [start, "result.plot('loss')", "%matplotlib inline", "result.plot('loss')"]
    notebook = NotebookClient(new_notebook(cells=[*map(new_code_cell, cells)]), startup_timeout=600).execute()
    assert [sum("image/png" in one.get("data", {}) for one in cell.outputs) for cell in notebook.cells] == [0, 1, 0, 1]


@pytest.mark.slow
def test_loaded_runs_have_the_columns_that_trained_them(tmp_path):
    fixed = {"n": 3, "steps": 1, "model.widths": (4,), "task.partition": "dirichlet"}
    swept = {"topology": ["ring", "star"], "task.partition.alpha": [9], "network": ["lan"]}
    found = dsgd.sweep(fixed | swept, tmp_path)
    expected = {"topology": ["ring", "star"], "task.partition.alpha": [9, 9], "network": ["lan", "lan"]}
    assert _settings([*found]) == _settings(sorted(dsgd.load_runs(tmp_path), key=str)) == expected
    assert _settings([*dsgd.load_runs(tmp_path).on("wan", "lan")])["network"] == ["wan", "wan", "lan", "lan"]

    dsgd.sweep(
        fixed | {"topology.graph": ["complete"], "task.partition.alpha": 5, "lr": 0.5, "network": "lan"}, tmp_path
    )
    expected = {
        "topology.graph": ["complete", "ring", "star"],
        "task.partition.alpha": [5, 9, 9],
        "lr": [0.5, 0.1, 0.1],
    }
    assert _settings(sorted(dsgd.load_runs(tmp_path), key=str)) == expected


@pytest.mark.slow
def test_frames_offer_the_best_row(small, tmp_path):
    pytest.importorskip("pandas")
    runs = dsgd.grid(lambda keep: small(keep_best=keep, measure_every=5), keep=["consensus_distance", ""])
    found = dsgd.sweep(runs, tmp_path)
    frame, table = found.to_dataframe(), found.table()
    assert frame[frame.is_best].step.tolist() == [0]
    assert table["step"].tolist() == [20, 20]
    assert table["best.step"].fillna(-1).tolist() == [0, -1]
    assert found.result(keep="consensus_distance").to_dataframe().is_best.sum() == 1
