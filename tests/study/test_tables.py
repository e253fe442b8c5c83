"""Tables for papers: their numbers, digits, layout and marks; and the rates and epochs that results know of runs."""

import csv
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
from scipy import stats

import dsgd
from dsgd.algorithms import QgDsgdm
from dsgd.analysis.panels import panel
from dsgd.errors import InputError
from dsgd.reports.digits import printed
from dsgd.result_columns import quantity_of
from dsgd.study import Key, Results

ACCURACY = "test_accuracy_mean_model"
ENDS = {
    ("a_1", "ring"): [0.90, 0.92, 0.91],
    ("a_1", "star"): [0.80, 0.84, 0.83],
    ("b", "ring"): [0.85, 0.86, 0.88],
    ("b", "star"): [0.93, 0.94, 0.96],
}
RELEASED = Path(__file__).parents[1] / "released" / "0.2.0" / "folders"


def history(end):
    """The accuracy is 0.1 below its end after half of the steps. None diverges, after a good start."""
    if end is None:
        return [{"step": 0, ACCURACY: 0.99, "bytes_sent": 0}, {"step": 3, "diverged": 1.0}]
    values = {0: 0.1, 10: end - 0.1, 20: end}
    return [
        {"step": t, ACCURACY: float(np.float32(y)), "bytes_sent": 2_354_688 * t, "mine": y} for t, y in values.items()
    ]


def results(ends=ENDS):
    runs = [(*arm, seed, end) for arm, some in ends.items() for seed, end in enumerate(some)]
    return Results({Key(method=method, graph=graph, seed=seed): history(end) for method, graph, seed, end in runs})


def bold(table):
    return [(i, j) for i, row in enumerate(table.entries) for j, entry in enumerate(row) if entry.best]


def test_a_table_by_rows_and_columns_in_latex():
    assert results().latex(rows="method", columns="graph", percent=True).splitlines() == [
        "% Means over 3 seeds; ± is half the width of the 95 % interval (Student's).",
        "% Bold: the best mean of each column.",
        r"\begin{tabular}{lrr}",
        r"\toprule",
        r" & \multicolumn{2}{c}{test accuracy (\%)} \\",
        r"\cmidrule(lr){2-3}",
        r"method & ring & star \\",
        r"\midrule",
        r"a\_1 & \textbf{91.0 $\pm$ 2.5} & 82.3 $\pm$ 5.2 \\",
        r"b & 86.3 $\pm$ 3.8 & \textbf{94.3 $\pm$ 3.8} \\",
        r"\bottomrule",
        r"\end{tabular}",
    ]


def test_markdown_has_bold_units_and_notes():
    lines = results().markdown(ACCURACY, "bytes_sent", rows="method", columns={"graph": ["star"]}).splitlines()
    assert lines[0] == "| method | star, test accuracy | star, bytes sent (MB) |"
    assert lines[3] == "| b | **0.943 ± 0.038** | 47.1 |"
    assert "3 seeds" in lines[-1]


@pytest.mark.parametrize("spread", ["ci", "std"])
def test_csv_has_the_numbers_of_scipy(spread):
    text = results().tabulate(rows=["method", "graph"], percent=True, spread=spread).csv()
    for (method, graph, mean, half), (arm, ends) in zip(
        [*csv.reader(text.splitlines())][1:], ENDS.items(), strict=True
    ):
        values = 100 * np.array(ends)
        wanted = values.std(ddof=1) if spread == "std" else stats.t.interval(0.95, 2, scale=stats.sem(values))[1]
        assert ((method, graph), [float(mean), float(half)]) == (arm, pytest.approx([values.mean(), wanted], rel=1e-5))


@pytest.mark.parametrize(
    ("numbers", "texts"),
    [
        ([(0.92, 0.031), (0.9556, 0.0069), (0.9, 0.02)], ["0.920 ± 0.031", "0.956 ± 0.007", "0.900 ± 0.020"]),
        ([(5.0, 1.0), (5.0, 2.0), (5.0, 1e-5)], ["5.00 ± 1.00", "5.00 ± 2.00", "5.00 ± 0.01"]),
        ([(1234.5, 250.0), (-0.2, 300.0)], ["1234 ± 250", "0 ± 300"]),
        ([(120.0, 0), (0.0, 0)], ["120", "0"]),
        ([(0.5, 0), (3.2e12, 0), (9.9996e-9, 0)], ["0.500", "3.20e12", "1.00e-8"]),
    ],
)
def test_digits_follow_the_interval(numbers, texts):
    assert printed(numbers) == texts


def test_latex_has_minus_signs_and_powers_of_ten():
    found = Results({Key(seed=seed): [{"step": 1, "gap": -value}] for seed, value in enumerate([3e-8, 5e-8, 4e-8])})
    assert r"($-$4.0 $\pm$ 2.5)$\times 10^{-8}$ \\" in found.latex("gap")


