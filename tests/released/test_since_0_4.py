"""What releases hold from 0.4.0 on: final states, indexed sweeps, tunings, and shared storage."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import dsgd
from dsgd.storage import read_ensemble, read_history
from tests.released.test_since_0_3 import check_resumed, check_row, events_of_runs, read_json, read_lines

HERE = Path(__file__).parent
RELEASES = sorted(path.parents[1] for path in HERE.glob("*/folders/final_state"))

TUNE = "tune task=digits n=2 batch_size=4 model.widths=[2] steps=4 dtype=float64 lr=0.1,0.2 seed=0 --widen 0"


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def copy(release, tmp_path, dsgd_command):
    """Copy one of a release's folders into the working directory, with the files beside it."""

    def copied(name):
        for file in filter(Path.is_file, (release / "folders").iterdir()):
            shutil.copy(file, tmp_path)
        return shutil.copytree(release / "folders" / name, tmp_path / name)

    return copied


def succeed(dsgd_command, words):
    status, out, err = dsgd_command(*words.split())
    assert status == 0, err
    return out


def resumed_at(run):
    return [row["step"] for row in read_lines(run / "events.jsonl") if row["event"] == "resumed"]


def check_final_rows(sweep):
    results = dsgd.load_runs(sweep)
    then = read_json(Path("grown_sweep.json"))
    assert sorted(str(key["seed"]) for key in results) == sorted(then)
    for key, rows in results.items():
        check_row(rows[-1], then[str(key["seed"])])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["baseline", "overlapped", "compressed_diloco", "patience", "private"])
def test_a_new_kind_of_checkpoint_resumes_to_the_same_parameters(copy, dsgd_command, kind):
    if kind == "private":
        pytest.importorskip("opacus")
    run = copy(f"interrupted_{kind}")
    succeed(dsgd_command, f"resume {run.name}")
    check_resumed(run)


@pytest.mark.slow
def test_a_run_of_plain_pytorch_files_resumes(copy, dsgd_command, own_parts):
    run = copy("interrupted_plain_files")
    succeed(dsgd_command, f"resume {run.name} --model net.py:Net --data data.py:load")
    check_resumed(run)


@pytest.mark.slow
def test_a_finished_run_gets_more_steps_from_its_final_state(copy, dsgd_command):
    run = copy("final_state")
    succeed(dsgd_command, "resume final_state steps=21")
    assert resumed_at(run) == [12]
    check_row(read_history(run)[-1], read_lines(Path("longer.jsonl"))[-1])
    torch.testing.assert_close(dict(read_ensemble(run)), load_file("longer.safetensors"), rtol=1e-4, atol=1e-6)


@pytest.mark.slow
def test_an_extended_sweep_resumes_and_replaces_its_shorter_runs(copy, dsgd_command):
    sweep = copy("grown_sweep")
    succeed(dsgd_command, "resume grown_sweep")
    assert sorted(map(resumed_at, sweep.glob("runs/*"))) == [[], [], [7, 12], [7, 12]]
    with pytest.warns(UserWarning, match="replaced"):
        check_final_rows(sweep)
    assert len(dsgd.load_runs(sweep, replaced=True)) == 4


@pytest.mark.slow
def test_a_sweep_resumes_from_its_shared_storage(copy, dsgd_command):
    copy("storage")
    succeed(dsgd_command, "resume elsewhere --storage storage")
    assert [*map(resumed_at, Path("elsewhere").glob("runs/*"))] == [[12], [12]]
    check_final_rows("elsewhere")


def test_the_runs_of_several_calls_are_loaded(copy):
    results = dsgd.load_runs(copy("rates"), replaced=True)
    assert sorted((key["lr"], key["seed"]) for key in results) == [(0.1, 0), (0.1, 1), (0.5, 0), (0.5, 1)]


@pytest.mark.slow
def test_a_tuning_is_shown_and_reuses_its_runs(copy, dsgd_command):
    tuning = copy("tuned") / "tuning"
    then = events_of_runs(tuning)
    for words in ("show tuned", "runs tuned", f"{TUNE} --out tuned"):
        succeed(dsgd_command, words)
    assert len(then) == 2
    assert events_of_runs(tuning) == then


@pytest.mark.slow
def test_an_interrupted_equivalence_resumes(copy, dsgd_command):
    folder = copy("interrupted_equivalence")
    succeed(dsgd_command, f"resume {folder.name}")
    assert [*map(resumed_at, folder.glob("runs/*"))] == [[3]]
    assert len(read_json(folder / "equivalence.json")["arms"]) == 1
