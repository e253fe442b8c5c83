"""Start Ray's workers as forks of a server that has imported torch: a new interpreter takes seconds.

The raylet starts `ray_worker.py` as a stand-in. A fork takes the stand-in's arguments, environment, folder, output,
network and disks, and runs Ray's worker. The end of either process ends the other.
This needs prctl and /proc, so off Linux Ray starts its usual workers.

The server must not import Ray, which reads the ids of a worker's job and raylet from the environment only once.

`python -m tests.helpers.ray_forks start ...` is `ray start ...` with such workers.
"""

import ctypes
import gc
import multiprocessing
import os
import runpy
import signal
import socket
import sys
import tempfile
import threading
import traceback
from contextlib import contextmanager, suppress
from importlib import import_module
from multiprocessing.connection import Connection, wait
from multiprocessing.context import ForkServerProcess
from unittest.mock import patch

from tests.helpers import forks, ray_worker  # noqa: F401  # `forks` tells the fork server what to import

IMPORTED_BY_RAY = ("filelock", "google.protobuf.json_format", "jsonschema", "requests")
PR_SET_PDEATHSIG = 1
CLONE_NEWNS, MS_BIND, MS_REC, MS_SLAVE = 0x20000, 0x1000, 0x4000, 0x80000


@contextmanager
def worker_server():
    """Run the server for one cluster; yield the environment variables for the cluster's nodes."""
    if sys.platform != "linux":
        yield {}
        return
    with tempfile.TemporaryDirectory(prefix="forks-", dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/socket")
        listener.listen()
        server = ForkServerProcess(target=_serve, args=(listener,), daemon=True)
        server.start()
        try:
            yield {ray_worker.ADDRESS: listener.getsockname(), "RAY_prestart_worker_first_driver": "0"}
        finally:
            server.kill()
            server.join()


@contextmanager
def forked_workers():
    """Let the nodes that this process starts during the block take their workers from the server."""
    if sys.platform != "linux":
        yield
        return
    from ray._private.node import Node

    start_raylet = Node.start_raylet

    def start_with_stand_in(node, *arguments, **options):
        node._ray_params.worker_path = ray_worker.__file__
        start_raylet(node, *arguments, **options)

    with patch.object(Node, "start_raylet", start_with_stand_in):
        yield


def enter_namespace(path):
    """Move this process into the namespace that the file names."""
    with open(path, "rb") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), 0) != 0:
            raise OSError(f"cannot enter {path}")


def mount_disk(disk, path):
    """Let this process, and no other that runs already, see the folder `disk` at `path`."""
    libc = ctypes.CDLL(None)
    if libc.unshare(CLONE_NEWNS) or libc.mount(None, b"/", None, MS_REC | MS_SLAVE, None):
        raise OSError("cannot make a mount namespace")
    if libc.mount(bytes(disk), bytes(path), None, MS_BIND, None):
        raise OSError(f"cannot mount {disk}")


def _serve(listener):
    for name in IMPORTED_BY_RAY:
        import_module(name)
    gc.freeze()
    assert "ray" not in sys.modules
    multiprocessing.current_process().daemon = False  # a daemon must not start processes
    signal.signal(signal.SIGCHLD, _reap)
    end_of_tests = multiprocessing.parent_process().sentinel
    while end_of_tests not in wait([listener, end_of_tests]):
        with Connection(listener.accept()[0].detach()) as stand_in:
            try:
                pid, arguments, path, variables = stand_in.recv()
            except EOFError:  # its node was killed
                continue
            if os.fork() == 0:
                try:
                    _replace_stand_in(stand_in, pid)
                    _run_worker(arguments, path, variables)
                except Exception:
                    traceback.print_exc()
                finally:
                    os._exit(0)


def _reap(*_):
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _replace_stand_in(stand_in, pid):
    def end_with_stand_in():
        stand_in.poll(None)
        os._exit(1)

    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # even a frozen worker ends with the server
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()  # Ray may kill a worker's whole process group
    for number in (1, 2):
        with open(f"/proc/{pid}/fd/{number}", "ab") as output:
            os.dup2(output.fileno(), number)
    for kind in ("net", "mnt"):
        if not os.path.samefile(f"/proc/{pid}/ns/{kind}", f"/proc/self/ns/{kind}"):
            enter_namespace(f"/proc/{pid}/ns/{kind}")
    os.chdir(f"/proc/{pid}/cwd")
    threading.Thread(target=end_with_stand_in, daemon=True).start()


def _run_worker(arguments, path, variables):
    sys.argv[1:], sys.path[:] = arguments, path
    # For its first title, Ray finds the command line by the address of the first variable, which must not have moved.
    first, *others = os.environ
    for name in others:
        del os.environ[name]
    os.environ.update({name: value for name, value in variables.items() if name != first})
    import_module("ray._raylet").setproctitle("ray::IDLE")
    del os.environ[first]
    if first in variables:
        os.environ[first] = variables[first]
    runpy.run_module("ray._private.workers.default_worker", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    from ray.scripts.scripts import main

    with forked_workers():
        main()
