"""The rows of a stack are written together: soon enough for readers, and before every checkpoint and ending."""

import errno
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

import dsgd
from dsgd.recording.checkpoints import generations, step_of
from dsgd.storage import run_folder
from dsgd.storage.run_folder import RunFolder, WaitingRows, read_history
from dsgd.sweeps import StudyError
from tests.helpers.sweeps import assert_same_bits, current, resumed_at

STEPS = 10


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The clock of the waiting rows, which stands still unless a test moves it."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(run_folder, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def sweep(out, at_step=lambda step: None, **settings):
    settings = {"task": "least_squares", "n": 4, "steps": STEPS, "measure_every": 1, "seed": range(3)} | settings
    return dsgd.sweep(out=out, observers=[SimpleNamespace(stepped=at_step)], **settings)


def logged(folder):
    return [[row["step"] for row in run.contents.rows] for run in current(folder)]


def test_a_reader_sees_all_rows_after_half_a_second(clock):
    seen = {}

    def look(step):
        seen.setdefault(step, logged("out"))
        if step == 5:
            clock.now = 0.5

    sweep("out", look)
    assert max(map(len, seen[5])) <= 1
    assert seen[6] == [[*range(5)]] * 3
    assert logged("out") == [[*range(STEPS + 1)]] * 3


def test_the_last_row_of_a_run_that_stops_early_does_not_wait_for_its_stack(clock):
    seen = []

    def look(step):
        seen.append(logged("out"))
        clock.now = step // 5

    def observers(key):
        return [SimpleNamespace(stepped=look, stop_training=lambda row: key["seed"] == 1 and row["step"] == 2)]

    dsgd.sweep(task="least_squares", n=4, steps=STEPS, measure_every=1, seed=range(2), out="out", observers=observers)
    assert seen[-1][1] == [0, 1, 2]


def test_a_run_alone_writes_each_row_at_once():
    seen = []
    sweep("out", lambda step: seen.append(len(logged("out")[0])), seed=0)
    assert seen == [*range(1, STEPS + 1)]


@pytest.mark.parametrize(("error", "raised"), [(KeyboardInterrupt, KeyboardInterrupt), (RuntimeError, StudyError)])
def test_an_interruption_or_an_error_loses_no_row(error, raised):
    def fail(step):
        if step == 7:
            raise error

    with pytest.raises(raised):
        sweep("out", fail)
    assert logged("out") == [[*range(7)]] * 3


def test_a_kill_loses_no_row_behind_a_checkpoint():
    def copy_as_a_kill_leaves_it(step):
        if step == 7 and not Path("killed").exists():
            shutil.copytree("whole", "killed")

    sweep("whole", copy_as_a_kill_leaves_it, checkpoint_every=4)
    assert [[*map(step_of, generations(run.path))] for run in current("killed")] == [[4]] * 3
    assert logged("killed") == [[*range(5)]] * 3
    sweep("killed", checkpoint_every=4)
    assert resumed_at("killed") == [[4]] * 3
    assert_same_bits("killed", "whole")


def test_rows_that_a_full_disk_has_refused_are_written_later(monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    folder = RunFolder(RunFolder.create("run", {}, device="cpu").path, WaitingRows(1.0))
    for step in range(3):
        folder.measured({"step": step})
    with monkeypatch.context() as patch:
        patch.setattr(run_folder, "append_line", full)
        with pytest.raises(OSError, match="No space"):
            folder.flush()
    folder.flush()
    assert [row["step"] for row in read_history("run")] == [0, 1, 2]


def test_stacked_runs_have_the_nodes_of_their_own_shards():
    task = {"name": "synthetic", "train_size": 40, "dimension": 3, "partition": "shards"}
    settings = {"task": task | {"labels": "classes"}, "n": 4, "batch_size": 2, "steps": 1, "metrics": ["consensus"]}
    dsgd.sweep(**settings, lr=[0.1, 0.2], seed=range(2), out="out")
    for seed in range(2):
        dsgd.train(**settings, seed=seed, out=f"alone-{seed}")
    alone = [Path(f"alone-{seed}/nodes.npz").read_bytes() for seed in range(2)]
    assert alone[0] != alone[1]
    for run in current("out"):
        assert (run.path / "nodes.npz").read_bytes() == alone[run.entry.key["seed"]]
