"""Lose workers at chosen steps, whatever the machine's speed.

A gate holds the workers until the test has struck, so no run ends too early. All timeouts are generous; only the wait
for a worker that the test has silenced for good is cut short, as if the clock had moved.
"""

import gc
import os
import signal
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from dsgd.gossip.distributed.transport import Gloo
from dsgd.optim.learning_rates import Constant
from tests.helpers.waiting import DEADLINE, MOMENT, until


@dataclass(frozen=True)
class Gate(Constant):
    """A constant learning rate that holds a worker after each of `steps` until the gate of that step is open.

    With `pid` it holds that process alone. With `timeout` the workers wait only so long for each other after a gate.
    """

    folder: str = ""
    steps: tuple[int, ...] = ()
    pid: int = 0
    timeout: float = 0.0

    def at(self, step, steps):
        if step in self.steps and self.pid in (0, os.getpid()):
            until(Path(self.folder, f"gate-{step}").exists)
            if self.timeout:
                for transport in (found for found in gc.get_objects() if type(found) is Gloo):
                    set_timeout(transport, self.timeout)
        return self.lr

    def open(self, step):
        Path(self.folder, f"gate-{step}").touch()


@dataclass(frozen=True)
class Fatal(Constant):
    """A constant learning rate that kills the first process that reaches step 5, and leaves `file` to say so."""

    file: str = ""

    def at(self, step, steps):
        if step == 5 and not os.path.exists(self.file):
            Path(self.file).touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return self.lr


def gated(run, folder, *steps, **how):
    """Return the run with a gate as its learning rate; its numbers stay the same."""
    return replace(run, learning_rate=Gate(run.learning_rate.lr, str(folder), steps, **how))


def with_timeout(begin, seconds):
    """Return a function like `begin`, gloo's send or receive, whose work times out after so many seconds.

    gloo fixes the timeout of such works when it connects, which must not happen under a short one.
    """
    return lambda *given: SimpleNamespace(wait=partial(begin(*given).wait, timedelta(seconds=seconds)))


def set_timeout(transport, seconds):
    """Change the timeout of a gloo transport once it is connected."""
    group = transport._group.real if isinstance(transport._group, SimpleNamespace) else transport._group
    group.set_timeout(timedelta(seconds=seconds))
    send, recv = (with_timeout(begin, seconds) for begin in (group.send, group.recv))
    transport._group = SimpleNamespace(real=group, allreduce=group.allreduce, send=send, recv=recv)
    transport._timeout = seconds
    for line in transport._lines.values():
        line._timeout = seconds


class Doomed:
    """A fleet in which `strike` is called once all workers have taken each of `steps`, once an attempt.

    `strike` gets the attempt's workers and returns those that it has silenced for good. Then the next of the `gate`'s
    steps opens. `cut_short` has the seconds for which the supervisor would have waited for a silent worker.
    """

    def __init__(self, fleet, steps, strike, gate=None):
        self.fleet, self.steps, self.strike, self.gate = fleet, steps, strike, gate
        self.struck, self.cut_short = [], []
        self.workers, self.silent, self.armed = [], [], False

    def places(self, count, least):
        self.workers = [_Watched(place, self) for place in self.fleet.places(count, least)]
        self.armed = len(self.struck) < len(self.steps)
        return list(self.workers)

    def strike_if_due(self):
        turn, reached = len(self.struck), min(worker.step for worker in self.workers)
        if self.armed and reached >= self.steps[turn]:
            self.armed = False
            self.struck.append(reached)
            self.silent += self.strike(self.workers)
            if self.gate:
                self.gate.open(self.gate.steps[turn])


class _Watched:
    """A worker whose process id and last reported step are known."""

    def __init__(self, place, fleet):
        self.place, self.fleet, self.end = place, fleet, place.end
        self.pid, self.step = None, -1

    @property
    def host(self):
        return self.place.host

    def ask(self, method, *arguments):
        # Steps change only in reports. Before the next round of them, the supervisor has saved all that was offered.
        if method == "report":
            self.fleet.strike_if_due()
        answer = self.place.ask(method, *arguments)

        def answered(seconds):
            if self in self.fleet.silent:
                self.fleet.cut_short.append(seconds)
                return answer(MOMENT)
            found = answer(max(seconds, DEADLINE))
            if method == "hello":
                self.pid = found.pid
            if method == "report":
                self.step = found.step
            return found

        return answered


def by_signal(number, choose=lambda workers: workers[-1]):
    """Return a strike that sends a signal to one worker."""

    def strike(workers):
        worker = choose(workers)
        os.kill(worker.pid, number)
        return [worker] if number == signal.SIGSTOP else []

    return strike
