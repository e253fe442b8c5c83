"""What the tests of resuming share: a signal in the middle of a step, and a run that nothing interrupts."""

import signal

import pytest

from dsgd import cli
from dsgd.recording import recorded
from tests.helpers.interrupted import LONG, SMALL


@pytest.fixture
def signalled(monkeypatch):
    """Sends this process a signal in the middle of a step."""

    def at(step, number=signal.SIGTERM):
        def stepped(self, done):
            self.steps = done
            if done == step:
                signal.raise_signal(number)

        monkeypatch.setattr(recorded.Recorder, "stepped", stepped)

    return at


@pytest.fixture(scope="session")
def whole(tmp_path_factory):
    """The long run, uninterrupted."""
    folder = tmp_path_factory.mktemp("whole") / "run"
    assert cli.main(["run", *LONG, "--out", str(folder)]) == 0
    return folder


@pytest.fixture(scope="session")
def small_whole(tmp_path_factory):
    """The small run, uninterrupted."""
    folder = tmp_path_factory.mktemp("small") / "whole"
    assert cli.main(["run", *SMALL, "--out", str(folder)]) == 0
    return folder
