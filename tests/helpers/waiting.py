"""Wait for events, and move clocks by hand, so that no test depends on the machine's speed."""

import time
from pathlib import Path

DEADLINE = 300.0  # seconds; it only ends a test that hangs
MOMENT = 0.05  # seconds, for a timeout that must expire: only ever wait this long for a peer that is silent for good


def until(condition):
    """Call `condition` until it returns something true, and return that."""
    end, pause = time.monotonic() + DEADLINE, 0.002
    while not (found := condition()):
        assert time.monotonic() < end, f"waited {DEADLINE:g} s in vain"
        time.sleep(pause)
        pause = min(0.05, 1.5 * pause)
    return found


def alive(pid):
    """Return True if a process exists and is no zombie."""
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


class Clock:
    """A stand-in for a module's `time` that moves only in `sleep`."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    perf_counter = monotonic

    def sleep(self, seconds):
        self.now += seconds
