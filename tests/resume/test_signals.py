"""A signal ends a run after its step, a second one at once; other threads and ignored signals are left alone."""

import signal

import pytest

from dsgd import cli
from dsgd.backends import LocalBackend, ProcessesBackend
from dsgd.recording import signals
from dsgd.recording.recorded import when_stopped
from dsgd.storage.run_folder import read_summary
from tests.helpers.forks import Command
from tests.helpers.interrupted import LONG, SMALL, assert_same_run, at_step, rows_in
from tests.helpers.waiting import alive

pytestmark = pytest.mark.events


@pytest.mark.parametrize(
    ("backend", "number", "message"),
    [
        (LocalBackend(), signal.SIGTERM, "stops after this step; a second signal ends it at once"),
        (ProcessesBackend(2), signal.SIGINT, "stops within 8 steps; Ctrl-C again ends it at once"),
    ],
)
def test_a_signal_says_when_this_run_stops(capfd, backend, number, message):
    with signals.wishing(when_stopped(backend)) as wish:
        signal.raise_signal(number)
        assert wish.signal == number
    assert capfd.readouterr().err == f"the run saves a checkpoint and {message}\n"


def test_in_another_thread_signals_are_left_alone():
    from threading import Thread

    before, seen = signal.getsignal(signal.SIGTERM), []

    def look():
        with signals.wishing() as wish:
            seen.append((signal.getsignal(signal.SIGTERM), wish.stated()))

    thread = Thread(target=look)
    thread.start()
    thread.join()
    assert seen == [(before, False)]


def test_an_ignored_signal_stays_ignored():
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        with signals.wishing() as wish:
            signal.raise_signal(signal.SIGINT)
            assert not wish.stated()
    finally:
        signal.signal(signal.SIGINT, before)


@pytest.mark.slow
@pytest.mark.parametrize("rows", [1, *(pytest.param(rows, marks=pytest.mark.thorough) for rows in (3, 5, 6))])
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_signalled_at_any_moment_it_goes_on(tmp_path, whole, number, status, rows):
    folder = tmp_path / "run"
    with Command("run", *LONG, "--out", folder, hold=at_step(70)) as command:
        command.until(lambda: rows_in(folder) >= rows)
        command.signal(number)
        command.until(lambda: "saves a checkpoint" in command.err)
        command.release()
        assert command.status() == status, command.err
        assert f"to continue: dsgd resume {folder}" in command.err
    assert read_summary(folder)["status"] == "interrupted"
    assert cli.main(["resume", str(folder), "--strict"]) == 0
    assert_same_run(folder, whole)


@pytest.mark.slow
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_second_signal_ends_at_once(tmp_path, number, status):
    """The step never ends."""
    with Command("run", *SMALL, "steps=4", "--out", tmp_path / "run", hold=at_step(1)) as command:
        command.held()
        command.signal(signal.SIGTERM)
        command.until(lambda: "stops after this step" in command.err)
        assert alive(command.pid)
        command.signal(number)
        assert command.status() == status
    assert cli.main(["resume", str(tmp_path / "run")]) == 0
