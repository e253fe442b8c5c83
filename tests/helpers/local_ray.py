"""Start a Ray cluster in the process of the tests."""

import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from dsgd.backends.ray_cluster import ONE_NODE, SETTINGS, _killed_at_once, keep_token_private, settings, start_cluster
from tests.helpers.hosts import LOCKED, PATIENT
from tests.helpers.ray_forks import forked_workers, worker_server
from tests.helpers.ray_starts import retry_start


@contextmanager
def local_cluster(cpus, **options):
    """Connect to a new cluster on 127.0.0.1 with its own folder, home and token; yield its address."""
    with (
        tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as folder,
        pytest.MonkeyPatch.context() as patch,
        worker_server() as variables,
        settings(SETTINGS | ONE_NODE | LOCKED | PATIENT | variables),  # older Rays do not lock by default
        forked_workers(),
    ):
        import ray

        patch.setenv("HOME", folder)
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
        keep_token_private(make=True)
        # Ray caches the first token that a process reads, even across a shutdown.
        tokens = ray._raylet.AuthenticationTokenLoader.instance()
        tokens.reset_cache()
        try:
            _start_node(lambda: start_cluster(cpus, object_store_memory=10**8, _temp_dir=folder, **options))
            address = ray.get_runtime_context().gcs_address
            assert address.startswith("127.0.0.1:")
            yield address
        finally:
            ray.shutdown()
            tokens.reset_cache()


def add_node(address, **resources):
    """Add a node to a local cluster, and return it."""
    from ray._private.node import Node
    from ray._private.parameter import RayParams

    def start():
        where = {"gcs_address": address, "node_ip_address": "127.0.0.1", "min_worker_port": 0, "max_worker_port": 0}
        parameters = RayParams(object_store_memory=10**8, include_log_monitor=False, **where, **resources)
        return Node(parameters, shutdown_at_exit=False, spawn_reaper=False)

    return _start_node(start)


def kill_node(node):
    """Kill a node's programs and their children."""
    _killed_at_once(node, node.kill_all_processes, check_alive=False, wait=True)


def _start_node(start):
    """Call a function that starts a node, and again after a timeout. Ray would leave the failed node's programs."""
    from ray._private.node import Node

    nodes, initialize = [], Node.__init__

    def note_and_initialize(node, *arguments, **options):
        nodes.append(node)
        initialize(node, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "__init__", note_and_initialize)
        patch.setattr(tempfile, "TMP_MAX", 1000)  # Ray numbers a machine's nodes up to it, and Python has 20
        return retry_start(start, lambda: kill_node(nodes[-1]))
