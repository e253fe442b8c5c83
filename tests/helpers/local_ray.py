"""Start a Ray cluster in the process of the tests."""

import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from dsgd.backends.ray_cluster import ONE_NODE, SETTINGS, keep_token_private, settings, start_cluster
from tests.helpers.hosts import PATIENT


@contextmanager
def local_cluster(cpus, **options):
    """Connect to a new cluster on 127.0.0.1 with its own folder, home and token; yield its address."""
    with (
        tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as folder,
        pytest.MonkeyPatch.context() as patch,
        settings(SETTINGS | ONE_NODE | PATIENT),
    ):
        import ray

        patch.setenv("HOME", folder)
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
        keep_token_private(make=True)
        # Ray caches the first token that a process reads, even across a shutdown.
        tokens = ray._raylet.AuthenticationTokenLoader.instance()
        tokens.reset_cache()
        try:
            start_cluster(cpus, object_store_memory=10**8, _temp_dir=folder, **options)
            address = ray.get_runtime_context().gcs_address
            assert address.startswith("127.0.0.1:")
            yield address
        finally:
            ray.shutdown()
            tokens.reset_cache()
