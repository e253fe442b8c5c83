"""A user's names are printed as they are in LaTeX, Markdown and legends."""

import pytest

from dsgd.reports import estimates, plots
from dsgd.reports.formatting import plain
from dsgd.reports.paper import Panel, drawn
from dsgd.reports.paper_table import Entry, PaperTable, escaped
from dsgd.reports.settings import differences, with_whole_lists
from dsgd.statistics import Interval

NAMES = ["_old.csv", "$5 to $\\x", "delta.csv"]
SERIES = [plots.Series(name, [1, 2], [1.0, 2.0]) for name in NAMES]


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("[kg]", "{[}kg]"),
        (" *w*", "{*}w*"),
        ("<5|>6", r"\textless{}5\textbar{}\textgreater{}6"),
        ("a---b''", "a-{}-{}-b'{}'"),
        ('!`"', r"!\textasciigrave{}\texttt{\char34}"),
        ("a\n\nb\x00", r"a b\textbackslash{}x00"),
        ("λ ≤ 1", r"$\lambda$ $\leq$ 1"),
        ("-0.50 ± 0.01", r"-0.50 $\pm$ 0.01"),
    ],
)
def test_latex_prints_a_cell_as_it_is(text, written):
    assert escaped(text) == written


def test_no_line_of_a_latex_table_begins_with_an_argument_or_leaves_the_comment():
    lines = PaperTable([("[kg]",)], [[Entry("*w")], [Entry("[8]")]], ["one\n\\two"]).latex().splitlines()
    assert lines[:2] == ["% one", r"% \two"]
    assert [line for line in lines if line.endswith(r"\\")] == [r"{[}kg] \\", r"{*}w \\", r"{[}8] \\"]


def test_markdown_has_no_emphasis_formula_or_cell_that_a_name_makes():
    assert plain("_old_ __a__ ~b~ $c$ d|e test_loss") == r"\_old_ \_\_a_\_ \~b\~ \$c\$ d\|e test_loss"


def test_the_legend_of_a_paper_names_every_curve():
    drawing = drawn([Panel("x", "y", SERIES)])
    texts = drawing.legends[0].get_texts()
    assert [text.get_text() for text in texts] == NAMES
    assert not any(text.get_parse_math() for text in texts)


@pytest.mark.parametrize(
    "draw",
    [
        lambda: plots.curves("", SERIES, "x", "y"),
        lambda: plots.traces("", SERIES, "x", "y"),
        lambda: estimates.estimates("", {"row": dict.fromkeys(NAMES, Interval(1.0, 0.0, 2.0, 3))}, "x"),
    ],
)
@pytest.mark.slow
def test_the_legends_of_pages_name_every_curve(draw):
    svg = draw().svg
    assert [name for name in NAMES if f">{name}</text>" in svg] == NAMES


def flip(probability=0.5):
    return {"name": "flip", "probability": probability}


@pytest.mark.parametrize(
    ("lists", "expected"),
    [
        ([[], [flip()]], {"augment": [(), ("flip",)]}),
        ([[flip()], [flip(), {"name": "crop", "by": 4}]], {"augment": [("flip",), ("flip", "crop")]}),
        ([[flip(0.1)], [flip(0.2)]], {"augment.flip.probability": [0.1, 0.2]}),
        (
            [[], [flip(0.1)], [flip(0.2)]],
            {"augment": [(), ("flip",), ("flip",)], "augment.flip.probability": [None, 0.1, 0.2]},
        ),
    ],
)
def test_a_list_of_parts_is_one_setting(lists, expected):
    configs = [{"augment": parts} for parts in lists]
    assert with_whole_lists(differences(configs)[0], configs) == expected


@pytest.mark.slow
@pytest.mark.parametrize("width", [3.25, 6.75])
def test_long_labels_stay_inside_the_figure(width):
    xlabel = "simulated seconds on custom, step_time 50 ms, latency 20 ms, bandwidth 1 Mbit/s"
    drawing = drawn([Panel(xlabel, "test accuracy of the worst replica", SERIES)] * 2, width)
    drawing.canvas.draw()
    right = drawing.axes[-1]
    assert right.xaxis.label.get_window_extent().x1 <= drawing.bbox.x1
    assert right.yaxis.label.get_window_extent().y1 <= drawing.bbox.y1
