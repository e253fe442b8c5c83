"""Programs written against a release run, and print the numbers that they printed then."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

PROGRAMS = sorted(Path(__file__).parent.glob("*/programs/*.py"))
NUMBER = re.compile(r"-?\d+(?:\.\d+)?(?:e-?\d+)?")


def case(path):
    """CI has room for the programs of the latest release."""
    marks = [pytest.mark.thorough] * (path.parts[-3] < "0.7")
    return pytest.param(path, marks=marks, id=f"{path.parts[-3]}-{path.stem}")


@pytest.mark.slow
@pytest.mark.parametrize("program", [*map(case, PROGRAMS)])
def test_a_program_prints_what_it_printed(program, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(program), run_name="__main__")
    printed, then = capsys.readouterr().out, program.with_suffix(".txt").read_text("utf-8")
    if program.stem == "figures_1" and program.parts[-3] == "0.2.0":  # its rows had the order of their folders' names
        printed, then = ("\n".join(sorted(text.splitlines())) for text in (printed, then))
    assert NUMBER.sub("0", printed) == NUMBER.sub("0", then)
    # Another processor adds in another order.
    assert [*map(float, NUMBER.findall(printed))] == pytest.approx([*map(float, NUMBER.findall(then))], rel=1e-4)
