"""The suite hides the machine, covers every value of a matrix, and records what its tests cost."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers import machine
from tests.helpers.matrices import in_turn

BUSY = """
import time
while time.process_time() < 0.2:
    pass
print(flush=True)
input()
"""
PARENT = r"""
import subprocess, sys
from tests.helpers.costs import cpu_seconds
before = cpu_seconds()
with subprocess.Popen([sys.executable, "-c", sys.argv[1]], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
    child.stdout.readline()
    assert cpu_seconds() - before > 0.15
    child.communicate(b"\n")
assert cpu_seconds() - before > 0.15
"""


def test_a_small_matrix_has_every_value_in_as_many_cases_as_the_largest_factor():
    assert in_turn("ab", range(3), {"x": None}) == [("a", 0, "x"), ("b", 1, "x"), ("a", 2, "x")]


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="living children are found in /proc")
def test_the_cpu_time_of_a_child_counts_before_and_after_its_end():
    # In a new process: here, children of earlier tests could end meanwhile, and take their time out of the sum.
    subprocess.run([sys.executable, "-c", PARENT, BUSY], cwd=Path(__file__).parents[1], check=True)


def test_settings_and_home_folder_of_the_machine_are_hidden(tmp_path, monkeypatch):
    (tmp_path / ".ray").mkdir()
    (tmp_path / ".cache").mkdir()
    variables = {
        "HOME": str(tmp_path),
        "DSGD_DATA": "/data",
        "DSGD_MEMORY": "1MB",
        "RAY_ADDRESS": "x",
        "DSGD_FUZZ": "3",
    }
    monkeypatch.setattr("os.environ", variables)
    machine.hide()
    assert [path.name for path in Path(variables.pop("HOME")).iterdir()] == [".cache"]
    assert variables == {"DSGD_FUZZ": "3", machine.REAL_DATA: "/data", "TERM": "xterm"}
