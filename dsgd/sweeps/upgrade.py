"""Give an index to a sweep that has none."""

from collections.abc import Iterable
from pathlib import Path

from dsgd.storage.run_index import Request


def index_old_runs(folder: Path, requests: Iterable[Request]) -> None:
    """Write the request that `read_requests` has made for runs without an index. Their only list was sweep.json."""
    for request in requests:
        if not request.order:
            request.write(folder)
