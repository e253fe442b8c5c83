"""The script that a raylet starts as a worker. It asks `ray_forks.py` for a fork, and ends when the fork ends."""

import os
import sys
from contextlib import suppress
from multiprocessing.connection import Client

ADDRESS = "TESTS_RAY_FORKS"  # the variable with the path of the server's socket

if __name__ == "__main__":
    with Client(os.environ[ADDRESS]) as server, suppress(EOFError):
        server.send((os.getpid(), sys.argv[1:], sys.path[1:], dict(os.environ)))
        server.recv()
