"""The numbers on the results' pages and in README's findings are those of the committed results."""

import json
import re
from functools import cache
from pathlib import Path

import pytest

from dsgd.statistics import Interval, shown

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "experiments" / "results"
README = (RESULTS / "README.md").read_text("utf-8")
PAPERS = README.partition("## All studies")[2] + (RESULTS / "sam.md").read_text("utf-8")
FINDINGS = re.findall(r"^\d\. (.*(?:\n   .*)*)", (ROOT / "README.md").read_text("utf-8"), re.M)
ROWS = re.findall(r"\[(\w+)\]\(\w+/report\.md\) \| (.*) \|\n", PAPERS)
TABLE = (  # the claims behind the table of the equivalence, row by row, and the digits shown
    ("s = 1, lr 0.1", 2),
    ("s = 1, lr 0.3", 2),
    ("isotropic noise of the trace of Ξ", 3),
    ("mini-batches: mean over draws", 2),
    ("mini-batches: one path from AD-SAM", 2),
    ("additive noise: from AD-SAM", 2),
    ("additive noise: from C-SGD", 2),
    ("ReLU: residual slope", 2),
    ("random disjoint shards: residual slope", 2),
)


@cache
def claims(study):
    summary = json.loads((RESULTS / study / "summary.json").read_text("utf-8"))
    return {claim["name"]: claim for claim in summary["claims"]}


def numbers_in(text):
    return {float(number.replace("−", "-")) for number in re.findall(r"−?\d+\.\d\d\b", text)}


def rounded(values):
    return {float(f"{value:.2f}") for value in values if value is not None}


@pytest.mark.parametrize(("study", "says"), ROWS)
def test_numbers_of_a_row_are_committed_estimates(study, says):
    assert numbers_in(says) <= rounded(one["estimate"] for one in claims(study).values())


def test_readme_has_one_figure_and_at_most_five_findings_with_the_estimates_of_their_studies():
    assert (ROOT / "README.md").read_text("utf-8").count("![") == 1
    assert 1 <= len(FINDINGS) <= 5
    for finding in FINDINGS:
        studies = re.findall(r"results/([\w/]+)/report\.md", finding)
        estimates = rounded(one["estimate"] for study in studies for one in claims(study).values())
        assert studies
        assert numbers_in(finding) <= estimates | set(map(abs, estimates)), finding


def test_the_figure_of_readme_is_that_of_the_committed_report():
    (drawn,) = (RESULTS / "flatness" / "figures").glob("*.svg")
    assert (ROOT / "docs" / "pictures" / "flatness.svg").read_bytes() == drawn.read_bytes()


def test_the_bullets_on_flatness_have_its_estimates_and_intervals():
    section = README.partition("## Flatness and the batch size")[2].partition("\n## ")[0]
    both = (*claims("flatness").values(), *claims("flatness/long").values())
    found = rounded(value for one in both for value in (one["estimate"], *one["ci"]))
    assert numbers_in(section.partition("\n- ")[2]) <= found | {0.05}  # a rate


def test_the_table_of_large_batches_has_the_cells_of_its_reports():
    section = README.partition("## Large batches")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (\S+) \| ([\d,]+) \| (0|0\.9) \| (.*) \|$", section, re.M)
    assert len(rows) >= 4
    for model, batch, momentum, cells in rows:
        report = (RESULTS / "large_batches" / ("long" if "CNN" in model else "") / "report.md").read_text("utf-8")
        table = report.replace("\\", "").partition(f"## |B| = {batch}\n")[2].partition("Means")[0]
        by_method = {line[2:].split(" | ")[0]: line.split(" | ") for line in table.splitlines()}
        base, *rings = (by_method[one + ", momentum" * (momentum != "0")] for one in ("C-SGD", "ring", "ring, ATC"))
        assert cells.split(" | ") == [base[2], *(ring[3] for ring in rings)]


def test_the_table_of_papers_is_read():
    assert len(ROWS) >= 8


def test_the_table_of_the_equivalence_is_that_of_the_committed_claims():
    (table,) = re.findall(r"\| \| expected \| measured.*\n.*\n((?:\|.*\n)+)", README)
    found = [claims("equivalence")[name] for name, _ in TABLE]
    cells = [
        shown(Interval(one["estimate"], *one["ci"], one["n"]), digits).replace("-", "−")
        for one, (_, digits) in zip(found, TABLE, strict=True)
    ]
    assert [line.split(" | ")[-1].removesuffix(" |") for line in table.splitlines()] == cells
    assert {one["verdict"] for one in found} == {"supported"}
