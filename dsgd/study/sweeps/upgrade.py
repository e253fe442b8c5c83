"""Continue the sweeps of dsgd 0.3 and before, which had no index and simpler backends."""

from collections.abc import Iterable
from inspect import signature
from pathlib import Path

from dsgd.backends import Backend, BackendTraits
from dsgd.declarations import declared
from dsgd.storage.run_index import Request


def index_old_runs(folder: Path, requests: Iterable[Request]) -> None:
    """Write the request that `read_requests` has made for runs without an index. Their only list was sweep.json."""
    for request in requests:
        if not request.order:
            request.write(folder)


def takes_checkpoints(backend: Backend) -> bool:
    """Return True if a backend takes checkpoints. One that was written for the sweeps of dsgd 0.3 need not."""
    traits = declared(BackendTraits, backend)
    if traits.spreads:
        return traits.train_groups is not None
    try:
        signature(backend.train).bind("run", "observers", "world", "keeper")
        if traits.train_pack:
            signature(traits.train_pack).bind("runs", "observers", "worlds", "keepers")
    except TypeError:
        return False
    return True
