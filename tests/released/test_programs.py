"""Programs written against the latest release run, and print the numbers that they printed then."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

PROGRAMS = sorted(Path(__file__).parent.glob("*/programs/*.py"))
NUMBER = re.compile(r"-?\d+(?:\.\d+)?(?:e-?\d+)?")


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: f"{path.parts[-3]}-{path.stem}")
def test_a_program_prints_what_it_printed(program, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(program), run_name="__main__")
    printed, then = capsys.readouterr().out, program.with_suffix(".txt").read_text("utf-8")
    assert NUMBER.sub("0", printed) == NUMBER.sub("0", then)
    # Another processor adds in another order.
    assert [*map(float, NUMBER.findall(printed))] == pytest.approx([*map(float, NUMBER.findall(then))], rel=1e-4)
