"""A table as CSV: text stays text in a spreadsheet, numbers stay numbers, and the page's own button agrees."""

import csv
import io
import json
import re
import shutil
import subprocess

import pytest

from dsgd.cli.results.sweep_tables import csv_of_runs, csv_of_table
from dsgd.reports.export import as_csv, csv_text
from dsgd.reports.pages import TEMPLATES, Table

NODE = shutil.which("node")
FORMULAS = ["=1+1", "+1+1", "-1+1", "@SUM(A1)", "\t=1", "\r=1", "=1+1.edgelist", '=A1,"b"', "-", "-a"]
OTHERS = ["", "ring", "-1.5", "+3", "-1e-05", "-1e+20", "-.5", "a=1", "a\r=1", "a\n=1", 'a "b"', "a,b", "größe", "'a"]


def read(text):
    return list(csv.reader(io.StringIO(text, newline="")))


def test_no_cell_is_a_formula():
    table = Table("t", FORMULAS, [FORMULAS])
    assert read(as_csv(table)) == [[f"'{text}" for text in FORMULAS]] * 2


def test_all_else_is_as_it_was():
    assert read(as_csv(Table("t", OTHERS, [OTHERS]))) == [OTHERS] * 2
    assert as_csv(Table("t", "abcd", [(-1.5, -2, None, float("-inf"))])) == "a,b,c,d\n-1.5,-2,,-inf\n"


def test_nor_is_one_in_a_sweeps_files():
    row = {"values": {"=knob": "=1+1.edgelist"}, "folder": "-a", "status": "ok"}
    found = {"mean": -1.5, "lo": None, "hi": None}
    runs = read(csv_of_runs([{**row, "metrics": {"@loss": -1.5, "step": 3}}, {**row, "metrics": {}}]))
    assert runs[0] == ["'=knob", "folder", "status", "steps", "seconds", "'@loss"]
    assert runs[1:] == [["'=1+1.edgelist", "'-a", "ok", "", "", loss] for loss in ("-1.5", "")]
    table = read(csv_of_table([{**row, "runs": 1, "ok": 1, "metrics": {"@loss": found}}]))
    assert table == [
        ["'=knob", "runs", "ok", "'@loss", "'@loss_lo", "'@loss_hi"],
        ["'=1+1.edgelist", "1", "1", "-1.5", "", ""],
    ]


@pytest.mark.slow
@pytest.mark.skipif(NODE is None, reason="no Node.js here")
def test_the_button_of_a_page_writes_the_same_cells():
    cells = [*FORMULAS, *OTHERS]
    rules = re.findall(r"^const (?:inert|quoted) = .*$", (TEMPLATES / "page.js").read_text(), re.MULTILINE)
    ask = f"console.log(JSON.stringify({json.dumps(cells)}.map(cell => quoted(inert(cell)))))"
    done = subprocess.run([str(NODE), "-e", "\n".join([*rules, ask])], capture_output=True, text=True, check=True)
    assert json.loads(done.stdout) == [csv_text([[cell, 0]]).removesuffix(",0\n") for cell in cells]
