"""No page cuts off a table in a window of 1,200 pixels: a wide one stands in blocks of columns."""

import html
import json
import re
from pathlib import Path

import pytest

from dsgd.cli.results.sweep_page import LONGEST_LINE, _evaluations
from dsgd.reports.pages import NARROW_PAGE, Table, column_blocks, template
from tests.cli.test_report import BROWSER, in_chromium
from tests.helpers.commands import SMALL

ARMS = Table(
    "Arms",
    ["n", "graph", *(f"centralized_test_accuracy_{i}" for i in range(25))],
    [[n, graph, *(n / (i + 3) + len(graph) for i in range(25))] for n in (8, 4) for graph in ("ring", "star.a")],
    names=True,
)
LONG_NAMES = Table("Long", ["W" * 300, *(["x" * 90] * 5)], [["M" * 400, *(["a long text " * 30] * 4), [0.123] * 200]])
PROBE = """
document.querySelectorAll("details").forEach(one => { one.open = true; });
const found = { window: innerWidth, page: document.documentElement.scrollWidth, hidden: [] };
const measure = box => found.hidden.push(box.scrollWidth - box.clientWidth);
document.querySelectorAll("table").forEach(table => measure(table.parentElement));
for (const popover of document.querySelectorAll("[popover]")) {
  popover.showPopover();
  measure(popover.querySelector("code"));
}
document.querySelector("table[data-repeated] th:last-child button").click();
window.Blob = class { constructor([text]) { found.csv ??= text; } };
URL.createObjectURL = () => "#";
HTMLAnchorElement.prototype.click = () => {};
document.querySelector("h3 button[aria-label$=CSV]").click();
document.title = JSON.stringify(found);
"""


def probed(page, folder):
    """Open a page 1,200 pixels wide, measure it, sort by a column of a later block, and save the first table."""
    assert 'data-repeated="' in page, "no table of this page is wide"
    page = re.sub(r'<meta http-equiv="Content-Security-Policy".*?>', "", page)
    (folder / "probed.html").write_text(page.replace("</body>", f"<script>{PROBE}</script></body>"), "utf-8")
    made = in_chromium(folder / "probed.html", folder / "profile", "--window-size=1200,900")[0]
    found = json.loads(html.unescape(re.search("<title>(.*?)</title>", made)[1]))
    assert found["page"] <= found["window"] == 1200
    assert set(found["hidden"]) == {0}
    return found


@pytest.mark.parametrize(("table", "keys"), [(ARMS, 2), (LONG_NAMES, 1)])
def test_blocks_fit_the_page_and_have_each_column_once_after_the_keys(table, keys):
    first, *later = column_blocks(table)
    assert {block.repeated for block in later} == {keys}
    assert all([*block.widths][:keys] == [*range(keys)] for block in later)
    assert max(block.width for block in (first, *later)) <= NARROW_PAGE
    places = [*first.widths, *(place for block in later for place in [*block.widths][keys:])]
    assert places == [*range(len(table.columns))]


@pytest.mark.parametrize(
    "table", [Table("", ARMS.columns[:5], [row[:5] for row in ARMS.rows]), Table("", ["a"], []), Table("", [], [])]
)
def test_a_narrow_table_stays_whole(table):
    (block,) = column_blocks(table)
    assert [*block.widths] == [*range(len(table.columns))]


def test_intervals_go_below_their_means_before_a_table_is_split():
    assert len(column_blocks(Table("", "abcdefg", [["0.42 [0.20, 0.63]"] * 7]))) == 1


def test_a_runs_evaluations_continue_below():
    heads = [f"a metric with a long name {i}" for i in range(9)]
    text = _evaluations([["step", *heads], ["20", *["0.5"] * 9]])
    assert max(map(len, text.splitlines())) <= LONGEST_LINE
    assert [text.count(head) for head in heads] == [1] * 9
    assert text.count("step") == 3


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
def test_in_chromium_blocks_fit_the_narrow_page_and_sort_and_save_as_one(tmp_path):
    """Studies and the equivalence have the narrow page."""
    source = """{% extends "base.html.j2" %}{% import "parts.html.j2" as parts %}{% block main %}
        {% for table in tables %}{{ parts.grid(table, "table-" ~ loop.index, true) }}{% endfor %}{% endblock %}"""
    folded = Table("Folded", ARMS.columns, ARMS.rows * 10)
    page = template("base.html.j2").environment.from_string(source).render(tables=[ARMS, LONG_NAMES, folded])
    saved = probed(page, tmp_path)["csv"].splitlines()
    rows = sorted(ARMS.rows, key=lambda row: row[max(column_blocks(ARMS)[1].widths)])
    assert rows != ARMS.rows
    assert saved == [",".join(map(str, row)) for row in (ARMS.columns, *rows)]


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore:keep_best")
def test_in_chromium_the_pages_of_a_sweep_a_run_and_a_comparison_fit(dsgd_command, tmp_path):
    words = ["algorithm=adapt_then_combine,gradient_tracking", "seed=0,1,2,3", "keep_best=test_loss_mean_model"]
    assert dsgd_command("run", *SMALL, *words, "network=wan", "--out", "sweep")[0] == 0
    assert dsgd_command("run", *SMALL, "twins=[centralized, sam]", "--out", "twins")[0] == 0
    runs = [str(run) for run in Path("sweep/runs").iterdir()]
    for command in (["report", "sweep"], ["report", "twins"], ["compare", "twins", *runs]):
        assert dsgd_command(*command, "--out", "page.html")[0] == 0
        probed(Path("page.html").read_text("utf-8"), tmp_path)
        Path("page.html").unlink()
