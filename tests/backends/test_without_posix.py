"""On an imitated Windows, the backends with workers are refused in one sentence, before a folder is made."""

import os

import pytest

import dsgd
from dsgd.config_parsing import load

pytestmark = pytest.mark.parametrize("name", ["processes", "ray"])


@pytest.fixture(autouse=True)
def windows(monkeypatch):
    monkeypatch.delattr(os, "setsid")


@pytest.mark.parametrize(
    "words",
    [["run", "task=digits"], ["run", "task=digits", "seed=0,1"], ["study", "consensus_distance", "--preset", "smoke"]],
    ids=["run", "sweep", "study"],
)
def test_a_command_names_wsl2(dsgd_command, tmp_path, name, words):
    status, _, err = dsgd_command(*words, f"backend={name}", "--out", str(tmp_path / "out"))
    assert status == 2
    assert f"backend={name} needs Linux or macOS; on Windows, run dsgd inside WSL2" in err.splitlines()[-1]
    assert not (tmp_path / "out").exists()


def test_a_program_is_refused_and_still_reads_the_configuration(small, tmp_path, name):
    backend = load(None, ["task=digits", f"backend={name}"]).backend
    with pytest.raises(ValueError, match="WSL2"):
        dsgd.train(small(), backend=backend, out=tmp_path / "out")
    with pytest.raises(ValueError, match="WSL2"):
        dsgd.sweep([small()], tmp_path / "out", backend=backend)
    assert not (tmp_path / "out").exists()
