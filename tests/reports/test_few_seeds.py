"""Figures of few seeds show the single runs, and a seed far from the others is named wherever its mean is."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from dsgd.analysis.panels import Look, panels
from dsgd.reports import plots
from dsgd.reports.far_seeds import far_seed
from dsgd.reports.measurements import mean_curve
from dsgd.reports.seconds import cost_figures
from dsgd.statistics import far_from_others, t_interval
from dsgd.storage.run_index import Entry, Request
from dsgd.study import Key, Results
from tests.cli.test_report import Reader

ACCURACY = "test_accuracy_mean_model"
STEPS = range(5)
ONE_FAILED = {3: 0.763, 7: 0.348, 9: 0.799}  # by seed; a table shows 63.7 ± 62.3
AGREEING = {3: 0.80, 7: 0.81, 9: 0.79}


def history(last):
    return [{"step": s, ACCURACY: last * (s + 1) / 5, "bytes_sent": s, "simulated_seconds": s} for s in STEPS]


def results(**by_graph):
    """Runs with these last accuracies, by graph and seed."""
    seeds = ((graph, *pair) for graph, lasts in by_graph.items() for pair in lasts.items())
    return Results({Key(graph=graph, seed=seed): history(last) for graph, seed, last in seeds})


def collections(axes, kind):
    return [one for one in axes.collections if kind in type(one).__name__]


def thin_lines(axes):
    return [line[:, 1].tolist() for one in collections(axes, "Line") for line in one.get_segments()]


def small_points(axes):
    return [y for one in collections(axes, "Path") for _, y in one.get_offsets()]


def band_ends(axes):
    return [y for one in collections(axes, "Poly") for path in one.get_paths() for y in path.vertices[:, 1]]


def within(axes, values):
    low, high = axes.get_ylim()
    return low < min(values) and max(values) < high


@pytest.fixture
def sweep(tmp_path):
    """A folder of runs: at batch size 4 one of three seeds has failed."""
    entries = []
    for batch_size, lasts in {4: ONE_FAILED, 8: AGREEING}.items():
        for seed, last in lasts.items():
            rows = history(last)
            name = f"{batch_size}-{seed}"
            key = {"batch_size": batch_size, "seed": seed}
            entries.append(Entry(name, name, key, name, {"steps": 4, **key}))
            run = tmp_path / "sweep" / "runs" / name
            run.mkdir(parents=True)
            (run / "config.yaml").write_text(json.dumps({"steps": 4, **key}))
            (run / "summary.json").write_text(json.dumps({"status": "ok", "steps": 4, "metrics": rows[-1]}))
            (run / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    Request(entries, order=1, trains=[entry.name for entry in entries]).write(tmp_path / "sweep")
    return tmp_path / "sweep"


@pytest.mark.parametrize(
    ("values", "index"),
    [
        ([0.763, 0.348, 0.799], 1),
        ([None, 0.5, 0.52, float("nan"), 2.3], 4),
        ([0.91, 0.92, 0.90, 0.91, 0.93, 0.92, 0.90, 0.91, 0.92, 0.70], 9),
        ([0.78, 0.78, 0.74], None),  # two agree by chance
        ([0.35, 0.55, 0.78], None),
        ([0.10, 0.11, 0.78, 0.79], None),
        ([0.348, 0.78], None),
        ([0.0, 0.0, 3e-8], None),
        ([-0.01, 0.020, 0.021], None),
    ],
)
def test_which_value_is_far(values, index):
    assert far_from_others(values) == index


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "deviation", "most"),
    [
        (ACCURACY, 0.1, {3: 0.05, 4: 0.01, 5: 0.002, 10: 0.001}),
        ("test_loss", 0.2, {3: 0.03, 4: 0.005, 5: 0.001, 10: 0}),
    ],
)
def test_false_alarms_on_gaussian_seeds_are_rare(column, deviation, most):
    """The standard deviation is a share of the mean."""
    for seeds, share in most.items():
        samples = 0.7 * np.random.default_rng(seeds).normal(1, deviation, (4000, seeds))
        alarms = [far_seed(column, range(seeds), values) is not None for values in samples.tolist()]
        assert np.mean(alarms) <= share


def test_costs_small_shares_and_other_settings_have_no_far_seed():
    assert far_seed("test_loss", [0, 1, 2], [20, 20, 40]).seed == 2
    assert far_seed("best.step", [0, 1, 2], [20, 20, 40]) is None
    assert far_seed("test_loss", [0, 0, 1], [20, 20, 40]) is None
    assert far_seed(ACCURACY, [0, 1, 2], [0.10, 0.10, 0.13]) is None


def test_a_far_seed_without_settings_is_named_alone():
    sentence = far_seed("test_loss", [0, 1, 2], [20, 20, 40]).sentence("", "the loss")
    assert sentence == "seed 2 is far from the other seeds, and counts in the mean: the loss is 40.0, against 20.0"


def test_each_point_has_either_its_single_runs_or_an_interval():
    curve = mean_curve("", [(0, [1, 2, 3, 4, 5]), (1, [1, None, 3, 4, 5])], "auto")
    assert curve.lo == [pytest.approx(t_interval([1, 2, 3, 4, 5]).lo), None]
    assert curve.runs == [[None, 1], [None, 3], [None, 4], [None, 5]]
    assert not mean_curve("", [(0, [1, 2, 3, 4, 5])], "auto").runs
    assert not mean_curve("", [(0, [1, None])], "auto").runs


def test_thinning_keeps_the_runs_beside_their_mean():
    curve = plots.thinned(mean_curve("", [(x, [x, 3 * x]) for x in range(1000)], "auto"), 20)
    assert len(curve.x) <= 21
    assert list(curve.runs) == [curve.x, [3 * x for x in curve.x]]


@pytest.mark.slow
@pytest.mark.parametrize("x", ["step", "bytes", "seconds"])
def test_single_runs_replace_the_interval(x):
    found = results(ring=ONE_FAILED)
    with pytest.warns(UserWarning, match=r"Far from the other seeds: seed 7 of ring \(test accuracy 34.8 %\)"):
        figure = found.plot(x=x, percent=True)
    (axes,) = figure.axes
    assert [line[-1] for line in thin_lines(axes)] == pytest.approx([76.3, 34.8, 79.9])
    assert within(axes, np.ravel(thin_lines(axes)))
    assert not band_ends(axes)
    assert len(axes.lines) == 1
    assert not figure.get_suptitle()


@pytest.mark.slow
def test_labels_remove_the_notes():
    labels = {"Thin lines are single runs.": "", "Far from the other seeds": ""}
    assert not results(ring=ONE_FAILED).plot(labels=labels).get_suptitle()


@pytest.mark.slow
def test_over_a_setting_the_single_runs_are_points():
    found = Results({Key(n=n, seed=seed): history(last) for n in range(1, 9) for seed, last in AGREEING.items()})
    (axes,) = found.plot(x="n").axes
    assert sorted(small_points(axes)) == pytest.approx(sorted([*AGREEING.values()] * 8))
    assert not thin_lines(axes)
    with pytest.warns(UserWarning, match="seed 7 of ring"):
        figure = results(ring=ONE_FAILED, star=AGREEING).plot(x="graph")
    assert sorted(small_points(figure.axes[0])) == pytest.approx(sorted([*ONE_FAILED.values(), *AGREEING.values()]))


@pytest.mark.slow
def test_many_curves_keep_the_last_value_of_each_run():
    figure = results(**dict.fromkeys("abcdefg", AGREEING)).plot(labels={"Small points are single runs.": "Seeds"})
    assert small_points(figure.axes[0]) == pytest.approx([*AGREEING.values()] * 7)
    assert not thin_lines(figure.axes[0])
    assert figure.get_suptitle() == "Seeds"


@pytest.mark.slow
@pytest.mark.parametrize("log", ["", "y"])
def test_a_requested_interval_lies_whole_within_the_axes(log):
    figure = results(ring=ONE_FAILED).plot(band="ci", log=log)
    (axes,) = figure.axes
    assert min(band_ends(axes)) == pytest.approx(t_interval([*ONE_FAILED.values()]).lo / 5)
    assert within(axes, band_ends(axes))
    assert len(thin_lines(axes)) == 3


@pytest.mark.slow
def test_an_interval_that_reaches_zero_ends_at_a_mark_within_a_logarithmic_axis():
    figure = results(ring={0: 0.4, 1: 0.8}).plot(band="ci", log="y")
    (axes,) = figure.axes
    assert within(axes, band_ends(axes))
    assert small_points(axes) == [min(band_ends(axes))] * len(STEPS)
    assert not figure.get_suptitle()


def test_without_a_band_there_is_the_mean_alone():
    (curve,) = panels(results(ring=AGREEING), [], "step", Look(band=None))[0].series
    assert (curve.lo, curve.runs) == (None, ())


def test_a_diverged_run_has_no_line_and_a_logarithmic_axis_no_zero():
    histories = {Key(seed=seed): history(last) for seed, last in enumerate([0.0, 0.5])}
    histories[Key(seed=2)] = [history(0.9)[0], {"step": 1, "diverged": 1.0}]
    (curve,) = panels(Results(histories), [], "step", Look(log="y"))[0].series
    assert [run[-1] for run in curve.runs] == [None, 0.5]


def test_unfinished_runs_have_no_far_seed():
    found = Results({Key(state="unfinished", seed=seed): history(last) for seed, last in ONE_FAILED.items()})
    assert not panels(found, [], "step", Look())[0].far


@pytest.mark.slow
def test_figures_of_comparisons_and_studies_draw_the_single_runs(monkeypatch):
    drawn = []
    monkeypatch.setattr(plots, "rendered", lambda drawing, _, caption: drawn.append((drawing.axes[0], caption)))
    found = results(ring=ONE_FAILED)
    cost_figures({"ring": [*found.values()]}, [])
    found.curves("Accuracy", "graph", ACCURACY)
    assert len(drawn) == 3
    for axes, caption in drawn:
        assert [line[-1] for line in thin_lines(axes)] == pytest.approx([*ONE_FAILED.values()])
        assert axes.get_ylim()[1] < 0.9
        assert caption == "Means over seeds. Thin lines are single runs."


@pytest.mark.slow
def test_a_table_names_the_far_seed_in_print(sweep, dsgd_command):
    for name in ("a.tex", "a.md", "a.csv"):
        status, out, _ = dsgd_command("table", str(sweep), "--percent", "--out", name)
        assert status == 0
    assert re.search(r"± 62(\.3)? \(seed 7: 34.8\)", out)
    assert out.count("(seed ") == 2  # the cell and its explanation
    latex = "".join(line for line in Path("a.tex").read_text("utf-8").splitlines() if not line.startswith("%"))
    for text in (out, latex, Path("a.md").read_text("utf-8")):
        assert "(seed 7: 34.8)" in text
        assert "far from the other seeds" in text
    assert "seed" not in Path("a.csv").read_text("utf-8")
    values = json.loads(dsgd_command("table", str(sweep), "--percent", "--json")[1])
    assert "seed" not in str(values["rows"])
    assert "seed 7 of batch_size = 4" in values["notes"][-1]


def test_tabulate_without_flags_warns_and_keeps_its_cells():
    with pytest.warns(UserWarning, match="seed 7 of ring is far .*: test accuracy is 0.348, against 0.763 to 0.799"):
        table = results(ring=ONE_FAILED, star=AGREEING).tabulate(flag=False)
    assert "seed" not in table.latex()
    assert "(seed 7: 0.3" in results(ring=ONE_FAILED, star=AGREEING).latex()


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_summaries_plots_and_pages_name_the_far_seed(sweep, dsgd_command):
    far = "is far from the other seeds, and counts in the mean: test"
    assert dsgd_command("show", str(sweep))[1].count(f"warning: seed 7 of batch_size = 4 {far}") == 1
    with pytest.warns(UserWarning, match=f"seed 7 of batch_size = 4 {far}"):
        assert dsgd_command("plot", str(sweep), "--out", "a.svg")[0] == 0
    assert dsgd_command("report", str(sweep), "--out", "sweep.html")[0] == 0
    assert dsgd_command("compare", *map(str, sweep.glob("runs/*")), "--out", "compare.html")[0] == 0
    for page in ("sweep.html", "compare.html"):
        text = Reader(Path(page).read_text("utf-8")).text
        assert "seed 7 of batch_size" in text
        assert far in text
        assert "Thin lines are single runs." in text
