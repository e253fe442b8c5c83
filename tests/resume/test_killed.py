"""A run that is killed, terminated or short of memory goes on to the same bytes, and leaves no process behind."""

import itertools
import json
import os
import random
import re
import resource
import shlex
import shutil
import signal
import sys
from functools import partial
from pathlib import Path

import pytest

from dsgd import cli
from dsgd.backends import processes, supervisor
from dsgd.recording.checkpoints import generations
from dsgd.recording.recorded import Recorder
from dsgd.storage.run_folder import read_history, read_summary
from tests.helpers.doomed import gated
from tests.helpers.forks import Command, ended
from tests.helpers.interrupted import LONG, assert_same_run, at_step
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE, alive, until
from tests.test_security import tree

pytestmark = [pytest.mark.slow, pytest.mark.events]


def test_a_killed_run_goes_on(tmp_path, whole):
    folder = tmp_path / "run"
    with Command("run", *LONG, "--out", folder, hold=at_step(72)) as command:
        command.held()
        command.signal(signal.SIGKILL)
        assert command.status() == -signal.SIGKILL
    assert cli.main(["resume", str(folder), "--strict"]) == 0
    assert read_summary(folder)["resumed_at"] == 60
    assert_same_run(folder, whole)


def die_at_file_operation(number):
    """Kill this process as it is about to open, make, rename or remove a file, the `number`-th time after a step."""
    stepped, done, begun = Recorder.stepped, itertools.count(1), []

    def listen(event, _):
        if begun and event in ("open", "os.mkdir", "os.rename", "os.remove", "os.rmdir") and next(done) == number:
            os.kill(os.getpid(), signal.SIGKILL)

    Recorder.stepped = lambda self, step: (begun.append(step), stepped(self, step))
    sys.addaudithook(listen)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, 8))])
def test_killed_at_any_moment_again_and_again_it_goes_on(tmp_path, whole, seed):
    chance, folder = random.Random(seed), tmp_path / "run"
    words = ("run", *LONG, "checkpoint_every=2", "--out", str(folder))
    for _ in range(3):
        status, _, err = ended(*words, prepare=partial(die_at_file_operation, chance.randint(1, 120)))
        assert status == -signal.SIGKILL, err
        words = ("resume", str(folder), "--strict")
    assert cli.main([*words, "checkpoint_every=15"]) == 0
    assert_same_run(folder, whole)


def test_two_processes_in_one_folder(tmp_path, dsgd_command):
    folder = tmp_path / "run"
    with Command("run", *LONG, "--out", folder, hold=at_step(1)) as first:
        first.held()
        for words in (["run", *LONG, "--out", str(folder)], ["resume", str(folder)]):
            status, _, err = dsgd_command(*words)
            assert status == 2
            assert f"in use by process {first.pid}:" in err
        first.signal(signal.SIGTERM)
        first.until(lambda: "saves a checkpoint" in first.err)
        first.release()
        assert first.status() == 143


@pytest.mark.usefixtures("undrawn")
def test_a_terminated_study_continues_by_the_command_that_it_says(tmp_path, dsgd_command):
    words = ["study", "momentum_and_adam", "--preset", "smoke", "--out", str(tmp_path / "out")]
    with Command(*words, hold=("dsgd.sweeps.trainer:Remaining.took", None)) as first:
        first.held()
        status, _, err = dsgd_command(*words)
        assert (status, f"in use by process {first.pid}:" in err) == (2, True)
        first.signal(signal.SIGTERM)
        first.release()
        assert first.status() == 143, first.err
        said = first.err.splitlines()[-1].partition(": dsgd ")[2]
    status, out, err = dsgd_command(*shlex.split(said), "--json")
    assert (status, json.loads(out)["preset"]) == (0, "smoke"), err


def limit_memory(when):
    """Leave this process 300 MB more; at "run time" the check before the run does not see that."""

    if when == "run time":
        os.environ["DSGD_MEMORY"] = "off"
    limit = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize() + 300_000_000
    resource.setrlimit(resource.RLIMIT_AS, (limit, limit))


