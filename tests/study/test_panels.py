"""Figures and tables for papers: what they average, what they show against what, and the files."""

import re

import numpy as np
import pytest

from dsgd.analysis import outcomes
from dsgd.analysis.panels import Look, panel, panels
from dsgd.errors import InputError, cut
from dsgd.reports.paper_table import escaped
from dsgd.result_columns import Quantity
from dsgd.statistics import t_interval
from dsgd.study import Key, Results


def history(graph, n, seed):
    """Three measurements; the last loss is n + seed, on a ring 10 more."""
    last = n + seed + 10 * (graph == "ring")
    return [{"step": s, "loss": last * s / 20, "bytes_sent": 100 * s * n, "only_numbers": "no"} for s in (0, 10, 20)]


@pytest.fixture
def found():
    keys = [Key(graph=graph, n=n, seed=seed) for graph in ("ring", "star") for n in (4, 8) for seed in (0, 1, 2)]
    return Results({key: history(**dict(key.settings)) for key in keys})


def test_over_steps_a_curve_is_the_mean_over_seeds_with_its_interval(found):
    curve = panel(found, "loss", look=Look(band="ci")).series[0]
    assert (curve.label, curve.x) == ("ring, n = 4", [0, 10, 20])
    expected = t_interval([14, 15, 16])
    assert (curve.y[-1], curve.lo[-1], curve.hi[-1]) == pytest.approx((15, expected.lo, expected.hi))


def test_over_a_column_the_points_lie_at_its_values(found):
    assert [curve.x for curve in panel(found, "loss", "bytes_sent").series[:2]] == [[0, 4000, 8000], [0, 8000, 16000]]


def test_over_a_setting_the_last_values_are_plotted(found):
    over_n, over_graph = panel(found, "loss", "n"), panel(found, "loss", "graph")
    assert [(one.label, one.x, one.y) for one in over_n.series] == [
        ("ring", [4, 8], [15, 19]),
        ("star", [4, 8], [5, 9]),
    ]
    assert (over_n.ticks, over_graph.ticks) == ([4, 8], ["ring", "star"])
    assert [one.y for one in over_graph.series] == [[15, 5], [19, 9]]


def test_runs_without_a_number_are_counted_and_only_all_leave_a_gap():
    histories = {
        Key(seed=seed): [{"step": 0, "loss": None}, {"step": 1, "loss": last}] for seed, last in enumerate([1.0, None])
    }
    (curve,) = panel(Results(histories), "loss").series
    assert (curve.label, curve.y) == ("(1 of 2)", [None, 1.0])


def test_diverged_runs_are_counted_and_not_averaged():
    histories = {Key(lr=1, seed=s): [{"step": 0, "loss": 9.0}, {"step": 5, "loss": 2.0 + s}] for s in (0, 1)}
    histories[Key(lr=1, seed=2)] = [{"step": 0, "loss": 9.0}, {"step": 3, "diverged": 1.0}]
    found = Results(histories)
    assert (panel(found, "loss").series[0].label, panel(found, "loss").series[0].y) == ("lr = 1 (2 of 3)", [9.0, 2.5])
    assert found.tabulate("loss").rows[0][:2] == ["1", "2 of 3"]


def test_parts_with_other_settings_can_be_plotted_over_one():
    histories = {
        Key(part="a", lr=0.1, seed=0): [{"step": 1, "loss": 1.0}],
        Key(part="b", seed=0): [{"step": 1, "loss": 2.0}],
    }
    assert panel(Results(histories), "loss", "lr").series[0].y == [1.0]


@pytest.mark.parametrize("names", [("lss",), ("loss", "sped")])
def test_an_unknown_column_names_those_that_there_are(found, names):
    with pytest.raises(InputError, match="expected one of bytes_sent, loss"):
        panel(found, *names)


def test_a_column_of_texts_has_no_curve(found):
    with pytest.raises(InputError, match="'only_numbers', which holds texts"):
        panel(found, "only_numbers")


def test_a_table_has_a_row_for_each_setting(found):
    made = found.tabulate("loss")
    assert (made.columns, len(made.rows)) == (["graph", "n", "runs", "loss"], 4)
    assert made.rows[0] == ["ring", "4", 3, "15.0 ± 2.5"]


def test_latex_aligns_and_escapes(found):
    text = found.latex("loss")
    assert r"\begin{tabular}{lrrr}" in text
    assert r"ring & 4 & 3 & 15.0 $\pm$ 2.5 \\" in text
    assert escaped(r"50 % of a_b\c") == r"50 \% of a\_b\textbackslash{}c"


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["pdf", "svg", "png"])
def test_a_figure_has_its_printed_size_and_is_the_same_again(found, tmp_path, ending):
    files = [tmp_path / f"{name}.{ending}" for name in "ab"]
    for file in files:
        found.plot("loss", "bytes_sent", x="n", out=file, width=4.5, height=2, labels={"ring": "Ring"})
    first, second = (file.read_bytes() for file in files)
    assert first == second
    if ending == "png":
        assert [int.from_bytes(first[at : at + 4]) for at in (16, 20)] == [1350, 600]
    else:
        size = rb"/MediaBox \[ ?0 0 324 144 ?\]" if ending == "pdf" else rb'width="324pt" height="144pt"'
        assert re.search(size, first)