def test_a_setting_in_neither_rows_nor_columns_is_pooled_only_if_asked():
    apart, pooled = results().tabulate(rows="method"), results().tabulate(rows="method", over="graph")
    assert (apart.columns[:2], len(apart.rows)) == (["method", "graph"], 4)
    assert pooled.entries[0][1].mean == pytest.approx(np.mean([*ENDS["a_1", "ring"], *ENDS["a_1", "star"]]))
    assert "Each seed counts once, with its mean over graph." in pooled.notes


def test_missing_and_diverged_runs_are_visible_and_never_best():
    ends = {("a", "ring"): [0.9, None, 0.9], ("a", "star"): [None] * 3, ("b", "ring"): [0.8], ("c", "ring"): [0.7] * 3}
    made = results(ends).tabulate(rows="method", columns="graph")
    assert made.rows == [["a", "0.900 (2 of 3)", "diverged"], ["b", "0.800 (1 run)", "–"], ["c", "0.700", "–"]]
    assert bold(made) == [(1, 1)]
    assert "2 of 3" in made.csv()


@pytest.mark.parametrize("last", [0.7, None])
def test_a_list_mentions_diverged_runs_only_if_it_has_one(last):
    notes = results({("a", "ring"): [0.9, 0.8, last], ("b", "ring"): [0.7] * 3}).tabulate().notes
    assert ("Diverged runs do not count." in notes[0]) == (last is None)


def test_the_best_is_sought_where_and_in_the_direction_asked():
    found, crossed = results(), {"rows": "method", "columns": "graph"}
    assert bold(found.tabulate(**crossed, minimize=ACCURACY)) == [(0, 2), (1, 1)]
    assert bold(found.tabulate("mine", **crossed)) == bold(found.tabulate("bytes_sent", **crossed)) == []
    assert bold(found.tabulate("mine", **crossed, maximize="mine")) == [(0, 1), (1, 2)]
    assert bold(found.tabulate(rows=["method", "graph"])) == [(3, 2)]
    assert bold(found.tabulate(rows=["method", "graph"], bold="method")) == [(0, 2), (3, 2)]
    assert bold(found.select(method="b").tabulate(**crossed, bold="row")) == [(0, 2)]


def test_a_target_costs_what_was_sent_when_it_was_first_measured():
    # In float32 the first run's 0.9 is below 0.9.
    made = results().tabulate(f"bytes_sent until {ACCURACY} >= 90%", f"step until {ACCURACY} >= 0.835", rows="method")
    assert made.columns[2:] == ["bytes sent to test accuracy ≥ 90 % (MB)", "steps to test accuracy ≥ 0.835"]
    assert [row[2] for row in made.rows] == ["47.1", "not reached", "not reached", "47.1"]
    assert [row[3] for row in made.rows] == ["20", "20 (1 of 3)", "20", "13 ± 14"]
    assert bold(made) == [(0, 2), (3, 2), (3, 3)]


@pytest.mark.parametrize(
    ("measured", "options", "message"),
    [
        (
            ACCURACY,
            {"rows": "grph"},
            "rows: got 'grph' .did you mean graph..; expected a setting .*method, graph, seed",
        ),
        (ACCURACY, {"rows": "graph", "columns": "graph"}, "columns: got 'graph'"),
        (ACCURACY, {"columns": {"graph": ["torus"]}}, "expected a value of graph: ring, star"),
        (ACCURACY, {"maximize": "mine"}, "maximize: got 'mine'"),
        (ACCURACY, {"show": "seed"}, "show: got 'seed'"),
        (ACCURACY, {"percent": ["min"]}, "'min' .did you mean mine.., which no run has measured"),
        ("mine", {"bold": True}, "maximize or minimize"),
        (f"step until {ACCURACY} >= 90", {}, "expected a target from 0 to 1"),
        (f"step until {ACCURACY} is good", {}, "expected a target such as"),
        (f"epoch until {ACCURACY} >= 0.9", {}, "got 'epoch'"),
    ],
)
def test_a_wrong_argument_is_named(measured, options, message):
    with pytest.raises(InputError, match=message):
        results().tabulate(measured, **options)


def test_directions_go_by_whole_words():
    names = ["ood_auroc_noisy_entropy_xi", "sam_test_loss", "perplexity_mean_model", "merging_gain_loss_test", "glossy"]
    assert [quantity_of(name).better for name in names] == [1, -1, -1, 0, 0]


