"""Start workers and commands as forks of one server that has imported torch: a new interpreter takes seconds.

The server has run nothing, so a fork knows no more of the test's plug-ins and patches than a new interpreter does.
"""

import multiprocessing
import os
import sys
import tempfile
from contextlib import contextmanager
from multiprocessing.connection import wait
from multiprocessing.context import ForkServerContext, ForkServerProcess
from pathlib import Path
from pkgutil import resolve_name
from unittest.mock import patch

from tests.helpers.waiting import DEADLINE, until


class Fork(ForkServerProcess):
    """A fork with the environment variables that its parent has now, as a spawned process would have them."""

    def start(self):
        self._variables = dict(os.environ)
        super().start()

    def run(self):
        os.environ.clear()
        os.environ.update(self._variables)
        super().run()


class Forks(ForkServerContext):
    Process = Fork


FORKS = Forks()
FORKS.set_forkserver_preload(["tests.helpers.fork_server"])


@contextmanager
def forking():
    """Let dsgd fork the workers that it would spawn during the block."""

    def get_context(method=None):
        return FORKS if method == "spawn" else multiprocessing.get_context(method)

    with patch("torch.multiprocessing.get_context", get_context), patch("dsgd.backends.pool.get_context", get_context):
        yield


class Command:
    """`dsgd WORDS` in a process of its own, which is killed at the end of the `with` block.

    Args:
        words: The command line.
        cwd: The folder in which it runs; by default the current one.
        env: Its environment; by default that of this process.
        stderr: A file for its messages, such as a terminal; by default `err` has them.
        prepare: A function that the process calls first.
        hold: The name of a method, "module:Class.method", and a value. After the first call whose first argument is at
            least that value (None: any), the command waits for `release`. So it cannot end before the test has acted.
    """

    def __init__(self, *words, cwd=".", env=None, stderr=None, prepare=None, hold=None):
        self._temporary = tempfile.TemporaryDirectory(prefix="dsgd-")
        self._folder = Path(self._temporary.name)
        for name in ("out", "err"):
            (self._folder / name).touch()
        files = self._folder / "out", stderr or self._folder / "err"
        given = [*map(str, words)], Path(cwd).resolve(), dict(os.environ if env is None else env), files
        self._process = FORKS.Process(target=_run, args=(*given, self._folder, prepare, hold), daemon=True)
        self._process.start()
        self.pid = self._process.pid

    @property
    def out(self):
        return (self._folder / "out").read_bytes().decode()

    @property
    def err(self):
        return (self._folder / "err").read_bytes().decode()

    def until(self, condition):
        """Wait for a condition; fail if the command ends first."""
        until(lambda: condition() or not self._process.is_alive())
        assert condition(), self.err

    def held(self):
        """Wait until the command has reached its `hold`."""
        self.until((self._folder / "held").exists)

    def release(self):
        (self._folder / "released").touch()

    def signal(self, number):
        os.kill(self.pid, number)

    def status(self):
        """Wait for the end; return the exit status, or minus the signal that killed the process."""
        self._process.join(DEADLINE)
        assert self._process.exitcode is not None, f"the command hangs:\n{self.err}"
        return self._process.exitcode

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.kill()
        self._process.join()
        self._temporary.cleanup()


def ended(*words, **how):
    """Run a command to its end; return its status, stdout and stderr."""
    with Command(*words, **how) as command:
        return command.status(), command.out, command.err


def run_ranks(count, function, *arguments):
    """Call a function in `count` processes that form torch's default process group, on loopback."""
    with tempfile.TemporaryDirectory(prefix="dsgd-") as folder:
        running = {}
        try:
            for rank in range(count):
                process = FORKS.Process(target=_run_rank, args=(rank, count, folder, function, arguments), daemon=True)
                process.start()
                running[process.sentinel] = process
            while running:
                finished = wait(running, 2 * DEADLINE)
                assert finished, "the ranks hang"
                process = running.pop(finished[0])
                process.join()
                errors = [file.read_text() for file in Path(folder).glob("error-*")]
                assert process.exitcode == 0, "\n".join(errors)
        finally:
            for process in running.values():
                process.kill()
                process.join()


def _run_rank(rank, count, folder, function, arguments):
    import torch

    with Path(folder, f"error-{rank}").open("w") as errors:
        os.dup2(errors.fileno(), 2)
    os.environ["GLOO_SOCKET_IFNAME"] = "lo0" if sys.platform == "darwin" else "lo"
    torch.set_num_threads(1)
    torch.distributed.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=count)
    function(*arguments)


def _run(words, cwd, env, files, folder, prepare, hold):
    from dsgd import cli

    multiprocessing.current_process().daemon = False  # a daemon must not start workers
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    for number, file in enumerate(files, start=1):
        opened = os.open(file, os.O_WRONLY | os.O_APPEND | os.O_NOCTTY)
        os.dup2(opened, number)
        os.close(opened)
    if prepare:
        prepare()
    if hold:
        _hold(*hold, folder)
    sys.argv = ["dsgd", *words]
    cli.script()


def _hold(method, least, folder):
    owner, _, name = method.rpartition(".")
    original = getattr(resolve_name(owner), name)

    def held(self, value, *others):
        original(self, value, *others)
        if least is None or value >= least:
            (folder / "held").touch()
            until((folder / "released").exists)

    setattr(resolve_name(owner), name, held)
