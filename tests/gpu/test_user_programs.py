"""README's examples and the programs of earlier releases run unchanged on a machine with a GPU."""

import runpy

import pytest

from tests.helpers import readme
from tests.released.test_programs import NUMBER, PROGRAMS

pytestmark = pytest.mark.gpu

QUICK = ("0.1.0-own_8", "0.1.0-readme_3", "0.2.0-own_module", "0.2.0-python_", "0.2.0-data_", "0.3.0-modules_")
NAMED = {f"{path.parts[-3]}-{path.stem}": path for path in PROGRAMS}
CASES = [
    pytest.param(path, id=name, marks=() if name.startswith(QUICK) else pytest.mark.thorough)
    for name, path in NAMED.items()
]


def words_of(output):
    """Leave out the numbers: a GPU rounds differently and draws other dropout masks."""
    return NUMBER.sub("0", output).split()


@pytest.mark.usefixtures("own_parts", "undrawn")
def test_the_examples_of_the_readme(gpu, dsgd_command, capsys):
    _, (shown, printed), _ = readme.follow_in_process(dsgd_command, capsys, readme.shortened)
    assert words_of(printed) == words_of(shown)
    assert gpu.launches


@pytest.mark.parametrize("program", CASES)
def test_a_released_program(program, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(program), run_name="__main__")
    assert words_of(capsys.readouterr().out) == words_of(program.with_suffix(".txt").read_text("utf-8"))
