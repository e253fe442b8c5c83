"""Hold a dsgd command at a chosen step or S3 request, so that a test kills it there whatever the machine's speed."""

import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

from benchmarks.checkpoints import descendants
from tests.helpers.hosts import ROOT
from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE, alive, until

PLUGIN = '''
import os, sys, time
from dataclasses import dataclass
from pathlib import Path

import dsgd

@dsgd.register("learning_rate", "gated")
@dataclass(frozen=True)
class Gated:
    """A constant learning rate that logs an actor's training steps, and holds it while the step's gate exists."""

    lr: float = 0.1

    def at(self, step, steps):
        in_step = sys._getframe(2).f_code.co_filename.endswith("simulation.py")  # measurements call this too
        if in_step and Path("/proc/self/cmdline").read_bytes().startswith(b"ray::"):
            folder = Path(os.environ["GATES"])
            with (folder / f"steps-{os.getpid()}").open("a") as log:
                log.write(f"{step}\\n")
            while (folder / f"gate-{step}").exists():
                time.sleep(0.02)
        return self.lr
'''


class Command:
    """A command with the gated learning rate and a Ray cluster of its own. Its results go to `folder / "out"`."""

    def __init__(self, folder, words, env):
        folder.mkdir()
        (plugin := folder / "gated.py").write_text(PLUGIN)
        self.folder, self.out, self.env = folder, folder / "out", os.environ | env | {"GATES": str(folder)}
        self.words = [*words, "learning_rate=gated", "--plugin", plugin, "--out", self.out]

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self):
        with (self.folder / "output").open("w") as output:
            words = [sys.executable, "-m", "dsgd.cli", *self.words]
            self.driver = subprocess.Popen(words, env=self.env, cwd=ROOT, stdout=output, stderr=output)

    def kill(self):
        """Kill the driver, and then its cluster."""
        others = [*descendants(self.driver.pid)] if self.driver.poll() is None else []
        self.driver.kill()
        self.driver.wait()
        for pid in others:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until(lambda: not any(map(alive, others)))

    def until(self, condition):
        """Wait for a condition; fail with the command's output if the command ends first."""

        def wait():
            until(lambda: self.driver.poll() is not None or condition())
            assert self.driver.poll() is None, (self.folder / "output").read_text()

        retry_start(wait, self.start)

    def finish(self):
        def wait():
            assert self.driver.wait(DEADLINE) == 0, (self.folder / "output").read_text()

        retry_start(wait, self.start)

    def steps(self):
        """Return the steps that each actor has begun, by its process id."""
        logs = self.folder.glob("steps-*")
        return {int(log.name.removeprefix("steps-")): [*map(int, log.read_text().split())] for log in logs}


def has_port(pid, port):
    """Return True if a process has a TCP connection from this local port."""
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if os.readlink(file) in sockets:
                return True
    return False


class _Forward(BaseRequestHandler):
    def handle(self):
        proxy, holding = self.server, False
        with suppress(OSError), socket.create_connection(proxy.target) as server:
            while True:
                for source in select.select([self.request] + [server] * (not holding), [], [])[0]:
                    if not (data := source.recv(2**16)):
                        return
                    if (pattern := proxy.hold) and re.match(rf"PUT \S*{pattern}".encode(), data):
                        holding, proxy.held = True, self.client_address[1]
                    if not holding:
                        (self.request if source is server else server).sendall(data)


@contextmanager
def holding_proxy(port):
    """Yield a proxy for a port of 127.0.0.1. A PUT that matches its `hold` never arrives; `held` is its source port."""
    with ThreadingTCPServer(("127.0.0.1", 0), _Forward) as proxy:
        proxy.daemon_threads, proxy.target, proxy.hold, proxy.held = True, ("127.0.0.1", port), None, None
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
