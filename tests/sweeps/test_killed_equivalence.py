"""`dsgd equivalence` loses at most one checkpoint interval to SIGKILL, and ends with the same numbers."""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from dsgd.storage.run_folder import read_events
from dsgd.training.simulation import Simulation
from tests.helpers.forks import Command, ended
from tests.helpers.hosts import PATIENT
from tests.helpers.ray_starts import retry_start
from tests.helpers.sweeps import WORDS, assert_same_bits, current, resumed_at
from tests.helpers.waiting import DEADLINE

# The process that takes step 15 first writes its PID, and waits until it may go on.
PLUGIN = """
import os, time
from pathlib import Path
from dsgd.training.simulation import Simulation

advance = Simulation.advance

def held(self, world, spend=False):
    folder = Path({folder!r})
    while world.step == 15 and not (folder / "go").exists():
        (folder / f"pid-{{os.getpid()}}").touch()
        time.sleep(0.05)
    return advance(self, world, spend)

Simulation.advance = held
"""
RAY = ["backend=ray", f"backend.timeout={DEADLINE}", f"backend.wait={DEADLINE}"]
CASES = [
    pytest.param([], id="the driver", marks=pytest.mark.slow),
    pytest.param([*RAY, "backend.actors=2"], id="an actor", marks=[pytest.mark.cluster, pytest.mark.thorough]),
    pytest.param(RAY, id="a task", marks=pytest.mark.cluster),
]


def remove_killed_run():
    shutil.rmtree("cut", ignore_errors=True)
    for file in [Path("go"), *Path().glob("pid-*")]:
        file.unlink(missing_ok=True)


@pytest.mark.parametrize("where", CASES)
@pytest.mark.usefixtures("own_parts", "undrawn")
def test_at_most_one_interval_is_repeated(where, tmp_path, dsgd_command, monkeypatch):
    monkeypatch.setattr(Simulation, "advance", Simulation.advance)  # undoes the plug-in's patch after the test
    Path("held.py").write_text(PLUGIN.format(folder=str(tmp_path)))
    options = ["--plugin", "held.py", "--json"]
    brief = ["--seeds=2", "--points=2", "--examples=16", "--lr-factors=none"]
    words = ["equivalence", *WORDS, "n=4", "steps=20", "checkpoint_every=6", *brief, *options]

    def train_killed():
        with Command(*words, *where, "--out", "cut", env=os.environ | PATIENT) as command:
            command.until(lambda: any(tmp_path.glob("pid-*")))
            command.until(lambda: any(tmp_path.glob("cut/runs/*/checkpoints/ckpt-000012")))
            os.kill(int(max(tmp_path.glob("pid-*")).name.removeprefix("pid-")), signal.SIGKILL)
            Path("go").touch()
            assert command.status() == (0 if where else -signal.SIGKILL), command.err
            return command.out if where else dsgd_command("resume", "cut", *options)[1]

    def train_whole():
        if where in ([], RAY):  # a task adds as the driver does, so no second cluster is needed
            status, out, err = dsgd_command(*words, "--out", "whole")
        else:  # a failed start in this process would leave Ray's programs running
            status, out, err = ended(*words, *where, "--out", "whole", env=os.environ | PATIENT)
        assert (status, "Traceback" in err) == (0, False), err
        return out

    out = retry_start(train_killed, remove_killed_run)
    restarts = (one for run in current("cut") for one in read_events(run.path) if "restarts_left" in one)
    assert [*(one["step"] for one in restarts), *(step for steps in resumed_at("cut") for step in steps)] == [12]
    whole = retry_start(train_whole, lambda: shutil.rmtree("whole", ignore_errors=True))
    assert json.loads(out.replace('"cut', '"whole')) == json.loads(whole)
    assert_same_bits("cut", "whole")