@pytest.mark.parametrize(
    ("when", "status", "expected"),
    [
        (
            "start",
            2,
            r"^memory: got [\d.]+ MB; expected about [\d.]+ [MG]B",
        ),
        ("run time", 1, r"failed: likely out of memory \(.*\); use a smaller topology.n, model or batch_size\n$"),
    ],
)
def test_too_little_memory_is_said_in_a_sentence(tmp_path, when, status, expected):
    arguments = ["run", "task=digits", "topology.n=64", "model.widths=[20000]", "batch_size=2", "backend.device=cpu"]
    found, _, err = ended(*arguments, "--out", tmp_path / "run", prepare=partial(limit_memory, when))
    assert found == status, err
    assert re.search(expected, err)
    assert "Traceback" not in err
    assert (tmp_path / "run").exists() == (when == "run time")
    if when == "run time":
        assert read_summary(tmp_path / "run")["status"] == "failed"


CALM = [*LONG, "optimizer=sgd", "learning_rate.lr=0.01", "dtype=float64", "twins=[]"]
TWO = ["backend=processes", "backend.actors=2", f"backend.timeout={DEADLINE}"]


@pytest.fixture(scope="module")
def whole_in_two(tmp_path_factory):
    """The calm run in two processes, uninterrupted."""
    folder = tmp_path_factory.mktemp("two") / "whole"
    assert cli.main(["run", *CALM, *TWO, "--out", str(folder)]) == 0
    return folder


def hold_workers(folder):
    """Let the workers of this process's run wait after step 35, until they are asked to stop."""
    supervise, pass_on_stop = processes.supervise, supervisor.Attempt._pass_on_stop

    def pass_on_and_open(attempt):
        pass_on_stop(attempt)
        if attempt._stop_asked:
            attempt.run.learning_rate.open(35)

    supervisor.Attempt._pass_on_stop = pass_on_and_open
    processes.supervise = lambda fleet, terms, run, *others: supervise(fleet, terms, gated(run, folder, 35), *others)


@pytest.mark.skipif(sys.platform != "linux", reason="a process's children are looked up in /proc")
def test_of_a_killed_owner_no_process_is_left_and_its_run_goes_on_to_the_same_bits(tmp_path, whole_in_two):
    folder = tmp_path / "run"
    with Command("run", *CALM, *TWO, "--out", folder, prepare=partial(hold_workers, tmp_path)) as command:
        command.until(lambda: generations(folder))
        started = tree(command.pid)
        command.signal(signal.SIGKILL)
        assert command.status() == -signal.SIGKILL
    assert len(started) >= 3
    until(lambda: not any(map(alive, started)))
    assert cli.main(["resume", str(folder), "--strict"]) == 0
    assert read_summary(folder)["resumed_at"] >= 15
    assert_same_run(folder, whole_in_two)


def test_a_run_in_several_processes_goes_on_there_to_the_same_bits_and_here_to_the_same_numbers(tmp_path, whole_in_two):
    """Plain SGD with a small step: AdamW would make another order of sums another run."""
    folder = tmp_path / "run"
    with Command("run", *CALM, *TWO, "--out", folder, prepare=partial(hold_workers, tmp_path)) as command:
        command.until(lambda: generations(folder))
        command.signal(signal.SIGTERM)
        assert command.status() == 143, command.err
    shutil.copytree(folder, tmp_path / "here")
    assert cli.main(["resume", str(folder), "--strict"]) == 0
    assert_same_run(folder, whole_in_two)
    assert read_summary(folder)["bytes_crossed"] == read_summary(whole_in_two)["bytes_crossed"] > 0
    assert cli.main(["resume", str(tmp_path / "here"), "--strict", "backend=local"]) == 0
    assert read_history(tmp_path / "here")[-1] == near(read_history(folder)[-1], rel=1e-9)
