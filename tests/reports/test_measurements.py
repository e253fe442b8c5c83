"""Every column that was measured twice has a curve, whatever its name."""

from dataclasses import replace
from pathlib import Path

import pytest

from dsgd.reports import measurements
from dsgd.reports.comparison import comparison
from dsgd.reports.export import as_csv
from dsgd.reports.figures import check_inert
from dsgd.reports.run import history_table, render, run_report
from dsgd.storage.run_record import Record

NAMES = {
    "eval/größe (top-5 %)": "Eval/größe (top-5 %)",
    "$x_1$ <b>": "$x 1$ <b>",
    "a\x1b\nb": r"A\x1b\nb",
    "a\udcf6": r"A\udcf6",
    "_": " ",
    "": "Unnamed",
    "_mean_model": "Unnamed, mean model",
    "x" * 300: f"X{'x' * 96}...",
}


def a_record(name, column):
    rows = [{"step": step, column: step + 0.5} for step in (0, 2)]
    return Record(Path("runs") / name, {"seed": len(name)}, rows, [], {}, {}, running=False)


@pytest.mark.slow
@pytest.mark.parametrize("column", NAMES)
def test_a_column_of_any_name_has_a_curve(column):
    report = run_report(a_record("a", column), "dsgd run", None)
    (figure,) = report.further
    assert figure.title == NAMES[column].removesuffix(", mean model")
    check_inert(figure.svg)
    assert "<figure data-name=" in render(report).encode().decode()
    (_, (overlaid,)) = comparison([a_record("a", column), a_record("bc", column)]).figures[1]
    assert overlaid.title == NAMES[column]


@pytest.mark.parametrize(
    ("column", "title"),
    [
        ("consensus_distance", "Consensus distance"),
        ("lambda_max", "Largest Hessian eigenvalue"),
        ("half_trace_h_xi", "tr(H Xi) / 2"),
        ("equivalence_half_trace_h_xi", "Equivalence tr(H Xi) / 2"),
        ("hessian_trace", "Hessian trace"),
        ("exits", "Exits"),
    ],
)
def test_quantities_have_the_names_of_the_field(column, title):
    assert measurements.title(column) == title


@pytest.mark.slow
def test_a_quantity_that_never_changes_is_said_in_words():
    rows = [{"step": step, "lr": 0.2, "gain": step / 3} for step in (0, 10)]
    record = Record(Path("a"), {}, rows, [], {}, {}, running=False)
    report = run_report(record, "dsgd run", None)
    assert [figure.title for figure in report.figures] == ["Gain"]
    assert "Constant: learning rate 0.2." in render(report)
    found = comparison([record, replace(record, rows=[{**row, "gain": 0} for row in rows])])
    assert (found.constant, [len(figures) for _, figures in found.figures]) == ({"lr": 0.2}, [0, 1])
    assert comparison([record, replace(record, rows=[{**row, "lr": 0.1} for row in rows])]).constant == {}


def test_a_short_list_is_rounded_on_the_page_alone():
    rows = [{"step": 0, "sizes": [0.6139169500632317, -2.0], "long": [0.5] * 9, "odd": [1.0, None]}]
    record = Record(Path("a"), {}, rows, [], {}, {}, running=False)
    page = render(run_report(record, "dsgd run", None))
    assert 'class="figure" data-value="[0.6139169500632317, -2.0]">[0.6139, −2]</td>' in page
    assert "[0.6139169500632317, -2.0]" in as_csv(history_table(record))
    assert "9 values" in page
    assert "[1.0, null]" in page


def test_one_measurement_is_no_curve():
    record = Record(Path("a"), {}, [{"step": 0, "a b": 1.0}, {"step": 2, "a b": None}], [], {}, {}, running=False)
    assert run_report(record, "dsgd run", None).figures == []


def test_a_curve_over_many_seeds_has_students_interval():
    runs = [[{"step": step, "a": step + i} for step in (0, 10)] for i in range(25)]
    curve = measurements.over_seeds(runs, measurements.Column("a", "a", ""), "25 seeds")
    half = 2.063899 * (650 / 12 / 25) ** 0.5  # t of 24 degrees of freedom; the variance of 0 to 24 is 650 / 12
    assert (curve.x, curve.y) == ([0.0, 10.0], [12.0, 22.0])
    assert curve.lo == pytest.approx([12 - half, 22 - half], abs=1e-5)
    assert curve.hi == pytest.approx([12 + half, 22 + half], abs=1e-5)
