"""Record what each test costs, for the option `--costs FILE`."""

import os
import time
from contextlib import suppress
from pathlib import Path

import pytest


def cpu_seconds():
    """Return the CPU time of this process and its children. Only Linux counts those that still run."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system + descendants_seconds(os.getpid())


def descendants_seconds(pid):
    """Return the CPU time of a process's living descendants, and of the children that they have waited for."""
    seconds = 0.0
    with suppress(OSError):  # a process or thread may end meanwhile
        for thread in Path(f"/proc/{pid}/task").iterdir():
            for child in (thread / "children").read_text().split():
                fields = Path(f"/proc/{child}/stat").read_bytes().rpartition(b")")[2].split()
                ticks = sum(map(int, fields[11:15]))  # utime, stime, cutime, cstime
                seconds += ticks / os.sysconf("SC_CLK_TCK") + descendants_seconds(child)
    return seconds


class Recorder:
    """Appends a line per case: CPU seconds, elapsed seconds and id. A shared fixture counts for its first user."""

    def __init__(self, file):
        self.file = file.absolute()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        cpu_before, begun = cpu_seconds(), time.perf_counter()
        result = yield
        # Ray does not wait for its workers, so their time leaves the sum when they end.
        cpu = max(0, cpu_seconds() - cpu_before)
        with self.file.open("a", encoding="utf-8") as file:
            file.write(f"{cpu:8.2f} {time.perf_counter() - begun:8.2f}  {item.nodeid}\n")
        return result
