"""`--track`: trackers beside the folder, refused where they are not there, and told how a run ended."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import dsgd
from dsgd.recording import trackers
from dsgd.recording.signals import Terminated
from tests.helpers.commands import SMALL


class Heard:
    """A logger that keeps what it is told, of all that are opened."""

    told: list[tuple[object, ...]]
    fails = False
    id = "one"

    def __init__(self, start):
        self.told.append(("start", start.folder.name, start.step, start.id, start.config["steps"]))
        if self.fails:
            raise OSError("unreachable")

    def log(self, step, numbers):
        self.told.append(("row", step))

    def note(self, step, event, text):
        self.told.append(("note", event))

    def close(self, status):
        self.told.append(("end", status))


@pytest.fixture
def heard(monkeypatch):
    monkeypatch.setattr(Heard, "told", [], raising=False)
    monkeypatch.setattr(trackers, "TRACKERS", {"numpy": Heard})  # a name that is installed
    return Heard


def test_a_run_is_told_to_its_tracker_once_however_often_it_is_named(dsgd_command, heard):
    status, _, err = dsgd_command("run", *SMALL, "--out", "a", "--track", "numpy", "--track", "numpy")
    assert (status, "warning" in err) == (0, False)
    assert heard.told == [("start", "a", None, None, 4), ("row", 0), ("row", 2), ("row", 4), ("end", "ok")]


def test_one_that_fails_is_warned_of_and_the_run_is_done(dsgd_command, heard, monkeypatch):
    monkeypatch.setattr(heard, "fails", True)
    status, out, err = dsgd_command("run", *SMALL, "--out", "a", "--track", "numpy", "--json")
    assert (status, '"status": "ok"' in out) == (0, True)
    warned = "warning: tracking by numpy ended after 0 steps, the run goes on: OSError: unreachable"
    assert [line for line in err.splitlines() if "warning" in line] == [warned]


@pytest.mark.slow
def test_a_run_that_fails_says_so_there_and_goes_on_there(dsgd_command, heard):
    status, _, _ = dsgd_command(
        "run", *SMALL, "model.activation=relu", "learning_rate.lr=1e38", "--out", "a", "--track", "numpy"
    )
    assert (status, heard.told[-1]) == (1, ("end", "failed"))
    heard.told.clear()
    dsgd_command("resume", "a", "--track", "numpy")
    assert heard.told[0][:2] == ("start", "a")


@pytest.mark.slow
def test_a_run_that_is_ended_from_outside_is_interrupted_there(tmp_path, heard):
    class Another(Exception):
        """Of a user's own, which only has the name."""

    Another.__name__ = "Stopped"
    ends = {"interrupted": (Terminated(), KeyboardInterrupt()), "failed": (ValueError(), Another())}
    for status, errors in ends.items():
        for error in errors:
            observers = [SimpleNamespace(stepped=Mock(side_effect=error))]
            with pytest.raises(type(error)):
                dsgd.train(n=2, steps=2, out=tmp_path / type(error).__qualname__, track=["numpy"], observers=observers)
            assert heard.told[-1] == ("end", status)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("tensorbord", "--track: got 'tensorbord'; expected one of tensorboard, wandb, mlflow\n"),
        ("gone", "--track: gone is not installed; pip install gone\n"),
    ],
)
def test_a_tracker_that_is_not_there_is_refused_before_anything_is_made(
    dsgd_command, tmp_path, monkeypatch, name, expected
):
    if name == "gone":
        monkeypatch.setattr(trackers, "TRACKERS", {"gone": Heard})
    assert dsgd_command("run", *SMALL, "--track", name) == (2, "", expected)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_each_run_of_a_sweep_is_one_run_there_with_all_its_rows(dsgd_command, monkeypatch):
    logs = []

    class Own(Heard):
        def __init__(self, start):
            self.told = [(start.group, start.name)]
            logs.append(self.told)

    monkeypatch.setattr(trackers, "TRACKERS", {"numpy": Own})
    words = ["run", "task=digits", "model=linear", "n=2", "measure_every=2", "--out", "all"]
    assert dsgd_command(*words, "steps=2", "seed=0", "--sweep")[0] == 0
    for steps, rows in ((2, [0, 2]), (2, []), (4, [0, 2, 4])):  # one run is logged afterwards, none twice
        logs.clear()
        assert dsgd_command(*words, f"steps={steps}", "seed=0,1,2", "--track", "numpy")[0] == 0
        told = [*(("row", step) for step in rows), ("end", "ok")]
        assert sorted(logs) == [[("all", f"seed={seed}"), *told] for seed in range(3) if rows]
