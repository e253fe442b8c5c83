"""Numbers and examples in the documents are those of the results and of the code."""

import json
import re
from pathlib import Path

import pytest

from tests.helpers.documented import NEWCOMER

ROOT = Path(__file__).parents[2]


def counted(study):
    """Return the verdicts in a study's committed results: claims supported of all, claims refuted, controls of all."""
    claims = json.loads((ROOT / "experiments" / "results" / study / "summary.json").read_text("utf-8"))["claims"]
    of_claims, of_controls = ([c["verdict"] for c in claims if c["kind"] == kind] for kind in ("claim", "control"))
    claimed, controlled = (f"{found.count('supported')} of {len(found)}" for found in (of_claims, of_controls))
    return claimed, str(of_claims.count("refuted")), controlled


def test_verdicts_in_documents_are_those_of_the_committed_results():
    results = "".join(page.read_text("utf-8") for page in (ROOT / "experiments" / "results").glob("*.md"))
    listed = re.findall(r"^\| \[(\w+)\]\(.*?\) \| (\d+ of \d+) \| (\d+) \| (\d+ of \d+) \|", results, re.M)
    there = {path.parent.name for path in (ROOT / "experiments" / "results").glob("*/summary.json")}
    assert {study: tuple(verdicts) for study, *verdicts in listed} == {one: counted(one) for one in there}


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts", "undrawn")
@pytest.mark.parametrize("preset", ["smoke", pytest.param("standard", marks=pytest.mark.thorough)])
def test_the_study_of_the_documents_prints_what_it_says(preset, dsgd_command):
    text = (ROOT / "docs" / "background" / "studies.md").read_text("utf-8")
    (study,) = re.findall(r"```python\n(# momentum\.py\n.*?)```", text, re.DOTALL)
    (promised,) = re.findall(r"`dsgd study momentum\.py`.*?```text\n(.*?)```", text, re.DOTALL)
    Path("momentum.py").write_text(study)
    status, printed, _ = dsgd_command("study", "momentum.py", "--preset", preset)
    assert (status, "1 of 1 claim supported." in printed) == (0, True)
    assert preset == "smoke" or NEWCOMER.differences(promised, printed) == []


def first_table(path, begins):
    """Return the rows of the first table whose header begins so, as mappings from column to cell."""
    text = (ROOT / path).read_text("utf-8")
    lines = re.findall(rf"^\| {re.escape(begins)} \|.*\n(?:\|.*\n)+", text, re.M)[0].splitlines()
    cells = [[cell.strip() for cell in line.replace("\\", "").strip("|").split("|")] for line in lines]
    header = [name.replace("mean model", "averaged model") for name in cells[0]]
    return [dict(zip(header, row, strict=True)) for row in cells[2:]]


def test_the_numbers_of_a_choice_are_those_of_its_study():
    """Each row of docs/guides/choosing.md is the committed report's row with default weights."""
    chosen = first_table("docs/guides/choosing.md", "graph")
    found = first_table("experiments/results/topology_comparison/report.md", "graph | weights")
    by_graph = {row["graph"]: row for row in found if row["weights"] in ("metropolis_hastings", "uniform")}
    assert len(chosen) == 5
    for row in chosen:
        assert row.items() <= by_graph[row["graph"]].items(), row
