"""`dsgd study` answers whatever the verdicts, takes changes by name, and says what is broken in a line."""

import json
import re
import shlex

import pytest

from dsgd.study import runner


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("def broken(:", "mine.py cannot be loaded: SyntaxError: "),
        ("import gone", "mine.py cannot be loaded: ModuleNotFoundError: No module named 'gone'"),
        ("question = 'x'", "mine.py: got a file without presets, runs, report"),
        (
            "question, presets, runs, report = 'x', {'smoke': 1}, print, print",
            "mine: got a preset smoke of another kind",
        ),
    ],
)
def test_a_broken_study_is_one_line(dsgd_command, tmp_path, source, message):
    (tmp_path / "mine.py").write_text(source)
    status, out, err = dsgd_command("study", "./mine.py")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert message in err


SUMMARY = {
    "study": "sums",
    "preset": "standard",
    "answer": "It adds.\n\nTwice.",
    "claims": [
        {"name": "it adds", "kind": "claim", "estimate": 2.0, "ci": [1.5, 2.5], "criterion": "2", "verdict": "refuted"}
    ],
}


def test_a_study_exits_0_whatever_its_verdicts(dsgd_command, monkeypatch):
    monkeypatch.setattr(runner.StudyJob, "conduct", lambda *_: SUMMARY)
    status, out, _ = dsgd_command("study", "equivalence", "--json")
    assert (status, json.loads(out)) == (0, SUMMARY)
    status, out, _ = dsgd_command("study", "equivalence")
    assert out.splitlines() == [
        "It adds.",
        "",
        "0 of 1 claim supported (1 refuted).",
        "",
        "Twice.",
        "",
        "refuted  claim  it adds  2.00  [1.50, 2.50]",
        "",
        "report: runs/study-equivalence-standard/report.html",
    ]
    status, out, _ = dsgd_command("study", "equivalence", "--seed", "7")
    assert out.splitlines()[-1] == "report: runs/study-equivalence-standard-seed-7/report.html"


def test_settings_of_a_study_are_changed_by_name(dsgd_command, monkeypatch):
    seen = {}

    def conduct(job, trainer):
        seen.update(words=job.words, changes=vars(job.settings))
        return SUMMARY

    monkeypatch.setattr(runner.StudyJob, "conduct", conduct)
    words = ("n=9", "lrs=[0.1, 0.2]", "rough={name: mlp, widths: [4], activation: relu}", "data=digits")
    assert dsgd_command("study", "equivalence", *words)[0] == 0
    assert seen["words"] == list(words)
    assert seen["changes"]["n"] == 9
    assert seen["changes"]["lrs"] == (0.1, 0.2)
    assert repr(seen["changes"]["rough"]) == "Mlp(widths=(4,), activation='relu', norm='none', init='uniform')"


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("m=9", r"m: unknown key; .*n"),
        ("n=nine", "n: got 'nine'"),
        ("n", "got 'n'; expected"),
        ("seeds=0", "seeds: got 0"),
        ("rough=gelu", "rough: got 'gelu'"),
    ],
)
def test_a_change_that_is_none_is_refused(dsgd_command, word, message):
    status, out, err = dsgd_command("study", "equivalence", word)
    assert (status, out) == (2, "")
    assert re.search(message, err), err


def test_a_study_whose_run_failed_exits_1(dsgd_command, monkeypatch):
    def conduct(*_, **__):
        raise runner.StudyError("run 'ring' failed")

    monkeypatch.setattr(runner.StudyJob, "conduct", conduct)
    assert dsgd_command("study", "equivalence")[::2] == (1, "failed: run 'ring' failed\n")


OWN = """
from dataclasses import dataclass
from dsgd.training.run import Run
from dsgd.study import Report

question = "Does it go on?"

@dataclass(frozen=True)
class Settings:
    seeds: int = 1
    seed: int = 0
    steps: int = 2

presets = {"smoke": Settings(), "whole": Settings(2)}

def runs(settings):
    common = {"model": "linear", "n": 3, "batch_size": 4, "measure_every": 2, "steps": settings.steps}
    return {f"{k}": Run(**common, seed=settings.seed + k) for k in range(settings.seeds)}

def report(settings, histories):
    return Report([])
"""


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize("name", ["signs [1].py", "_a.b.py", "\N{GREEK SMALL LETTER RHO}.py"])
def test_the_command_that_is_shown_goes_on_with_the_study(dsgd_command, tmp_path, name):
    (tmp_path / "studies").mkdir()
    (tmp_path / "studies" / name).write_text(OWN)
    (tmp_path / "none.py").write_text("")
    words = (
        f"studies/{name}",
        "--preset",
        "whole",
        "--seed",
        "3",
        "steps=3",
        "backend.device=cpu",
        "--plugin",
        "none.py",
    )
    status, out, err = dsgd_command("study", *words, "--json")
    assert (status, json.loads(out)["trained"]) == (0, 2), err
    (folder,) = (tmp_path / "runs").iterdir()
    (folder / "summary.json").unlink()
    (line,) = json.loads(dsgd_command("show", f"runs/{folder.name}", "--json")[1])["next"]
    program, *shown = shlex.split(line)
    assert (program, shown[-2:]) == ("dsgd", ["--out", f"runs/{folder.name}"])
    status, out, err = dsgd_command(*shown, "--json")
    assert (status, json.loads(out)["trained"], json.loads(out)["seed"]) == (0, 0, 3), err


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
def test_studies_whose_names_clean_alike_stay_apart(dsgd_command, tmp_path):
    names = ["signs (1).py", "signs [1].py", "signs-1.py", f"{'long' * 30}.py", f"{'long' * 31}.py", "a.b.py", "c.b.py"]
    for name in names:
        (tmp_path / name).write_text(OWN)
        assert dsgd_command("study", name, "--preset", "smoke")[0] == 0
    assert len(list((tmp_path / "runs").iterdir())) == len(names)


def test_a_study_in_a_place_that_cannot_be_written_is_refused(dsgd_command, tmp_path):
    (tmp_path / "file").write_text("")
    status, _, err = dsgd_command("study", "equivalence", "--out", "file/here")
    assert (status, err.startswith("--out: got file/here, which cannot be written")) == (2, True)
