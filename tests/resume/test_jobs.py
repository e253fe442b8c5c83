"""Each kind of job resumes to the uninterrupted result, whoever has begun it and whatever has ended it."""

import errno
import itertools
import json
import os
import shlex
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest

import dsgd
from dsgd import cli
from dsgd.backends import LocalBackend
from dsgd.recording.recorded import Recorder
from dsgd.storage.run_folder import read_events
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.results.job_kinds import KINDS, Kind
from dsgd.sweeps.sweep import train_runs
from dsgd.sweeps.trainer import Execution
from tests.helpers.disks import files_up_to
from tests.helpers.forks import FORKS
from tests.helpers.jobs import CALLS, COMMANDS, STUDY, begin_and_die
from tests.helpers.sweeps import LOSS, TINY, Signals, assert_same_bits
from tests.helpers.waiting import DEADLINE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn", "own_parts"), pytest.mark.filterwarnings("ignore")]

IN_CI = [
    ("sweep", "command", "kill"),
    ("sweep", "python", "disk"),
    ("tuning", "command", "disk"),
    ("tuning", "python", "ctrl-c"),
    ("equivalence", "python", "ctrl-c"),
    ("study", "command", "ctrl-c"),
]
CASES = [
    pytest.param(*case, marks=() if case in IN_CI else pytest.mark.thorough)
    for case in itertools.product(COMMANDS, ("command", "python"), ("ctrl-c", "kill", "disk"))
]


@pytest.mark.parametrize(("kind", "caller", "end"), CASES)
def test_a_job_resumes_to_the_uninterrupted_result(dsgd_command, monkeypatch, kind, caller, end):
    def stepped(self, step):
        if end == "ctrl-c":
            signals.stepped(step)
        elif step == 3:
            raise OSError(errno.ENOSPC, "No space left on device")

    Path("own.py").write_text(STUDY)
    signals = Signals(3, signal.SIGINT)
    with monkeypatch.context() as patch:
        patch.setattr(Recorder, "stepped", stepped)
        if end == "kill":
            process = FORKS.Process(target=begin_and_die, args=(os.getcwd(), kind, caller))
            process.start()
            process.join(DEADLINE)
            assert process.exitcode == -signal.SIGKILL
        elif caller == "command":
            status, out, err = dsgd_command(*COMMANDS[kind], "--out", "cut")
            assert (status, out) == (130 if end == "ctrl-c" else 1, ""), err
            assert "run 0/" in err
            advised = shlex.split(err.splitlines()[-1].rpartition(" dsgd ")[2])
            assert {"cut", *(word for word in COMMANDS[kind] if not word.startswith("--"))} <= {*advised}
            assert f"{'to continue:' if end == 'ctrl-c' else 'then'} dsgd {COMMANDS[kind][0]} " in err.splitlines()[-1]
        else:
            with pytest.raises(KeyboardInterrupt if end == "ctrl-c" else OSError) as raised:
                CALLS[kind]("cut")
            assert "out='cut'" in raised.value.__notes__[-1]
    if (kind, caller) == ("sweep", "command"):
        assert json.loads(Path("cut/sweep.json").read_text())["finished"] is False
    shown = json.loads(dsgd_command("show", "cut", "--json")[1])
    assert (shown["kind"], shown["status"], len(shown["next"])) == (kind, "unfinished", 1)

    status, out, err = dsgd_command("resume", "cut", "--json", *["--study", "own.py"] * (kind == "study"))
    assert status == 0, err
    assert any(
        event["event"] == "resumed" for log in Path("cut").rglob("events.jsonl") for event in read_events(log.parent)
    )
    field = {"sweep": "table", "tuning": "table", "equivalence": "arms", "study": "answer"}[kind]
    resumed = json.loads(out)[field]
    if caller == "command":
        whole = dsgd_command(*COMMANDS[kind], "--out", "whole", "--json")[1]
        assert resumed == json.loads(whole.replace("--out whole", "--out cut"))[field]
    elif (whole := CALLS[kind]("whole")) and kind == "tuning":
        assert [row["best"] for row in resumed] == [whole.rate()]
    assert_same_bits(*(Path(name, KINDS[kind].subfolder) for name in ("cut", "whole")))
    if kind == "equivalence":
        assert Path("cut/report.html").read_text() == Path("whole/report.html").read_text()


