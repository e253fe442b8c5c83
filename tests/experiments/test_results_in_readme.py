"""The numbers on the results' pages and in README's findings are those of the committed results."""

import json
import re
from functools import cache
from math import exp
from pathlib import Path

import pytest

from dsgd import Run
from dsgd.statistics import Interval, shown
from dsgd.storage.safe_yaml import read_file

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "experiments" / "results"
README = (RESULTS / "README.md").read_text("utf-8")
PAPERS = README.partition("## All studies")[2] + (RESULTS / "sam.md").read_text("utf-8")
NUMBERED_ITEM = re.compile(r"^\d\. (.*(?:\n   .*)*)", re.M)
FINDINGS = NUMBERED_ITEM.findall((ROOT / "README.md").read_text("utf-8"))
FIRST_SCREEN = NUMBERED_ITEM.findall("\n".join(README.splitlines()[:30]))
ANSWERS = (  # the first screen's topics, each with its study, claim, verdict, and the digits shown
    ("more accurate", "headline", "ring: more accurate", "inconclusive", 2),
    ("equivalent to SAM", "equivalence", "s = 1, lr 0.1", "supported", 2),
    ("centralized baseline", "baseline", "predicts held-out: tanh MLP 100, 4-regular graph of 24", "supported", 2),
    ("survive a large batch size", "flatness", "at the edge the batch does not matter", "supported", 2),
    ("uncertainty", "uncertainty", "errors: Xi above the mean model's entropy", "refuted", 3),
    ("smooth the gradient", "gradient_smoothing", "smooth late: along the span", "refuted", 2),
    ("non-IID", "baseline", "Dirichlet(0.1): D-SGD is not flatter", "inconclusive", 2),
)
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


def with_interval(claim, digits):
    return shown(Interval(claim["estimate"], *claim["ci"], claim["n"]), digits).replace("-", "−")


def answer_on(topic):
    (answer,) = (one for one in FIRST_SCREEN if topic in one.partition("?")[0])
    return answer


@pytest.mark.parametrize(("topic", "study", "name", "verdict", "digits"), ANSWERS, ids=[one[0] for one in ANSWERS])
def test_the_first_screen_answers_with_one_committed_estimate(topic, study, name, verdict, digits):
    answer, claim = answer_on(topic), claims(study)[name]
    assert re.findall(r"[−\d.]+ \[[−\d., ]+\]", answer) == [with_interval(claim, digits)]
    assert claim["verdict"] == verdict
    assert f"({study}/report.md)" in answer


def test_the_first_screen_has_the_largest_held_out_error_of_the_baseline():
    held_out = [claim for name, claim in claims("baseline").items() if "held-out" in name]
    largest = max(held_out, key=lambda claim: abs(claim["estimate"]))
    assert len(held_out) == 6
    assert with_interval(largest, 2) in answer_on("centralized baseline")


@pytest.mark.parametrize(
    ("heading", "studies"),
    [("Non-IID data", ["baseline"]), ("Uncertainty and gradient smoothing", ["uncertainty", "gradient_smoothing"])],
)
def test_numbers_of_a_section_are_committed_estimates_and_intervals(heading, studies):
    numbers = numbers_in(README.partition(f"## {heading}")[2].partition("\n## ")[0])
    committed = [claim for study in studies for claim in claims(study).values()]
    assert numbers
    assert numbers <= rounded(value for claim in committed for value in (claim["estimate"], *claim["ci"]))


@pytest.mark.parametrize(("study", "says"), ROWS)
def test_numbers_of_a_row_are_committed_estimates(study, says):
    assert numbers_in(says) <= rounded(one["estimate"] for one in claims(study).values())


def cell_after(study, start):
    report = (RESULTS / study / "report.md").read_text("utf-8")
    return float(re.search(rf"^\| {start} \| ([\d.]+) ", report, re.M)[1])


def test_rows_with_numbers_from_tables_have_those_of_their_reports():
    csam, sam = (cell_after("calibration", rf"ring \| {method}\(0\.1\) \| [^|]*") for method in ("CSAM", "SAM"))
    assert f"{csam:.1f} points against SAM's {sam:.1f}" in dict(ROWS)["calibration"]
    usam, ssam = (cell_after("stable_sam", rf"{method} \| 0\.45 \| 0\.9") for method in ("USAM", "SSAM-U"))
    assert f"{usam / ssam:.1f} times sooner" in dict(ROWS)["stable_sam"]


