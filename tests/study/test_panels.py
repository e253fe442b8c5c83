"""Figures and tables for papers: what they average, what they show against what, and the files."""

import re

import pytest

from dsgd.errors import InputError
from dsgd.reports.paper import escaped
from dsgd.statistics import t_interval
from dsgd.study import Key, Results
from dsgd.study.panels import panel, table


def history(graph, n, seed):
    """Three measurements; the last loss is n + seed, on a ring 10 more."""
    last = n + seed + 10 * (graph == "ring")
    return [{"step": s, "loss": last * s / 20, "bytes_sent": 100 * s * n, "only_numbers": "no"} for s in (0, 10, 20)]


@pytest.fixture
def found():
    keys = [Key(graph=graph, n=n, seed=seed) for graph in ("ring", "star") for n in (4, 8) for seed in (0, 1, 2)]
    return Results({key: history(**dict(key.settings)) for key in keys})


def test_over_steps_a_curve_is_the_mean_over_seeds_with_its_interval(found):
    curve = panel(found, "loss").series[0]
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


def test_runs_without_a_number_leave_a_gap():
    histories = {Key(seed=0): [{"step": 0, "loss": 1.0}], Key(seed=1): [{"step": 0, "loss": None}]}
    assert panel(Results(histories), "loss").series[0].y == (None,)


def test_diverged_runs_are_counted_and_not_averaged():
    histories = {Key(lr=1, seed=s): [{"step": 0, "loss": 9.0}, {"step": 5, "loss": 2.0 + s}] for s in (0, 1)}
    histories[Key(lr=1, seed=2)] = [{"step": 0, "loss": 9.0}, {"step": 3, "diverged": 1.0}]
    found = Results(histories)
    assert (panel(found, "loss").series[0].label, panel(found, "loss").series[0].y) == ("lr = 1 (2 of 3)", (9.0, 2.5))
    assert table(found, ["loss"]).rows[0][:2] == ["1", "2 of 3"]


def test_parts_with_other_settings_can_be_plotted_over_one():
    histories = {
        Key(part="a", lr=0.1, seed=0): [{"step": 1, "loss": 1.0}],
        Key(part="b", seed=0): [{"step": 1, "loss": 2.0}],
    }
    assert panel(Results(histories), "loss", "lr").series[0].y == [1.0]


@pytest.mark.parametrize("names", [("lss",), ("loss", "sped"), ("only_numbers",)])
def test_an_unknown_column_names_those_that_there_are(found, names):
    with pytest.raises(InputError, match="expected one of bytes_sent, loss"):
        panel(found, *names)


def test_a_table_has_a_row_for_each_setting(found):
    made = table(found, ["loss"])
    assert (made.columns, len(made.rows)) == (["graph", "n", "runs", "loss"], 4)
    assert made.rows[0] == ["ring", "4", 3, "15.00 ± 2.48"]


def test_latex_aligns_and_escapes(found):
    text = found.latex("loss")
    assert r"\begin{tabular}{lrrr}" in text
    assert r"ring & 4 & 3 & 15.00 $\pm$ 2.48 \\" in text
    assert escaped(r"50 % of a_b\c") == r"50 \% of a\_b\textbackslash{}c"


@pytest.mark.slow
@pytest.mark.sampled(3)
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
