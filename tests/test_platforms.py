"""dsgd on an imitated Windows and an imitated Mac."""

import errno
import io
import os
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from dsgd.backends import LocalBackend
from dsgd.cli import entry
from dsgd.platforms import needs_posix
from dsgd.storage import files, inputs
from dsgd.storage.locks import LOCK, Busy, locked, refuse_busy
from dsgd.study.runner import FOLDERS
from tests.helpers.commands import SMALL
from tests.helpers.forks import ended
from tests.helpers.systems import imitate_mac, imitate_windows
from tests.helpers.waiting import DEADLINE, Clock

ROOT = Path(__file__).parents[1]


@pytest.fixture
def windows(monkeypatch, tmp_path):  # pytest needs what is hidden to make its first folder
    imitate_windows(monkeypatch)


@pytest.mark.parametrize(
    "words",
    [
        pytest.param("windows", marks=pytest.mark.slow),
        pytest.param("windows long", marks=pytest.mark.thorough),
        pytest.param("mac long", marks=pytest.mark.thorough),
    ],
)
def test_the_command_and_the_library_work_on_an_imitated_laptop(words, tmp_path):
    """A new interpreter, since imports count too. A text file without an encoding would be cp1252 on Windows."""
    command = [sys.executable, "-X", "warn_default_encoding", "-m", "tests.helpers.laptop", *words.split()]
    env = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=3 * DEADLINE)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_an_imitated_mac_trains_a_sweep(tmp_path):
    status, _, err = ended("run", *SMALL, "seed=0,1", cwd=tmp_path, prepare=imitate_mac)
    assert status == 0, err


def test_python_m_dsgd_runs_the_command(monkeypatch):
    monkeypatch.setattr("dsgd.cli.script", lambda: sys.exit("the command"))
    with pytest.raises(SystemExit, match="the command"):
        runpy.run_module("dsgd", run_name="__main__")


def test_what_needs_posix_names_wsl2_on_imitated_windows_alone(monkeypatch):
    needs_posix("backend=processes")
    imitate_windows(monkeypatch)
    with pytest.raises(ValueError, match=r"^backend=processes needs Linux or macOS; .* WSL2"):
        needs_posix("backend=processes")


@pytest.mark.parametrize("device", ["mps", "mps:0"])
def test_apple_s_gpu_is_refused_with_the_reason(device):
    with pytest.raises(ValueError, match=rf"^device: got '{device}'; expected auto or cpu on a Mac: .*float64"):
        LocalBackend(device)


def test_a_folder_is_locked_on_imitated_windows(windows, tmp_path):
    with locked(tmp_path), pytest.raises(Busy, match=f"in use by process {os.getpid()}:"):
        refuse_busy(tmp_path)
    assert list(tmp_path.iterdir()) == []
    (tmp_path / LOCK).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(OSError, match="symbolic link"), locked(tmp_path):
        pass
    assert not (tmp_path / "elsewhere").exists()


def test_a_file_is_replaced_when_its_reader_lets_go_on_imitated_windows(windows, tmp_path, monkeypatch):
    clock, replace, path = Clock(), Path.replace, tmp_path / "summary.json"

    def refused_for_a_second(source, target):
        if clock.now < 1:
            raise PermissionError(errno.EACCES, "Access is denied")
        replace(source, target)

    monkeypatch.setattr(files, "time", clock)
    monkeypatch.setattr(Path, "replace", refused_for_a_second)
    files.write_atomically(path, "new\n")
    clock.now = -100.0
    with pytest.raises(PermissionError):
        files.write_atomically(path, "newer\n")
    assert path.read_bytes() == b"new\n"


def test_the_room_on_imitated_windows_is_the_free_space(windows, tmp_path):
    assert files.room(tmp_path) > 0


@pytest.mark.parametrize("name", [r"C:\data\net.edgelist", r"..\..\net.edgelist", "C:/100%3A/net.edgelist"])
def test_a_copied_input_stays_in_its_folder_on_imitated_windows(windows, tmp_path, name):
    run, given = tmp_path / "run", tmp_path / "given"
    given.write_text("0 1\n")
    inputs.copy_into(run, {str(given): name})
    for file in inputs.OF_A_RUN:
        (run / file).touch()
    config = inputs.placed(run / "config.yaml", {"graph": name})
    copy = Path(config["graph"])
    assert copy.read_text() == "0 1\n"
    assert not {":", "\\"} & set(str(copy.relative_to(run)))
    assert inputs.given_names(config, [copy]) == {str(copy): name}


@pytest.mark.parametrize("word", [r"graph=C:\Users\me\net.csv", "graph=C:/Users/me/net.csv", "graph=/home/me/net.csv"])
def test_a_study_s_report_names_no_folder_of_the_user(word):
    assert FOLDERS.sub("", word) == "graph=net.csv"


@pytest.mark.parametrize(("imitated", "printed"), [(True, "λ ±".encode()), (False, b"\\u03bb \xb1")])
def test_any_character_can_be_printed_to_a_pipe_with_an_old_code_page(imitated, printed, monkeypatch):
    if imitated:
        imitate_windows(monkeypatch)
    pipe = io.TextIOWrapper(io.BytesIO(), encoding="cp1252")
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    monkeypatch.setattr(sys, "stdout", pipe)
    monkeypatch.setattr(sys, "stderr", None)
    monkeypatch.setattr(entry, "main", lambda: print("λ ±", end="", flush=True))
    with pytest.raises(SystemExit):
        entry.script()
    assert pipe.buffer.getvalue() == printed
