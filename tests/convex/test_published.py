"""Five published experiments give the numbers of public code, and their scripts draw their figures."""

import re
import runpy
import sys
from pathlib import Path

import pytest

from benchmarks.convex import EXAMPLES, SCRIPTS
from benchmarks.convex.references import REFERENCES

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:algorithm. got d2")]

CHEAP = {
    "ring, σ² 0, z 0: step 50",
    "d2, ζ² 10: steps to 5e-7",
    "ring, lr 0.1: rate",
    "exact_diffusion: log10 of the relative distance at step 20",
    "one_peer_exponential: left after 5 steps",
}


def test_each_experiment_has_a_cheap_case():
    assert [reference.experiment for reference in REFERENCES if reference.quantity in CHEAP] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    "reference",
    [
        pytest.param(one, id=one.quantity, marks=() if one.quantity in CHEAP else pytest.mark.thorough)
        for one in REFERENCES
    ],
)
def test_a_reference_number_is_met(reference):
    least, most = reference.limits
    assert least <= reference.measure() <= most


def shortened(script):
    """The script with one seed, two rates to tune, and few steps."""
    script = re.sub(r"seed=(range\([\d, ]+\)|\[[\d, ]+\])", "seed=[0]", script)
    script = re.sub(r"steps=(steps|[27]00), measure_every=[\w /]+", "steps=2", script)
    script = re.sub(r"RATES = \[0.001, .*", "RATES = [0.01]", script).replace("64000", "64")
    return script.replace("lr=RATES, seed=[0], minimize", "lr=RATES[5:7], widen=0, seed=[0], minimize")


@pytest.mark.parametrize("size", ["short", pytest.param("whole", marks=pytest.mark.thorough)])
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_draws_its_figure(name, size, tmp_path, monkeypatch, request):
    script = (EXAMPLES / f"{name}.py").read_text("utf-8")
    assert len(script.splitlines()) <= 25
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["script.py"])
    if size == "short":
        request.getfixturevalue("undrawn")
    Path("script.py").write_text(shortened(script) if size == "short" else script)
    results = runpy.run_path("script.py")["results"]
    assert size == "whole" or sum(rows[-1]["step"] for rows in results.values()) < 1000
    assert Path(f"{name}.pdf").exists()


@pytest.mark.thorough
def test_the_first_script_tunes_on_request(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["script.py", "--tune"])
    Path("script.py").write_text(shortened((EXAMPLES / f"{SCRIPTS[0]}.py").read_text("utf-8")))
    names = runpy.run_path("script.py")
    assert len(names["results"]) == 27
    assert {run.lr for run in names["runs"].values()} <= {*names["RATES"][5:7]}