@pytest.mark.slow
def test_tuned_arms_show_their_rates_and_pair_also_from_their_folders(tmp_path):
    rates = {("consensus", 2): 0.1, ("consensus", 3): 0.2, ("qg_dsgdm", 2): 0.3, ("qg_dsgdm", 3): 0.4}

    def make(algorithm, n, seed):
        part = QgDsgdm(0.5) if algorithm == "qg_dsgdm" else algorithm
        return dsgd.Run(algorithm=part, topology="complete", n=n, lr=rates[algorithm, n], seed=seed, steps=2)

    arms = ["consensus", "qg_dsgdm"]
    swept = dsgd.sweep(dsgd.grid(make, algorithm=arms, n=[2, 3], seed=[0, 1]), tmp_path)
    loaded, gains = dsgd.load_runs(tmp_path), []
    for found in (swept, loaded):
        made = found.tabulate(rows={"algorithm": arms}, columns="n")
        assert made.columns == ["algorithm", "n = 2, lr", "n = 2, test accuracy", "n = 3, lr", "n = 3, test accuracy"]
        assert [row[1::2] for row in made.rows] == [["0.1", "0.2"], ["0.3", "0.4"]]
        assert [None in one.y for one in panel(found, ACCURACY, "n").series] == [False, False]
        one, other = (found.final("test_loss_mean_model", algorithm=name) for name in arms)
        gains.append({(key["n"], key["seed"]): gain for key, gain in one.minus(other).values.items()})
        assert len(one.reduce("n").values) == 2
    assert gains[0] == gains[1]
    assert len(loaded.select(lr=0.3)) == 2
    with pytest.raises(InputError, match="no partner"):
        loaded.final(ACCURACY, lr=0.1).minus(loaded.final(ACCURACY, lr=0.4))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["own data", "short shares"])
def test_a_run_by_steps_gets_the_epochs_of_its_data(tmp_path, kind):
    examples = torch.utils.data.TensorDataset(torch.arange(40.0).reshape(20, 2) / 40, torch.arange(20) % 2)
    own = {"task": dsgd.data.from_torch(examples, examples), "batch_size": 4}
    skewed = {"task": {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.1}}, "batch_size": 719}
    run = dsgd.Run(**own if kind == "own data" else skewed, n=2, topology="complete", steps=2)
    swept = dsgd.sweep([run], tmp_path)
    for found in (swept, dsgd.load_runs(tmp_path)):
        (rows,) = found._with_units("epoch").values()
        assert rows[-1]["epoch"] == (2 * 2 * 4 / 20 if kind == "own data" else run.epoch.after(2))
    assert kind == "own data" or run.epoch.after(2) < 2 * 2 * 719 / 1437


def test_a_folder_of_an_earlier_release_gets_epochs_unless_its_data_have_changed(tmp_path):
    folder = shutil.copytree(RELEASED / "finished", tmp_path / "run")
    (rows,) = dsgd.load_runs(folder)._with_units("epoch").values()
    assert rows[-1]["epoch"] == pytest.approx(30 * 4 * 4 / 1437)
    summary = folder / "summary.json"
    summary.write_text(summary.read_text().replace('"data_sha256": "6', '"data_sha256": "7'))
    with pytest.raises(InputError, match="got 'epoch' for runs whose data"):
        dsgd.load_runs(folder).plot(x="epoch")


def test_printed_intervals_stay_in_the_range_of_an_accuracy():
    found = results({("a", "ring"): [0.1, 0.2, 0.39], ("b", "ring"): [0.9, 0.99, 0.99]})
    low, high = (found.final(ACCURACY, method=method) for method in "ab")
    assert str(found.final("mine", method="a")) == "0.230 [-0.136, 0.596]"
    assert str(low) == "0.230 [0.000, 0.596]"
    assert str(high.percent).endswith(", 100.000]")
    assert str(low.minus(high)).startswith("-0.730 [-1.0")


@pytest.mark.parametrize("layout", [{}, {"rows": "method", "columns": "graph"}])
def test_latex_has_a_note_in_place_of_a_constant_column(layout):
    found = Results({key.followed_by({"lr": 0.3}): rows for key, rows in results().items()})
    assert found.latex(**layout).replace("% All runs have lr = 0.3.\n", "") == results().latex(**layout)
    assert "lr = 0.3" in found.latex(**layout)
    assert "& lr &" in found.latex(**layout, show="lr")
    assert "lr" in found.tabulate(**layout).columns


@pytest.mark.parametrize("layout", [{}, {"flag": False}, {"rows": "batch_size"}])
@pytest.mark.parametrize("names", [[], ["full"]])
def test_rows_are_in_numeric_order(layout, names):
    found = Results({Key(batch_size=size): history(0.5) for size in (16, 4, 64, *names)})
    assert [row[0] for row in found.tabulate(**layout).rows] == ["4", "16", "64", *names]
