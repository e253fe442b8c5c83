"""Jobs that are timed as whole processes, with their imports: `dsgd table`, and the gallery's convex scripts."""

from __future__ import annotations

import compileall
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from ..jobs.releases import ROOT
from .contest import Contest, DifferentNumbers, cpu_seconds

TEN_RUNS = "run task=digits n=16 topology=ring,torus seed=0,1,2,3,4 steps=200 --workers 1"
NUMBER = re.compile(r"-?\d+\.?\d*(?:e[-+]?\d+)?")
# Two of the scripts print nothing, so this also prints the errors at the end of each run.
WITH_LAST_ROWS = """
import json, runpy, sys
from dsgd.result_columns import OPTIMUM_COLUMNS
results = runpy.run_path(sys.argv[1], run_name="__main__")["results"]
columns = "step", *OPTIMUM_COLUMNS, "trace_xi"
for rows in results.values():
    print(json.dumps([rows[-1].get(column) for column in columns]))
"""


@dataclass
class Process:
    """A call of Python that imports dsgd from `source`."""

    source: Path
    arguments: list[str]
    printed: str = ""

    def seconds(self) -> float:
        """Run the process in an empty folder, and return its CPU seconds."""
        with TemporaryDirectory() as folder:
            return cpu_seconds(lambda: self._run(folder))

    def _run(self, folder: str) -> None:
        command = [sys.executable, *self.arguments]
        environment = os.environ | {"PYTHONPATH": str(self.source)}
        ended = subprocess.run(command, cwd=folder, env=environment, capture_output=True, encoding="utf-8")
        if ended.returncode:
            raise RuntimeError(ended.stderr)
        self.printed = ended.stdout


def table(folder: Path) -> Contest:
    sweep = str(folder / "ten-runs")
    command = Process(ROOT, ["-m", "dsgd", "table", sweep])
    script = Process(ROOT, [str(Path(__file__).with_name("table_script.py")), sweep])

    def warm_up() -> None:
        for package in ("dsgd", "topologies"):
            compileall.compile_dir(ROOT / package, quiet=1)
        Process(ROOT, ["-m", "dsgd", *TEN_RUNS.split(), "--out", sweep]).seconds()

    def check() -> None:
        rows, _, _ = command.printed.partition("\n\n")  # a note follows the table
        # The command drops the digits that an interval leaves open.
        check_same_numbers(rows, script.printed, absolute=0.0051)

    return Contest(command.seconds, script.seconds, warm_up, check)


def gallery_script(script: Path, earlier: Path) -> Contest:
    """Return the contest of this checkout and the one in `earlier`."""
    arguments = ["-c", WITH_LAST_ROWS, str(script)]
    ours, theirs = Process(ROOT, arguments), Process(earlier, arguments)
    return Contest(ours.seconds, theirs.seconds, check=lambda: check_same_numbers(ours.printed, theirs.printed))


def check_same_numbers(printed: str, expected: str, absolute: float = 1e-12) -> None:
    """Raise `DifferentNumbers` unless the two texts have the same numbers, up to rounding errors."""
    lines, expected_lines = printed.splitlines(), expected.splitlines()
    if len(lines) != len(expected_lines):
        raise DifferentNumbers(f"got {len(lines)} lines; expected {len(expected_lines)}")
    for line, expected_line in zip(lines, expected_lines, strict=True):
        numbers, expected_numbers = _numbers_in(line), _numbers_in(expected_line)
        if len(numbers) != len(expected_numbers) or not np.allclose(numbers, expected_numbers, 1e-6, absolute):
            raise DifferentNumbers(f"got {line!r}; expected {expected_line!r}")


def _numbers_in(line: str) -> list[float]:
    return [float(number) for number in NUMBER.findall(line)]