@pytest.mark.parametrize("kind", ["sweep", "study"])
def test_a_disk_that_takes_no_record_names_the_command_itself(dsgd_command, kind):
    Path("own.py").write_text(STUDY)
    with files_up_to(50):
        status, _, err = dsgd_command(*COMMANDS[kind], "--out", "cut")
    cause, _, command = err.splitlines()[-1].partition(", then dsgd ")
    assert (status, "could not be written (File too large)" in cause) == (1, True), err
    assert cli.main(shlex.split(command)) == 0


def test_a_resume_reads_no_command_text_and_imports_nothing_that_the_job_names(dsgd_command):
    Path("own.py").write_text(STUDY)
    Path("other.py").write_text("open('ran', 'w')")
    assert dsgd_command(*COMMANDS["study"], "--out", "out")[0] == 0
    Path("out/study.json").write_text(json.dumps({"study": "own", "command": "dsgd study 'damaged"}))
    assert "answer" in json.loads(dsgd_command("resume", "out", "--study", "own.py", "--json", "checkpoint_every=3")[1])
    assert "checkpoint_every=3" not in dsgd_command("show", "out")[1]
    (file,) = Path("out").rglob("job.json")
    record = json.loads(file.read_text().replace("own.py", "other.py"))
    for command in (record["command"], []):
        file.write_text(json.dumps(record | {"command": command}))
        dsgd_command("resume", "out")
        assert not Path("ran").exists()
    file.write_text(json.dumps({"kind": "study", "command": [], "description": {"study": 1}}))
    status, _, err = dsgd_command("resume", "out")
    assert (status, "job.json" in err) == (2, True), err


def test_a_tuning_resumes_on_another_backend_past_a_later_call(dsgd_command):
    for seed in range(2):
        assert dsgd_command(*COMMANDS["tuning"], f"seed={seed}", "--widen=0", "--out", "out")[0] == 0
    shutil.rmtree("out/tuning/runs")
    assert len(json.loads(dsgd_command("show", "out", "--json")[1])["next"]) == 2
    dsgd.tune(lambda lr: dsgd.Run(**TINY, steps=1, lr=lr), lr=[0.01, 0.02], widen=0, out="out")
    (row,) = json.loads(dsgd_command("resume", "out", "backend.device=cpu", "--json")[1])["table"]
    assert "backend.device=cpu seed=2" in row["command"]


@dataclass(frozen=True)
class Halving:
    """Successive halving: the better half of the learning rates trains for twice the steps."""

    kind = "halving"
    rates: list

    def samples(self):
        return []

    def describe(self):
        return {"rates": self.rates}

    @classmethod
    def restore(cls, description):
        return cls(**description)

    def conduct(self, trainer):
        rates, steps = self.rates, 2
        while len(rates) > 1:
            results = train_runs(dsgd.grid(lambda **swept: dsgd.Run(**TINY, **swept), lr=rates, steps=[steps]), trainer)
            ranked = sorted((history[-1][LOSS], key["lr"]) for key, history in results.items())
            rates, steps = [lr for _, lr in ranked[: len(rates) // 2]], 2 * steps
        return rates[0]


def test_a_fifth_kind_resumes_mirrors_and_is_listed_with_one_row(dsgd_command, monkeypatch, tmp_path):
    def listed():
        return [(row["kind"], row["status"]) for row in json.loads(dsgd_command("runs", "runs", "--json")[1])]

    monkeypatch.setitem(KINDS, "halving", Kind(f"{__name__}:Halving"))
    job, backend, signals = Halving([0.001, 0.01, 0.1, 0.03]), LocalBackend("cpu"), Signals(3)
    with pytest.raises(KeyboardInterrupt):
        execute(job, "runs/a", Execution(backend=backend, storage=tmp_path / "kept", observers=lambda _: [signals]))
    assert listed() == [("halving", "unfinished")]
    shutil.rmtree("runs")
    status, out, err = dsgd_command("resume", "runs/b", "--storage", "kept")
    assert (status, out) == (0, f"{execute(job, 'whole', Execution(backend=backend))}\n"), err
    assert listed() == [("halving", "ok")]
    assert_same_bits("runs/b", "whole")
