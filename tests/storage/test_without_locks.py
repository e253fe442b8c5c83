"""Folders on an imitated file system without flock."""

import errno
import json
import os
import stat
import time
from pathlib import Path

import pytest

from dsgd.storage import locks
from dsgd.storage.files import write_atomically
from dsgd.storage.locks import FRESH_FOR, LOCK, Busy, can_lock, locked, refuse_busy
from tests.helpers.commands import SMALL
from tests.helpers.systems import without_flock
from tests.helpers.waiting import until

pytestmark = pytest.mark.filterwarnings("ignore:.*has no locks")


def age(path, seconds):
    os.utime(path, (time.time() - seconds,) * 2)


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_a_folder_is_taken_with_one_warning_and_still_keeps_others_out(number, tmp_path, monkeypatch):
    assert can_lock(tmp_path / "not" / "yet")
    without_flock(monkeypatch, number)
    monkeypatch.setattr(locks, "FRESH_FOR", 10**6)
    assert not can_lock(tmp_path / "not" / "yet")
    with (
        pytest.warns(UserWarning, match="has no locks") as warned,
        locked(tmp_path),
        pytest.raises(Busy, match=f"process {os.getpid()}: wait until it ends; if it was killed"),
        locked(tmp_path),
    ):
        pass
    assert len(warned) == 1
    refuse_busy(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_another_error_of_flock_is_not_passed_over(tmp_path, monkeypatch):
    without_flock(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match="Input/output error"), locked(tmp_path):
        pass


@pytest.mark.events
def test_a_long_run_keeps_its_folder(tmp_path, monkeypatch):
    without_flock(monkeypatch)
    monkeypatch.setattr(locks, "TOUCH_EVERY", 0.001)
    with locked(tmp_path):
        age(tmp_path / LOCK, 10**6)
        until(lambda: time.time() - (tmp_path / LOCK).stat().st_mtime < FRESH_FOR)


@pytest.mark.slow
def test_a_run_trains_is_seen_running_and_resumes_after_a_kill(dsgd_command, monkeypatch):
    def status():
        return json.loads(dsgd_command("show", "runs/a", "--json")[1])["status"]

    without_flock(monkeypatch)
    monkeypatch.setattr(locks, "FRESH_FOR", 10**6)
    assert dsgd_command("run", *SMALL, "checkpoint_every=2", "--out", "runs/a")[0] == 0
    # As a process on another machine has the folder, and leaves it when it is killed.
    Path("runs/a/summary.json").unlink()
    Path("runs/a", LOCK).write_text("4711\n")
    assert status() == "running"
    refused, _, err = dsgd_command("resume", "runs/a")
    assert (refused, "is in use by process 4711" in err) == (2, True)
    age(Path("runs/a", LOCK), 10**6 + 1)
    assert status() == "unfinished"
    assert dsgd_command("resume", "runs/a")[0] == 0
    assert status() == "ok"


def test_a_file_is_written_where_a_folder_cannot_be_flushed(tmp_path, monkeypatch):
    def fsync(file):
        if stat.S_ISDIR(os.fstat(file).st_mode):
            raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "fsync", fsync)
    write_atomically(tmp_path / "a", "text")
    assert (tmp_path / "a").read_text() == "text"
