"""A folder for one process at a time, however that one ends."""

import os
import subprocess
import sys
import threading
from contextlib import suppress

import pytest

from dsgd.storage.locks import LOCK, Busy, locked, refuse_busy
from tests.helpers.waiting import DEADLINE

HOLDER = """
import pathlib, sys
from dsgd.storage.locks import locked
with locked(pathlib.Path(sys.argv[1])):
    print("held", flush=True)
    sys.stdin.read()
"""


@pytest.mark.slow
@pytest.mark.events
def test_a_second_holder_is_refused_by_name_and_a_dead_one_s_lock_taken_over(tmp_path):
    folder = tmp_path / "run"
    command = [sys.executable, "-c", HOLDER, str(folder)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        said = rf"run is in use by process {holder.pid}: wait until it ends, or stop it"
        with pytest.raises(Busy, match=said), locked(folder):
            pass
        with pytest.raises(Busy, match=said):
            refuse_busy(folder)
        holder.kill()
        holder.wait()
    assert (folder / LOCK).read_text() == f"{holder.pid}\n"
    refuse_busy(folder)
    with locked(folder):
        assert (folder / LOCK).read_text() == f"{os.getpid()}\n"
    assert list(folder.iterdir()) == []  # it was there before


def test_what_was_made_for_the_lock_alone_is_removed(tmp_path):
    with locked(tmp_path / "a" / "b"):
        pass
    assert list(tmp_path.iterdir()) == []
    with locked(tmp_path / "a" / "b"):
        (tmp_path / "a" / "mine").touch()
    assert [path.name for path in (tmp_path / "a").iterdir()] == ["mine"]


def test_a_lock_that_its_holder_removed_is_not_one(tmp_path, monkeypatch):
    """Whoever waits at a file that is no longer the lock looks again."""
    from dsgd.storage import locks

    opened = []
    lock = locks._lock

    def late(number, how, folder, patience):
        if not opened:
            (folder / LOCK).unlink()
        opened.append(number)
        return lock(number, how, folder, patience)

    monkeypatch.setattr(locks, "_lock", late)
    with locked(tmp_path):
        assert len(opened) == 2
        assert (tmp_path / LOCK).is_file()


def test_a_link_is_not_followed(tmp_path):
    (tmp_path / LOCK).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(OSError, match="symbolic link"), locked(tmp_path):
        pass
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.slow
@pytest.mark.events
def test_a_folder_that_others_look_at_can_be_taken(tmp_path, monkeypatch):
    monkeypatch.setattr("dsgd.storage.locks.LONGEST_LOOK", DEADLINE)
    ended = threading.Event()

    def looking():
        while not ended.is_set():
            with suppress(Busy):
                refuse_busy(tmp_path)

    with locked(tmp_path):  # so that there is a file to look at
        lookers = [threading.Thread(target=looking) for _ in range(2)]
    for looker in lookers:
        looker.start()
    try:
        for _ in range(50):
            with locked(tmp_path):
                pass
    finally:
        ended.set()