def test_the_section_on_dsgd_ac_has_the_committed_answer_and_configuration():
    section = README.partition("## The recipe of DSGD-AC")[2].partition("\n## ")[0]
    answer = json.loads((RESULTS / "dsgd_ac.json").read_text("utf-8"))
    cells = dict(answer["table"])
    for row in ("test accuracy", "test loss", "training loss", "sharpness"):
        values = [cells[f"{row}: {model}"] for model in ("D-SGD", "centralized", "SAM twin")]
        assert f"| {' | '.join([row, *values])} |" in section
    assert {*re.findall(r"[+\d.]+(?: %)? \[[+\d., ]+\]", section)} <= {*cells.values()}

    run = Run(**read_file(RESULTS / "dsgd_ac.yaml"))
    assert (run.n, run.batch_size, run.epochs, run.task.data.train_size) == (8, 16, 50, 4096)


def test_readme_has_one_figure_and_three_findings():
    assert (ROOT / "README.md").read_text("utf-8").count("![") == 1
    assert len(FINDINGS) == 3


def test_the_first_finding_has_the_flatness_at_every_batch_size():
    found = [one["estimate"] for name, one in claims("flatness").items() if name.startswith("the ring is flatter")]
    (percent,) = re.findall(r"about (\d+) %", FINDINGS[0])
    assert [100 * (1 - exp(one)) for one in found] == pytest.approx([float(percent)] * 4, abs=1.5)


def test_the_results_page_has_the_fractions_explained_with_relu():
    report = (RESULTS / "flatness" / "report.md").read_text("utf-8")
    table = report.partition("## Stability and accuracy")[2].partition("Means")[0]
    _, _, *rows = (line.split(" | ") for line in table.strip().splitlines())
    fractions = [int(row[6]) for row in rows if "GELU" not in row[0]]
    assert f"{min(fractions)} to {max(fractions)} %" in README


def test_the_third_finding_has_the_lost_accuracy():
    report = (RESULTS / "baseline" / "report.md").read_text("utf-8")
    tables = report.partition("## At the threshold")[2].partition("## Shards")[0]
    rows = re.findall(r"^\| (?!star).* \| ([\d.]+) \| [\d.]+ \| ([\d.]+) \|$", tables, re.M)
    losses = [float(centralized) - float(decentralized) for decentralized, centralized in rows]
    for text in (FINDINGS[2], README):
        assert f"{len(losses)} settings" in text
        assert f"{min(losses):.1f} to {max(losses):.1f} points" in " ".join(text.split())
    lead = claims("headline")["ring: more accurate"]
    assert f"{lead['estimate']:.2f} ± {lead['ci'][1] - lead['estimate']:.2f} points" in FINDINGS[2]


def test_the_figure_of_the_results_page_is_that_of_the_committed_report():
    assert "(../../docs/pictures/flatness.svg)" in README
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


def test_the_intervals_of_the_papers_experiment_are_those_of_its_report():
    section = README.partition("## The paper's experiment")[2].partition("\n## ")[0]
    said = re.findall(r"[−\d.]+ \[[−\d., ]+\]", section)
    committed = {with_interval(one, digits) for one in claims("headline").values() for digits in (1, 2)}
    report = (RESULTS / "headline" / "report.md").read_text("utf-8").replace("\\", "")
    assert len(said) >= 5
    assert [one for one in said if one not in committed and f"| {one} |" not in report] == []


def test_the_table_of_papers_is_read():
    assert len(ROWS) >= 8


def test_the_table_of_the_equivalence_is_that_of_the_committed_claims():
    (table,) = re.findall(r"\| \| expected \| measured.*\n.*\n((?:\|.*\n)+)", README)
    found = [claims("equivalence")[name] for name, _ in TABLE]
    cells = [with_interval(one, digits) for one, (_, digits) in zip(found, TABLE, strict=True)]
    assert [line.split(" | ")[-1].removesuffix(" |") for line in table.splitlines()] == cells
    assert {one["verdict"] for one in found} == {"supported"}


@pytest.mark.parametrize(
    ("benchmark", "job", "sentence"),
    [
        ("defaults", "`lenet`: [^|]*", "LeNet-5 replicas take {:.1f} times as long"),
        ("defaults", "`graphs`: [^|]*", "15 runs on the digits {:.1f} times"),
        ("defaults", "`lstm`: [^|]*", "LSTMs {:.1f} times"),
        ("defaults", "`noisy`: [^|]*", "One long run takes {:.0f} times as long"),
        ("language_models", "dsgd with the default evaluations", "takes {:.1f} times as long as in its `train.py`"),
    ],
)
def test_the_speed_in_readme_is_that_of_the_benchmarks(benchmark, job, sentence):
    page = (ROOT / "benchmarks" / "results" / f"{benchmark}.md").read_text("utf-8")
    (ratio,) = re.findall(rf"^\| {job} \| [^|]* \| ([\d.]+) \|", page, re.M)
    assert sentence.format(float(ratio)) in " ".join((ROOT / "README.md").read_text("utf-8").split())