def test_the_figures_texts_can_be_replaced(found):
    drawing = found.plot("loss", labels={"ring, n = 4": "small ring", "step": "Step"})
    assert drawing.axes[0].get_xlabel() == "Step"
    assert [text.get_text() for text in drawing.legends[0].get_texts()][:2] == ["small ring", "ring, n = 8"]


def ending_with(column, values):
    return Results({Key(seed=seed): [{"step": 1, column: value}] for seed, value in enumerate(values)})


def test_the_bands_are_those_of_numpy():
    values = [3.0, 4.0, 8.0]
    mean, deviation = np.mean(values), np.std(values, ddof=1)
    for band, ends in {"std": [mean - deviation, mean + deviation], "range": [3, 8]}.items():
        curve = panel(ending_with("mine", values), "mine", look=Look(band=band)).series[0]
        assert [*curve.lo, *curve.y, *curve.hi] == pytest.approx([ends[0], mean, ends[1]])
    assert panel(ending_with("mine", values), "mine", look=Look(band=None)).series[0].lo is None


@pytest.mark.parametrize(
    ("column", "values", "percent", "ends"),
    [
        ("test_accuracy_mean_model", [0.2, 0.8], False, [0, 1]),
        ("sam_test_accuracy", [0.2, 0.8], True, [0, 100]),
        ("consensus_distance", [0.2, 0.8], True, [0, 4.312]),
        ("merging_gain_loss_test", [0.2, 0.8], False, [-3.312, 4.312]),
        ("my_accuracy", [20, 80], True, [-331.2, 431.2]),  # the name says a share, but the numbers do not
    ],
)
def test_a_band_stays_within_the_range_of_its_quantity(column, values, percent, ends):
    curve = panel(ending_with(column, values), column, look=Look(band="ci", percent=percent)).series[0]
    assert [*curve.lo, *curve.hi] == pytest.approx(ends, rel=1e-3)


@pytest.mark.slow
def test_a_logarithmic_axis_leaves_out_zeros_and_is_not_stretched_by_a_band():
    curves = {0: (0, 1e-3, 1.0), 1: (0, 9e-3, 1.1)}
    found = Results({Key(seed=s): [{"step": t, "loss": y} for t, y in enumerate(ys)] for s, ys in curves.items()})
    axes = found.plot("loss", band="ci").axes[0]
    assert axes.get_yscale() == "log"
    assert np.isnan(axes.lines[0].get_ydata()[0])
    lowest = axes.collections[-1].get_paths()[0].vertices[:, 1].min()
    assert lowest == pytest.approx(1e-3 / 3)  # of the lowest run
    assert lowest / 2 < axes.get_ylim()[0] < lowest


def test_colours_follow_one_setting_and_dashes_another(found):
    drawing = found.plot("loss", x="bytes_sent", hue={"graph": ["star", "ring"]}, style="n", labels={"ring": "Ring"})
    legends = {one.get_title().get_text(): [text.get_text() for text in one.get_texts()] for one in drawing.legends}
    assert legends == {"graph": ["star", "Ring"], "n": ["4", "8"]}
    axes, colours = drawing.axes[0], [handle.get_color() for handle in drawing.legends[0].legend_handles]
    looks = {line.get_ydata()[-1]: (colours.index(line.get_color()), line.get_linestyle()) for line in axes.lines}
    assert looks == {5: (0, "-"), 9: (0, "--"), 15: (1, "-"), 19: (1, "--")}
    assert (axes.get_xlabel(), axes.xaxis.get_major_formatter()(16000)) == ("bytes sent (kB)", "16")


def test_a_setting_without_a_look_is_pooled_only_if_asked(found):
    assert panel(found, "loss", look=Look(hue="graph")).scheme.titles == ("graph", "n")
    assert [one.y[-1] for one in panel(found, "loss", look=Look(hue="graph", over="n")).series] == [17, 7]


@pytest.mark.slow
def test_a_curve_whose_runs_all_diverged_is_named():
    found = Results({Key(lr=1): [{"step": 5, "loss": 2.0}], Key(lr=9): [{"step": 3, "diverged": 1.0}]})
    assert [one.label for one in panel(found, "loss").series] == ["lr = 1", "lr = 9 (diverged)"]
    with pytest.warns(UserWarning, match=r"Runs that count: lr = 9 \(diverged\)"):
        found.plot("loss", hue="lr")


