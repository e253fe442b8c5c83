"""Folders in which dsgd 0.3.0 has misread a network's files load and resume, with a warning."""

import json
import runpy
import shutil
import warnings
from pathlib import Path

import pytest

import dsgd
from dsgd.storage import read_history
from tests.helpers.rows import near

pytestmark = pytest.mark.slow

FROZEN = Path(__file__).parent / "0.3.0" / "named_nodes"
PROGRAM, FINALS = runpy.run_path(str(FROZEN / "runs.py")), json.loads((FROZEN / "finals.json").read_text())
SECONDS, WARNING = "simulated_seconds", "was trained by dsgd 0.3, which read"
SYNCHRONOUS, ASYNCHRONOUS, SORTED = "e58ae597634692c37901", "801836c1939f92c37901", "6b5c3549f309dc308909"
CORRECTED = 6 * (0.015 + 2 * 85 * 4 / 12.5e6)  # 15 ms from Seoul, whose two messages have 85 numbers


@pytest.fixture(autouse=True)
def folders(tmp_path, dsgd_command):
    shutil.copytree(FROZEN, tmp_path, dirs_exist_ok=True)


def check_resumed(name):
    assert json.loads(Path(name, "summary.json").read_text())["resumed_at"] == 3
    expected = FINALS[name] | ({SECONDS: CORRECTED} if name == "synchronous" else {})
    assert {key: read_history(Path(name))[-1][key] for key in expected} == near(expected, rel=1e-4, abs=1e-10)
    assert dsgd.clock(name).at(6) == pytest.approx(expected[SECONDS])
    assert dsgd.load(name).model()


@pytest.mark.parametrize("name", ["synchronous", "asynchronous", "budget", "other_names", "thousands"])
def test_the_command_resumes_without_the_original_files(name, dsgd_command):
    for file in Path().glob("*.csv"):
        file.unlink()
    with pytest.warns(UserWarning, match=WARNING):
        status, _, err = dsgd_command("resume", name)
    assert status == 0, err
    check_resumed(name)


@pytest.mark.parametrize("name", ["synchronous", "asynchronous", "budget", "networkx"])
def test_the_program_resumes(name):
    with pytest.warns(UserWarning, match=WARNING):
        dsgd.train(**PROGRAM["RUNS"][name], out=name, resume=True)
    check_resumed(name)
    assert dsgd.load(name, dsgd.Run(**PROGRAM["RUNS"][name])).history == read_history(Path(name))


def test_loading_warns_only_of_wrong_numbers():
    for wrong in (SYNCHRONOUS, ASYNCHRONOUS):
        with pytest.warns(UserWarning, match=WARNING):
            assert dsgd.load(f"sweep/runs/{wrong}").model()
    assert dsgd.clock(f"sweep/runs/{SYNCHRONOUS}").at(6) == pytest.approx(CORRECTED)
    with pytest.warns(UserWarning, match=WARNING):
        dsgd.load_runs("sweep")
    with warnings.catch_warnings(action="error"):
        dsgd.load(f"sweep/runs/{SORTED}")


def test_a_sweep_corrects_seconds_and_trains_only_the_wrong_run_again():
    dsgd.sweep({name: dsgd.Run(**settings) for name, settings in PROGRAM["SWEEP"].items()}, "sweep")
    finals = {path.name: read_history(path)[-1] for path in Path("sweep/runs").iterdir()}
    (new,) = finals.keys() - {SYNCHRONOUS, ASYNCHRONOUS, SORTED}
    assert finals[new][SECONDS] == finals[SORTED][SECONDS] != finals[ASYNCHRONOUS][SECONDS]
    assert finals[SYNCHRONOUS][SECONDS] == pytest.approx(CORRECTED)
