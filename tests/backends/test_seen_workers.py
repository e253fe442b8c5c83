"""Workers can be seen: their output, their tracebacks, and their seconds."""

import json
import socket
from pathlib import Path

import pytest

from dsgd.backends.worker_errors import anonymous
from dsgd.backends.worker_output import Echo
from dsgd.ensemble import timesheet
from dsgd.ensemble.timesheet import ACTIVITIES, Spending, Timesheet, begin_training
from tests.helpers.waiting import DEADLINE

MODEL = """
import ctypes, multiprocessing, os
from torch import nn

class Net(nn.Linear):
    def __init__(self):
        super().__init__(64, 10)
        if multiprocessing.parent_process():
            libc = ctypes.CDLL(None)
            libc.fdopen.restype = ctypes.c_void_p  # a buffered stream, even under PYTHONUNBUFFERED
            libc.fputs(f"built in {os.getpid()}\\n".encode(), ctypes.c_void_p(libc.fdopen(1, b"w")))

    def forward(self, x):
        if multiprocessing.parent_process() and os.path.exists("fail"):
            raise KeyError("mask")
        return super().forward(x.flatten(1))
"""


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
def test_processes_show_their_output_their_traceback_and_their_seconds(dsgd_command):
    Path("model.py").write_text(MODEL)
    Path("fail").touch()
    code, backend = (
        ("--model", "model.py:Net"),
        ("backend=processes", "backend.actors=2", f"backend.timeout={DEADLINE}"),
    )
    status, out, err = dsgd_command("run", "task=digits", "n=4", "steps=3", *code, *backend, "--out", "a", "--json")
    assert (status, json.loads(out)["traceback"]) == (1, "traceback.txt")
    assert "worker 0: built in" in err
    assert "worker 1: built in" in err
    assert "failed: worker " in err
    traceback = Path("a/traceback.txt").read_text()
    assert all(part in traceback for part in ('File "dsgd/backends/worker.py"', 'File "model.py"', "KeyError: 'mask'"))
    assert 'File "/' not in traceback

    Path("fail").unlink()
    assert dsgd_command("resume", "a", *code, "backend=local")[0] == 0
    assert not Path("a/traceback.txt").exists()
    _, out, _ = dsgd_command("resume", "a", *code, *backend, "steps=5")
    assert all(" ".join(ACTIVITIES) in " ".join(text.split()) for text in (out, dsgd_command("show", "a")[1]))
    summary = json.loads(Path("a/summary.json").read_text())
    rows = summary["workers"]
    assert [(row["worker"], row["node"], row["device"], row["replicas"]) for row in rows] == [
        (0, 0, "cpu", 2),
        (1, 0, "cpu", 2),
    ]
    assert all(row[activity] > 0 for row in rows for activity in ACTIVITIES)
    training = max(sum(row[activity] for activity in ACTIVITIES[1:]) for row in rows)
    assert summary["replica_steps_per_second"] == pytest.approx(4 * (5 - 3) / training)
    assert dsgd_command("report", "a")[0] == 0
    assert "Seconds of each worker" in Path("a/report.html").read_text()


def test_each_second_goes_to_the_innermost_activity_and_no_step_waits_for_the_gpu(monkeypatch):
    ticks, synchronized = iter(range(100)), []
    monkeypatch.setattr(timesheet, "perf_counter", lambda: next(ticks))
    sheet = Timesheet()
    sheet.synchronize = lambda: synchronized.append(sheet.activity)
    with Spending("data"), sheet.counting():
        with Spending("waiting", 3):  # a part of the start
            pass
        begin_training()
        for activity, peer in (("data", None), ("waiting", 1)):
            with Spending(activity, peer):
                assert not synchronized
        with Spending("evaluation"), Spending("waiting"):
            assert synchronized == ["computing"]
    seconds = {"start": 1, "data": 1, "computing": 4, "waiting": 2, "evaluation": 2, "checkpoints": 0}
    assert sheet.row() == seconds | {"waits_for": 1}


def test_lines_have_their_workers_number_and_no_repeats(capsys):
    echo = Echo()
    echo.show(0, b"same\nsame\nha")
    echo.show(1, b"same\n10%\r\x1b[32m20%\r\n\x1b[2J\xff\n:task_name:call\nno end")
    echo.show(0, b"lf\n")
    echo.finish()
    assert capsys.readouterr() == (
        "",
        "worker 0: same\nworker 0: same\nworker 1: 20%\nworker 1: \\x1b[2J\ufffd\nworker 0: half\nworker 1: no end\n"
        "workers: 1 repeated line of other workers not shown\n",
    )


def test_a_workers_text_loses_hosts_and_paths(monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu-7")
    text = f"{Path.cwd()}/a/b.py on gpu-7.lab.org: peer [10.0.0.2]:5, [fe80::1]:6 or 10.0.0.3. http://gpu-7:9/x"
    assert anonymous(text) == "a/b.py on HOST: peer [HOST]:5, [HOST]:6 or HOST. http://HOST:9/x"
    assert anonymous(harmless := "cuDNN 9.1.0.70, gpu-70, x[1::2]") == harmless
