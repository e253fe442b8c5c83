"""Progress is a live view on a terminal, and elsewhere a plain line now and then."""

import contextlib
import json
import os

import pytest

from dsgd.ensemble.threads import in_thread
from dsgd.recording.display import live, progress
from tests.helpers.commands import SMALL
from tests.helpers.forks import Command
from tests.helpers.waiting import DEADLINE

pytestmark = pytest.mark.events


def test_plain_lines_come_now_and_then_and_at_the_end(small):
    now = [0.0]
    said = []

    def clock():
        return now[0]

    run = small(steps=100, measure_every=100)
    meter = progress.Meter(run, progress.lines(said.append, clock), clock)
    meter.measured({"step": 0, "test_accuracy_mean_model": 0.1, "train_loss_mean_model": None})
    for step in range(1, 101):
        now[0] = step / 8
        meter.stepped(step)
    meter.measured({"step": 100, "test_accuracy_mean_model": 0.9})
    assert said == [
        "step 40/100  8 steps/s  7.5 s left  test accuracy 0.1",
        "step 80/100  8 steps/s  2.5 s left  test accuracy 0.1",
        "step 100/100  8 steps/s  test accuracy 0.9",
    ]


def test_a_sparkline_is_as_long_as_its_values_up_to_a_width():
    assert live.sparkline([]) == ""
    assert live.sparkline([3.0, 3.0]) == "▁▁"
    assert live.sparkline([0.0, 1.0, 0.5]) == "▁█▅"
    assert live.sparkline([float(i) for i in range(1000)], 8) == "▁▂▃▄▅▆▇█"
    assert live.series([{"a": 1.0}, {"a": None}, {}, {"a": float("nan")}, {"a": 2}], "a") == [1.0, 2.0]


def on_a_terminal(folder, words, **environment):
    """What a command prints on stdout, and what it shows on a terminal."""
    import pty

    leader, follower = pty.openpty()
    variables = {name: value for name, value in os.environ.items() if name != "NO_COLOR"}
    variables |= {"TERM": "xterm", **environment}
    with Command(*words, cwd=folder, env=variables, stderr=os.ttyname(follower)) as running:
        shown = in_thread(lambda: read_to_the_end(leader))
        status, out = running.status(), running.out
    os.close(follower)
    seen = shown.result(DEADLINE)
    os.close(leader)
    assert status == 0, seen
    return out, seen


def read_to_the_end(terminal):
    seen = b""
    with contextlib.suppress(OSError):  # the end of a terminal that nobody writes to any more
        while read := os.read(terminal, 65536):
            seen += read
    return seen.decode()


@pytest.mark.slow
def test_a_terminal_gets_a_live_view_that_is_gone_in_the_end(tmp_path):
    out, seen = on_a_terminal(tmp_path, ["run", *SMALL, "--out", "here", "--json"])
    assert json.loads(out)["status"] == "ok"
    assert "step 4 of 4" in seen
    assert seen.index("\x1b[?25l") < seen.rindex("\x1b[?25h")
    assert seen.rstrip().endswith("\x1b[2K")


@pytest.mark.slow
def test_a_terminal_without_colour_or_cursor_gets_plain_lines(tmp_path):
    for variable in ({"NO_COLOR": "1"}, {"TERM": "dumb"}):
        _, seen = on_a_terminal(tmp_path, ["run", *SMALL, "--json"], **variable)
        assert "step 4/4" in seen
        assert "\x1b" not in seen


def test_runs_trained_together_say_how_many_of_their_examples_are_done():
    now, said = [0.0], list[str]()
    meter = progress.Together(progress.count_lines(said.append, lambda: now[0]), lambda: now[0])
    meter(0, 2, "seed=0", None)
    for step in range(1, 21):
        now[0] = float(step)
        for taken in (2 * step - 1, 2 * step):
            meter.advanced(taken / 40, step / taken * (40 - taken), "seed=0")
    meter(2, 2, "seed=1", 0.0)
    assert said == [
        "run 0/2  seed=0",
        "run 0/2  17 s left  22% of the examples  seed=0",
        "run 0/2  11 s left  48% of the examples  seed=0",
        "run 0/2  5.7 s left  72% of the examples  seed=0",
        "run 0/2  0.5 s left  98% of the examples  seed=0",
        "run 2/2  0 s left  seed=1",
    ]
