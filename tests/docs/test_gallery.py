"""The gallery has every example of a published experiment, and its numbers are those of the benchmarks."""

import re
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks import convex
from benchmarks.mnist import accuracy
from tests.helpers.readme import README, ROOT
from tests.language.test_runs import TEXT, stand_in

EXAMPLES = ROOT / "docs" / "examples"
SCRIPTS = runpy.run_path(str(ROOT / "docs" / "pictures" / "gallery.py"))["SCRIPTS"]
GALLERY = (ROOT / "docs" / "start" / "gallery.md").read_text("utf-8")
REPEATED, _, CONFIGURED = GALLERY.partition("\n## Configured")
CONVEX = (ROOT / "benchmarks" / "results" / "convex.md").read_text("utf-8")
LANGUAGE = (ROOT / "benchmarks" / "results" / "language_models.md").read_text("utf-8")
DEFAULTS = (ROOT / "benchmarks" / "results" / "defaults.md").read_text("utf-8")


def entry_of(script):
    (entry,) = (section for section in REPEATED.split("\n### ")[1:] if f"[{script}]" in section)
    return entry


def compared_numbers(entry):
    """Return the pairs of a reference and dsgd's number in the table of an entry."""
    pairs = re.findall(r"^\| .* \| (-?[\d.]+) \| (-?[\d., ]+) \|$", entry, re.M)
    assert len(pairs) == entry.count("\n|") - 2 > 0
    return pairs


def test_every_script_is_short_and_has_its_picture():
    assert len(SCRIPTS) == REPEATED.count("\n### ") == 8
    for script in SCRIPTS:
        assert f"/gallery/{script.stem}.png)" in entry_of(script.name)
        assert len(script.read_text("utf-8").splitlines()) <= (80 if script.parent.name == "mnist" else 25)


def test_every_protocol_is_listed_as_not_run():
    files = [file.name for file in (EXAMPLES / "protocols").glob("*.yaml")]
    assert sorted(re.findall(r"\[(\w+\.yaml)\]", CONFIGURED)) == sorted(files)


@pytest.mark.parametrize(("number", "name"), [*enumerate(convex.SCRIPTS, start=1)])
def test_a_convex_entry_has_the_time_and_numbers_of_the_benchmarks(number, name):
    (seconds,) = re.findall(rf"^\| `{name}`: .* \| ([\d.]+) and [\d.]+ s \| same numbers \|$", DEFAULTS, re.M)
    measured = re.findall(rf"^\| {number} \| [^|]* \| ([-\d.]+)[ ;][^|]*\| (\S+) \| yes \|$", CONVEX, re.M)
    entry = entry_of(f"{name}.py")
    assert f"{name}.py), {seconds} s" in entry
    assert set(compared_numbers(entry)) <= set(measured)


def test_the_entries_on_mnist_have_the_references_and_verdicts_of_the_benchmark():
    cliques = {
        f"{name}: {model}": reference
        for name, references in accuracy.DUMBBELL.items()
        for model, reference in zip(accuracy.MODELS, references, strict=True)
    }
    for script, references, digits in ("robust_aggregation.py", accuracy.ROBUST, 2), ("dumbbell.py", cliques, 1):
        rows = re.findall(r"^\| .* \|$", entry_of(script), re.M)[2:]
        for row, (name, reference) in zip(rows, references.items(), strict=True):
            assert row == accuracy.row(name, reference, float(row.split(" | ")[3]) / 100, digits)


def test_readme_has_the_cost_of_a_short_convex_run():
    ((runs, *seconds),) = re.findall(r"^\| `grid`: (\d+) .* \| ([\d.]+) and ([\d.]+) s \|", DEFAULTS, re.M)
    ours, numpy = (1000 * float(total) / int(runs) for total in seconds)
    assert f"costs {ours:.0f} ms, against NumPy's {numpy:.0f} ms" in README


def test_nanogpt_has_the_time_and_losses_of_the_benchmark():
    entry = entry_of("nanogpt_on_shakespeare.py")
    (seconds,) = re.findall(r"default evaluations .* \| (\d+) and", LANGUAGE)
    ((reference, losses),) = compared_numbers(entry)
    assert f".py), {seconds} s" in entry
    assert f"is {losses}, with" in LANGUAGE
    assert f"prints {reference}," in LANGUAGE
    median = sorted(map(float, losses.split(",")))[1]
    assert f"a loss of {median:.2f}, against its own loop's {float(reference):.2f}" in README


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore")
def test_the_script_for_nanogpt_draws_its_figure(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "model", SimpleNamespace(GPT=stand_in, GPTConfig=SimpleNamespace))
    text = Path("data/shakespeare_char/input.txt")
    text.parent.mkdir(parents=True)
    text.write_text(TEXT, "utf-8")
    script = (EXAMPLES / "nanogpt_on_shakespeare.py").read_text("utf-8")
    exec(script.replace("steps=2000", "steps=2").replace('"warmup": 100', '"warmup": 1'), {"__name__": "__main__"})
    assert "test loss" in capsys.readouterr().out
    assert Path("nanogpt_on_shakespeare.pdf").exists()