def test_col_and_row_give_each_value_a_panel(found):
    parts = panels(found, ["loss"], "step", Look(col="topology.n", row={"topology": ["star", "ring"]}))
    assert {one.place: (one.title, *(curve.y[-1] for curve in one.series)) for one in parts} == {
        (0, 0): ("star, n = 4", 5),
        (0, 1): ("star, n = 8", 9),
        (1, 0): ("ring, n = 4", 15),
        (1, 1): ("ring, n = 8", 19),
    }
    assert [one.series[0].y for one in panels(found, ["loss"], "topology", Look(col="n"))] == [[15, 5], [19, 9]]


def test_panels_share_colours_legend_and_limits_although_runs_are_missing(found):
    runs = {key: rows for key, rows in found.items() if not key.fits({"graph": "ring", "n": 8})}
    runs[Key(graph="star", n=8, seed=0)] = [{"step": 3, "diverged": 1.0}]
    with pytest.warns(UserWarning, match=r"n = 8, star \(2 of 3\)"):
        drawing = Results(runs).plot("loss", col="n", xlim=(5, 15), ylim=(2, None))
    (left, right), (legend,) = drawing.axes, drawing.legends
    assert [text.get_text() for text in legend.get_texts()] == ["ring", "star"]
    assert right.lines[0].get_color() == left.lines[1].get_color() != left.lines[0].get_color()
    assert (right.get_xlim(), right.get_ylim()) == ((5, 15), (2, left.get_ylim()[1]))


def test_a_rate_tuned_for_each_panel_splits_no_curve(found):
    runs = {key.followed_by({"lr": key["n"] / 10}): rows for key, rows in found.items()}
    assert panels(runs, ["loss"], "step", Look(col="n"))[0].scheme.titles == ("graph", "")


@pytest.mark.parametrize("limits", [(2, 1), (1, 1), 5, ("a", 2), (1, float("nan")), (50, 100), (0, 10)])
def test_limits_that_show_nothing_are_refused(found, limits):
    with pytest.raises(InputError, match=r"^ylim"):
        panels(found, ["loss"], "step", Look(ylim=limits, log="y"))


def test_repeated_colours_get_dashes():
    drawing = Results({Key(n=n): history("ring", n, 0) for n in range(8)}).plot("loss", hue="n")
    for lines in (drawing.axes[0].lines, drawing.legends[0].legend_handles[:8]):
        assert len({(line.get_color(), line.get_linestyle()) for line in lines}) == 8


def two_panels(left, right):
    curves = {0.5: left, 1.0: right}
    return Results({Key(alpha=a): [{"step": i, "mine": y} for i, y in enumerate(ys)] for a, ys in curves.items()})


@pytest.mark.parametrize(("right", "left", "log"), [([1e6, 2e6], [1, 2], "y"), ([0, 1, 1e6], [-1, 2], "")])
def test_the_shared_axis_suits_the_values_of_all_panels(left, right, log):
    parts = panels(two_panels(left, right), ["mine"], "step", Look(col="alpha"))
    found = [(one.title, one.logarithmic, one.series[0].y) for one in parts]
    assert found == [("alpha = 0.5", log, left), ("alpha = 1", log, right)]


@pytest.mark.parametrize(("left", "ylim"), [([1, 2], None), ([1, 1e9], (1.5, 8))])
def test_a_logarithmic_axis_has_ticks_within_its_final_limits(left, ylim):
    axes = two_panels(left, [1, 1e20]).plot("mine", col="alpha", ylim=ylim).axes[0]
    low, high = axes.get_ylim()
    assert 2 <= sum(low <= tick <= high for tick in axes.get_yticks()) <= 9


def test_a_long_list_of_columns_is_cut_between_names():
    names = [f"test_accuracy_of_twin_{i}," for i in range(50)]
    assert {*cut(" ".join(names)).split()} - {*names} == {"..."}


def test_a_seed_without_metrics_does_not_erase_the_curve():
    assert panel({Key(seed=0): [{"step": 1, "loss": 2.0}], Key(seed=1): []}, "loss").series[0].y == [2.0]


def test_the_histories_are_not_scanned_again_for_each_panel(monkeypatch):
    scanned = []
    monkeypatch.setattr(outcomes, "quantity_in", lambda runs, column: scanned.append(column) or Quantity())

    def scans_for(sizes):
        scanned.clear()
        results = Results({Key(n=n, seed=0): history("ring", n, 0) for n in sizes})
        assert len(panels(results, ["loss"], "step", Look(col="n"))) == len(sizes)
        return len(scanned)

    assert scans_for(range(2, 8)) == scans_for([2, 3]) > 0
