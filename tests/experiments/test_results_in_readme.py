"""The numbers in the tables of experiments/results/README.md are those of the committed results."""

import json
import re
from functools import cache
from pathlib import Path

import pytest

from dsgd.statistics import Interval, shown

ROOT = Path(__file__).parents[2]
README = (ROOT / "experiments" / "results" / "README.md").read_text("utf-8")
PAPERS = README.partition("## Papers and studies")[2]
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
    summary = json.loads((ROOT / "experiments" / "results" / study / "summary.json").read_text("utf-8"))
    return {claim["name"]: claim for claim in summary["claims"]}


@pytest.mark.parametrize(("study", "says"), ROWS)
def test_numbers_of_a_row_are_committed_estimates(study, says):
    estimates = {f"{one['estimate']:.2f}" for one in claims(study).values() if one["estimate"] is not None}
    assert {number.replace("−", "-") for number in re.findall(r"−?\d+\.\d\d", says)} <= estimates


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
