"""README's examples and the programs of the latest release run unchanged on a machine with a GPU."""

import re
import runpy

import pytest

from tests.helpers import readme
from tests.released.test_programs import NUMBER, PROGRAMS

pytestmark = pytest.mark.gpu

NAMED = {f"{path.parts[-3]}-{path.stem}": path for path in PROGRAMS}


def words_of(output):
    """Leave out the numbers: a GPU rounds differently and draws other dropout masks."""
    return NUMBER.sub("0", output).split()


def smallest(command):
    command = readme.shortened(command)
    if "--model" in command:
        command = command.replace("n=16", "n=3 task.train_size=96 task.test_size=20")
    command = command.replace("ring,torus,complete", "ring,torus").replace("n=16", "n=9")
    command = command.replace("--seeds 2", "--seeds 1 --lr-factors none")
    return re.sub(r"steps=\d+", "steps=3", command)


@pytest.mark.thorough
@pytest.mark.usefixtures("own_parts", "undrawn", "short_lanczos")
def test_the_examples_of_the_readme(gpu, dsgd_command, capsys):
    _, (shown, printed), *_ = readme.follow_in_process(dsgd_command, capsys, smallest)
    assert words_of(printed) == words_of(shown)
    assert gpu.launches


@pytest.mark.parametrize("name", NAMED)
def test_a_released_program(name, tmp_path, monkeypatch, capsys):
    program = NAMED[name]
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(program), run_name="__main__")
    assert words_of(capsys.readouterr().out) == words_of(program.with_suffix(".txt").read_text("utf-8"))
