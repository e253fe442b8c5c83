"""A run whose disk is full stops, fails or goes on as it was asked to, and says how it ended."""

import json
import re
from pathlib import Path

import pytest

from dsgd.recording.checkpoints import generations, step_of
from dsgd.storage.run_folder import RunFolder, read_summary
from tests.helpers.disks import files_up_to
from tests.helpers.interrupted import SMALL, assert_same_run


@pytest.mark.slow
def test_a_run_whose_disk_is_full_stops_where_that_is_asked(dsgd_command, monkeypatch, small_whole):
    def full(*_):
        raise OSError(28, "No space left on device")

    from dsgd.recording import checkpoints

    with monkeypatch.context() as patched:
        patched.setattr(checkpoints, "sealing", full)
        status, out, err = dsgd_command("run", *SMALL, "on_full_disk=stop", "--out", "here", "--json")
        assert dsgd_command("run", *SMALL, "--out", "goes on")[0] == 0
    assert (status, json.loads(out)["status"], json.loads(out)["steps"]) == (1, "failed", 9)
    sentence = r"here/checkpoints/ckpt-000008 of \d+ bytes could not be written \(No space left on device\)"
    assert re.search(rf"^warning: checkpoint {sentence}; there is none before it, and the run stops$", err, re.M)
    assert re.search(rf"^failed: {sentence}; free some space, then dsgd resume here$", err.splitlines()[-1])
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(Path("here"), small_whole)
    assert_same_run(Path("goes on"), small_whole)


LIMIT = "could not be written (File too large); raise the limit on file sizes (ulimit -f), then dsgd resume here"
LARGE = [*SMALL, "twins=[]", "model.widths=[64]", "snapshot_every=0", "measure_every=20"]


@pytest.mark.slow
def test_a_run_whose_result_finds_no_room_says_so_early_and_resumes(dsgd_command):
    size = 4 * 4 * (64 * 64 + 64 + 64 * 10 + 10)
    assert dsgd_command("run", *LARGE, "--out", "whole")[0] == 0
    with files_up_to(size - 1):
        status, out, err = dsgd_command("run", *LARGE, "--out", "here", "--json")
    assert (status, json.loads(out)["status"], json.loads(out)["steps"]) == (1, "failed", 40)
    first = next(line for line in err.splitlines() if "warning: " in line)
    assert f"and the run goes on; its result of {size} bytes will not fit either: raise the limit" in first
    assert err.splitlines()[-1] == f"failed: here/ensemble.safetensors of {size} bytes {LIMIT}"
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(Path("here"), Path("whole"))


@pytest.mark.slow
def test_a_run_whose_measurements_find_no_room_resumes(dsgd_command):
    often = [*SMALL, "twins=[]", "snapshot_every=0", "measure_every=1"]
    assert dsgd_command("run", *often, "--out", "whole")[0] == 0
    with files_up_to(Path("whole/metrics.jsonl").stat().st_size // 2):
        status, _, err = dsgd_command("run", *often, "--out", "here")
    assert status == 1
    assert re.search(rf"^failed: here/metrics\.jsonl of \d+ bytes {re.escape(LIMIT)}$", err.splitlines()[-1])
    assert Path("here/metrics.jsonl").read_text().endswith("}\n")
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(Path("here"), Path("whole"))


@pytest.mark.slow
def test_the_oldest_checkpoints_make_way_for_the_next_one_and_for_the_result(dsgd_command, monkeypatch):
    """On a disk with room for two checkpoints, or for one and the result."""
    from dsgd.recording import checkpoints
    from dsgd.storage import run_folder

    def fitting(write, most):
        def written(*given):
            if len(generations(Path("here"))) > most:
                raise OSError(28, "No space left on device")
            return write(*given)

        return written

    monkeypatch.setattr(checkpoints, "save_tensors", fitting(checkpoints.save_tensors, 1))
    monkeypatch.setattr(run_folder, "write_leaves", fitting(run_folder.write_leaves, 1))
    monkeypatch.setattr("dsgd.recording.checkpointing.write_leaves", run_folder.write_leaves)
    status, _, err = dsgd_command("run", *SMALL, "snapshot_every=0", "--out", "here")
    assert (status, "could not be written" in err) == (0, False)
    assert [step_of(path) for path in generations(Path("here"))] == [32]


@pytest.mark.slow
def test_a_run_whose_result_finds_no_room_keeps_the_checkpoint_to_go_on_from(dsgd_command, monkeypatch, small_whole):
    def full(*_):
        raise OSError(28, "No space left on device")

    from dsgd.storage import run_folder

    with monkeypatch.context() as patched:
        patched.setattr(run_folder, "write_leaves", full)
        patched.setattr("dsgd.recording.checkpointing.write_leaves", run_folder.write_leaves)
        status, out, err = dsgd_command("run", *SMALL, "snapshot_every=0", "--out", "here", "--json")
    assert (status, json.loads(out)["status"], json.loads(out)["steps"]) == (1, "failed", 40)
    assert "No space left on device" in err.splitlines()[-1]
    assert [step_of(path) for path in generations(Path("here"))] == [32]
    assert dsgd_command("resume", "here")[0] == 0
    for name in ("ensemble.safetensors", "metrics.jsonl"):
        assert Path("here", name).read_bytes() == (small_whole / name).read_bytes()


def test_a_run_ended_on_a_full_disk_still_says_how_it_ended(dsgd_command, signalled, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    signalled(13)
    with monkeypatch.context() as patched:
        patched.setattr(RunFolder, "_close", full)
        status, out, err = dsgd_command("run", *SMALL, "--out", "here", "--json")
    assert (status, json.loads(out)["status"], json.loads(out)["steps"]) == (143, "interrupted", 13)
    assert err.splitlines()[-2:] == [
        "warning: here/summary.json could not be written (No space left on device)",
        "interrupted after 13 steps; to continue: dsgd resume here",
    ]
    with pytest.raises(FileNotFoundError):
        read_summary("here")


@pytest.mark.slow
def test_a_lost_preprocessing_is_named_and_restored(dsgd_command, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    Path("rows.csv").write_text("x,y\n" + "".join(f"{row},{'ab'[row % 2]}\n" for row in range(20)))
    words = ["run", "task=table", "task.file=rows.csv", "task.y=y", "model=linear", "n=2", "batch_size=2", "steps=2"]
    with monkeypatch.context() as patched:
        patched.setattr("dsgd.training.results.preprocessing_file.write_atomically", full)
        assert "lacks nodes.npz and preprocessing.json" in dsgd_command(*words, "--out", "here")[2]
    assert dsgd_command("resume", "here")[0] == 0
    Path("rows.csv").unlink()
    assert json.loads(Path("here/preprocessing.json").read_text())["data_sha256"] == read_summary("here")["data_sha256"]
