"""Processes, workers and actors know the user's own files: the numbers are those of one process."""

import json
import multiprocessing

import pytest

from dsgd.backends.local import LocalBackend
from dsgd.storage.run_folder import read_history
from dsgd.study.runner import conduct, find_study
from dsgd.sweeps import trainer as runs
from tests.helpers.commands import SMALL
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE
from tests.training.test_plugins import SIGN, WHEEL

pytestmark = pytest.mark.usefixtures("own_parts")

STUDY = (
    SIGN.replace('@dsgd.register("gradient", "sign")\n', "")
    + """
from dsgd.training.run import Run
from dsgd.study import Report

question = "Does it travel?"

@dataclass(frozen=True)
class Settings:
    seeds: int = 2
    seed: int = 0

presets = {"smoke": Settings()}

def runs(settings):
    return {f"{seed}": Run(gradient=Sign(), batch_size=4, steps=2, seed=seed) for seed in range(settings.seeds)}

def report(settings, histories):
    return Report([])
"""
)
SCALED = "from scales import SCALE\n"  # which lies beside the file, and on no path
ONLY_HERE = "import multiprocessing\nif multiprocessing.parent_process(): raise OSError('not here')\n"


@pytest.fixture
def own_files(tmp_path):
    (tmp_path / "scales.py").write_text("SCALE = 0.01\n")
    (tmp_path / "sign.py").write_text(SCALED + SIGN.replace("0.01", "SCALE"))
    (tmp_path / "wheel.py").write_text(WHEEL)
    (tmp_path / "study.py").write_text(SCALED + STUDY.replace("0.01", "SCALE"))
    return tmp_path


TWO = ["backend.actors=2", f"backend.timeout={DEADLINE}"]
OWN = [*SMALL, "gradient=sign", "topology.graph=wheel", "dtype=float64", "--plugin", "sign.py", "--plugin", "wheel.py"]


@pytest.mark.slow
@pytest.mark.usefixtures("own_files")
def test_processes_know_the_plug_ins_by_their_bytes(dsgd_command):
    for backend in ("local", "processes"):
        words = TWO if backend == "processes" else []
        assert dsgd_command("run", *OWN, f"backend={backend}", *words, "--out", backend)[0] == 0
    here, there = read_history("local"), read_history("processes")
    for row, other in zip(here, there, strict=True):
        assert row == near(other, rel=1e-10)


@pytest.mark.slow
def test_a_plug_in_that_cannot_be_run_there_is_said_in_a_sentence(dsgd_command, tmp_path):
    assert multiprocessing.parent_process() is None
    (tmp_path / "here.py").write_text(ONLY_HERE)
    words = ["backend=processes", *TWO, "--plugin", "here.py", "--out", "a"]
    status, _, err = dsgd_command("run", *SMALL, *words)
    said = [line for line in err.splitlines() if line.startswith("failed: ")]
    assert (status, len(said)) == (1, 1)
    assert said[0].startswith("failed: worker 0 failed: InputError: here.py cannot be loaded: OSError: not here")
    assert "line 2" in said[0]


@pytest.mark.slow
def test_the_workers_of_a_study_know_the_parts_in_its_file(own_files, tmp_path, monkeypatch, dsgd_command):
    with monkeypatch.context() as patch:
        patch.setattr(runs, "train_group", lambda *_: pytest.fail("--workers 2 was not obeyed"))
        words = ["--workers", "2", "--device", "cpu", "--out", str(tmp_path / "out"), "--json"]
        summary = json.loads(dsgd_command("study", str(own_files / "study.py"), *words)[1])
    assert (summary["runs"], summary["trained"]) == (2, 2)
    (own_files / "scales.py").write_text("SCALE = 0.02\n")
    for expected in (2, 0):
        again = conduct(find_study(str(own_files / "study.py")), out=tmp_path / "out", backend=LocalBackend("cpu"))
        assert again["trained"] == expected
